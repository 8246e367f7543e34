//! Identifies a file by length and XXH3-128, to detect that a kernel or domain changed since the job started. Guards
//! against mistakes, not against deliberate collisions.

use crate::files::{FileError, FileErrorCause, FileOp};
use dc_model::job::{ContentHash, FileIdentity};
use nix::fcntl::OFlag;
use std::fs::{File, OpenOptions};
use std::io::Read;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use xxhash_rust::xxh3::{Xxh3, xxh3_64, xxh3_128};

/// How many bytes are read at once to hash a file. Small enough to be allocated from the heap: in freshly mapped memory
/// the first touch of each page waits for other threads that are mapping some.
pub const HASH_CHUNK_BYTES: usize = 64 << 10;

/// XXH3-64 of some bytes, seed 0: for keys of data that is only a hint.
#[must_use]
pub fn hash64(bytes: &[u8]) -> u64 {
    xxh3_64(bytes)
}

/// Computes a regular file's identity (path, length and content hash), reading it once in chunks.
///
/// # Errors
/// When the file cannot be read, or is not a regular file.
pub fn identify_file(path: &Path) -> Result<FileIdentity, FileError> {
    // A pipe must not block here.
    let open = crate::files::open_after_lease(|| {
        OpenOptions::new().read(true).custom_flags(OFlag::O_NONBLOCK.bits()).open(path)
    });
    let file = open.map_err(|error| FileError::io(FileOp::Open, path, error))?;
    if !file.metadata().map_err(|error| FileError::io(FileOp::Open, path, error))?.is_file() {
        return Err(FileError {
            op: FileOp::Open,
            path: path.to_owned(),
            reason: FileErrorCause::NotRegular,
        });
    }
    let (len_bytes, hash) = hash_file(file).map_err(|error| FileError::io(FileOp::Read, path, error))?;
    Ok(FileIdentity { path: path.to_owned(), len_bytes, hash })
}

/// Computes a file's identity (path, length and hash) from content that was read already.
#[must_use]
pub fn identify_bytes(path: &Path, content: &[u8]) -> FileIdentity {
    let hash = ContentHash(xxh3_128(content));
    FileIdentity { path: path.to_owned(), len_bytes: content.len() as u64, hash }
}

fn hash_file(file: File) -> std::io::Result<(u64, ContentHash)> {
    hash_chunks(file, |_| Ok(()))
}

/// Reads a file to its end and passes each chunk to `take`. Returns the length in bytes and the hash.
pub fn hash_chunks<E: From<std::io::Error>>(
    mut file: File,
    mut take: impl FnMut(&[u8]) -> Result<(), E>,
) -> Result<(u64, ContentHash), E> {
    let mut hasher = Xxh3::new();
    let mut chunk = vec![0; HASH_CHUNK_BYTES];
    let mut len_bytes = 0;
    loop {
        match file.read(&mut chunk) {
            Ok(0) => return Ok((len_bytes, ContentHash(hasher.digest128()))),
            Ok(n) => {
                let chunk = chunk.get(..n).unwrap_or_default();
                hasher.update(chunk);
                take(chunk)?;
                len_bytes += n as u64;
            }
            Err(error) if error.kind() == std::io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error.into()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn file_and_its_bytes_have_the_same_identity() {
        let tmp = tempfile::tempdir().unwrap();
        let path = tmp.path().join("kernel");
        for len in [0, 1, HASH_CHUNK_BYTES - 1, HASH_CHUNK_BYTES, 3 * HASH_CHUNK_BYTES + 7] {
            let content: Vec<u8> = (0..len).map(|i| (i % 251) as u8).collect();
            std::fs::write(&path, &content).unwrap();
            let found = identify_file(&path).unwrap();
            assert_eq!(found, identify_bytes(&path, &content));
            assert_eq!(found.len_bytes, len as u64);
        }
        let other = identify_bytes(Path::new("x"), b"");
        assert!(!other.has_same_content(&identify_file(&path).unwrap()));
        // The published value for no input, seed 0.
        assert_eq!(other.hash.to_string(), "99aa06d3014798d86001c324468d497f");
    }

    #[test]
    fn identify_rejects_fifo_and_directory_without_blocking() {
        let tmp = tempfile::tempdir().unwrap();
        let pipe = tmp.path().join("pipe");
        nix::unistd::mkfifo(&pipe, nix::sys::stat::Mode::S_IRWXU).unwrap();
        assert_eq!(identify_file(&pipe).unwrap_err().reason, FileErrorCause::NotRegular);
        assert_eq!(identify_file(tmp.path()).unwrap_err().reason, FileErrorCause::NotRegular);
        assert!(identify_file(&tmp.path().join("none")).unwrap_err().is_not_found());
    }
}
