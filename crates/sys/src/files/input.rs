//! Reads a file or stream that a user has named into memory, and refuses one that would not end or not fit.

use nix::sys::stat::makedev;
use std::fs::File;
use std::io::{self, IsTerminal, Read};
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::Path;

/// The most bytes of a list, or of any other input that dc holds in memory as a whole.
pub const INPUT_BYTES_MAX: u64 = 512 << 20;

/// Refuses a device such as /dev/zero, which would never end. Terminals and /dev/null do end.
pub fn refuse_endless_device(file: &File) -> io::Result<()> {
    let metadata = file.metadata()?;
    let is_null = metadata.rdev() == makedev(1, 3);
    if metadata.file_type().is_char_device() && !is_null && !file.is_terminal() {
        return Err(io::Error::other("it is a device: name a file or a pipe"));
    }
    Ok(())
}

/// Reads `source` to its end, unless it has more than `bytes_max` bytes.
pub fn read_at_most(mut source: impl Read, bytes_max: u64) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    source.by_ref().take(bytes_max).read_to_end(&mut bytes)?;
    if bytes.len() as u64 == bytes_max && source.read(&mut [0])? > 0 {
        return Err(too_long(bytes_max));
    }
    Ok(bytes)
}

/// Reads an open file, pipe or terminal to its end.
pub fn read_open_input(file: &File, bytes_max: u64) -> io::Result<Vec<u8>> {
    refuse_endless_device(file)?;
    if file.metadata()?.len() > bytes_max {
        return Err(too_long(bytes_max));
    }
    read_at_most(file, bytes_max)
}

/// Takes the place of [`std::fs::read`] for a path that comes from a user.
pub fn read_input(path: impl AsRef<Path>) -> io::Result<Vec<u8>> {
    read_open_input(&File::open(path)?, INPUT_BYTES_MAX)
}

/// As [`read_input`], for UTF-8.
pub fn read_input_text(path: impl AsRef<Path>) -> io::Result<String> {
    String::from_utf8(read_input(path)?)
        .map_err(|_| io::Error::other("it is not UTF-8: convert it with iconv"))
}

fn too_long(bytes_max: u64) -> io::Error {
    let mib = bytes_max >> 20;
    io::Error::other(format!(
        "it has more than the {mib} MiB that dc reads into memory: give a smaller input"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn input_ends_at_its_limit() {
        assert_eq!(read_at_most(&b"abc"[..], 3).unwrap(), b"abc");
        assert!(read_at_most(io::repeat(b'y'), 3).is_err());
        assert_eq!(read_input("/dev/null").unwrap(), b"");
        assert!(read_input("/dev/urandom").unwrap_err().to_string().contains("device"));
    }
}
