//! A job's output as a viewer needs it: in pieces, searched, or whole.

pub mod download;
pub mod files;
pub mod search;
pub mod source;

use crate::error::Result;
use serde::Serialize;
use source::OutputSource;
use utoipa::ToSchema;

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
}

/// Reads at most `limit` bytes of a job's output file from `offset`, or the file's last bytes if there is no offset.
pub fn read_text(source: &OutputSource, offset: Option<u64>, limit: u64) -> Result<OutputText> {
    let bytes = source.size()?;
    let offset = offset.unwrap_or(bytes.saturating_sub(limit)).min(bytes);
    let mut piece = source.read(offset, limit.min(bytes - offset))?;
    // A UTF-8 character that the limit cuts is left for the next read.
    let cut = piece.utf8_chunks().last().map_or(0, |chunk| chunk.invalid().len());
    if cut < piece.len() && offset + (piece.len() as u64) < bytes {
        piece.truncate(piece.len() - cut);
    }
    let text = String::from_utf8_lossy(&piece).into_owned();
    Ok(OutputText { path: source.shown_path(), bytes, offset, next: offset + piece.len() as u64, text })
}
