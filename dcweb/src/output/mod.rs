//! A job's output as a viewer needs it: in pieces, searched, or whole.

pub mod download;
pub mod files;
pub mod search;
pub mod source;

use crate::error::Result;
use serde::Serialize;
use source::OutputSource;
use std::hash::{DefaultHasher, Hash, Hasher};
use utoipa::ToSchema;

/// The mark of a place in a file stands for the file's identity, its first bytes, and as many before that place.
const MARKED_BYTES: usize = 1024;

#[derive(Serialize, ToSchema)]
pub struct OutputText {
    path: String,
    /// The file's size.
    bytes: u64,
    offset: u64,
    /// The offset after this text.
    next: u64,
    /// Bytes that are not UTF-8 are replaced.
    text: String,
    /// This text continues an earlier one if its `offset_mark` is that one's `next_mark`. Otherwise the file was
    /// rewritten or replaced.
    offset_mark: String,
    next_mark: String,
}

/// Reads at most `limit` bytes of a job's output file from `offset`, or the file's last bytes if there is no offset.
pub fn read_text(source: &OutputSource, offset: Option<u64>, limit: u64) -> Result<OutputText> {
    let (bytes, file) = source.size_and_id()?;
    let offset = offset.unwrap_or(bytes.saturating_sub(limit)).min(bytes);
    let from = offset.saturating_sub(MARKED_BYTES as u64);
    let read = source.read(from, offset - from + limit.min(bytes - offset))?;
    let head = if from == 0 {
        read[..read.len().min(MARKED_BYTES)].to_vec()
    } else {
        source.read(0, MARKED_BYTES as u64)?
    };
    let (before, mut piece) = read.split_at(read.len().min((offset - from) as usize));
    // A UTF-8 character that the limit cuts is left for the next read.
    let cut = match piece.utf8_chunks().last() {
        Some(chunk) => chunk.invalid().len(),
        None => 0,
    };
    if cut < piece.len() && offset + (piece.len() as u64) < bytes {
        piece = &piece[..piece.len() - cut];
    }
    let mark = |end: usize| {
        let last = &read[end.saturating_sub(MARKED_BYTES)..end];
        let mut hasher = DefaultHasher::new();
        (file.map(|it| (it.inode, it.disk)), &head[..head.len().min(last.len())], last).hash(&mut hasher);
        format!("{:x}", hasher.finish())
    };
    Ok(OutputText {
        path: source.shown_path(),
        bytes,
        offset,
        next: offset + piece.len() as u64,
        text: String::from_utf8_lossy(piece).into_owned(),
        offset_mark: mark(before.len()),
        next_mark: mark(before.len() + piece.len()),
    })
}
