//! Merges results by concatenating their payloads, in the order of the parts.

use crate::{MergeError, MergePart};
use dc_spool::result::ResultStore;
use dc_sys::files::AtomicFile;
use std::io::{ErrorKind, Read};
use std::path::Path;

const COPY_CHUNK_BYTES: usize = 256 << 10;

/// Concatenates the payloads of all subtasks' results into the file `target`, and returns its length in bytes. Their
/// type and layout do not matter.
///
/// # Errors
/// When a result is missing or not what was committed, or writing fails; the target is then unchanged.
pub fn concat(
    target: &Path,
    parts: impl IntoIterator<Item = MergePart>,
    results: &ResultStore,
) -> Result<u64, MergeError> {
    concat_into(AtomicFile::for_target(target)?, parts, results)
}

/// Like [`concat`], into a file that the caller has created.
pub fn concat_into(
    mut file: AtomicFile,
    parts: impl IntoIterator<Item = MergePart>,
    results: &ResultStore,
) -> Result<u64, MergeError> {
    let mut total_bytes = 0;
    for part in parts {
        let reader = part.open_result(results)?;
        total_bytes += copy_chunks(
            &mut reader.payload(),
            |error| part.read_error(error),
            |piece| Ok(file.append(piece)?),
        )?;
    }
    file.commit_target()?;
    Ok(total_bytes)
}

/// Reads `input` to its end, passing each chunk to `take`; returns the number of bytes.
pub(crate) fn copy_chunks<E>(
    input: &mut impl Read,
    failed: impl Fn(std::io::Error) -> E,
    mut take: impl FnMut(&[u8]) -> Result<(), E>,
) -> Result<u64, E> {
    let mut chunk = vec![0; COPY_CHUNK_BYTES];
    let mut total_bytes = 0;
    loop {
        let n = match input.read(&mut chunk) {
            Ok(0) => return Ok(total_bytes),
            Ok(n) => n,
            Err(e) if e.kind() == ErrorKind::Interrupted => continue,
            Err(e) => return Err(failed(e)),
        };
        total_bytes += n as u64;
        take(&chunk[..n])?;
    }
}

#[cfg(test)]
#[path = "concat_tests.rs"]
mod tests;
