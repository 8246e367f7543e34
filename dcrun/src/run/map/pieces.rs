//! Cuts the files of `--map` into subtasks, at the ends of lines. The pieces depend on nothing but the files and
//! `--piece`, so that `--continue` finds the same ones with any number of cores.

use crate::run::prepare::JobSetupError;
use crate::run::request::COUNT_MAX;
use dc_model::Subtask;
use dc_model::args::VARIABLE_ENTRY_PREFIX;
use nix::libc::O_NONBLOCK;
use std::fs::{File, Metadata};
use std::io::{self, BufRead, BufReader, Seek, SeekFrom};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

/// How many pieces `--map` cuts its files into by default, within the piece size limits below.
const TARGET_PIECE_COUNT: u64 = 64;
const PIECE_BYTES_MIN: u64 = 1 << 20;
const PIECE_BYTES_MAX: u64 = 64 << 20;
/// File extensions that `read_piece` in stages.sh decompresses. Such a file is one piece.
const COMPRESSED_EXTENSIONS: [&str; 4] = [".gz", ".bz2", ".xz", ".zst"];
/// The assumed compression ratio, for the cost of a compressed piece.
const COMPRESSION_RATIO: u64 = 4;

/// Cuts the files into subtasks, in input order. One cell of cost is one byte.
pub fn split_into_pieces(
    files: &[PathBuf],
    piece_bytes: Option<u64>,
    cores: u32,
    cwd: &Path,
) -> Result<Vec<Subtask>, JobSetupError> {
    let unreadable = |file: &Path| {
        let path = file.to_owned();
        move |source| JobSetupError::Read { path, source }
    };
    let mut total = 0_u64;
    for file in files {
        total = total.saturating_add(open_input_file(file, cwd).map_err(unreadable(file))?.1.len());
    }
    let piece_bytes =
        piece_bytes.unwrap_or(total.div_ceil(TARGET_PIECE_COUNT).clamp(PIECE_BYTES_MIN, PIECE_BYTES_MAX));
    if total / piece_bytes + files.len() as u64 > u64::from(COUNT_MAX) {
        let why = format!("there would be more than {COUNT_MAX} pieces; raise --piece");
        return Err(unreadable(&files[0])(io::Error::other(why)));
    }
    let mut subtasks = Vec::new();
    for file in files {
        let (opened, meta) = open_input_file(file, cwd).map_err(unreadable(file))?;
        let name = file.as_os_str().as_bytes();
        let is_packed = COMPRESSED_EXTENSIONS.iter().any(|ending| name.ends_with(ending.as_bytes()));
        let (most, cost) = if is_packed { (u64::MAX, COMPRESSION_RATIO) } else { (piece_bytes, 1) };
        let named = [&[VARIABLE_ENTRY_PREFIX], "DC_MAP_FILE=".as_bytes(), name].concat();
        let path = cwd.join(file).as_os_str().as_bytes().to_vec();
        for (offset, bytes) in
            piece_ranges(BufReader::new(opened), meta.len(), most).map_err(unreadable(file))?
        {
            let numbers = [offset, bytes, meta.len()].map(|number| number.to_string());
            let numbers = numbers.into_iter().chain([meta.mtime().to_string()]).map(String::into_bytes);
            let args = [named.clone(), path.clone()].into_iter().chain(numbers).collect();
            subtasks.push(Subtask { args, ..Subtask::unnamed(bytes.saturating_mul(cost).max(1), cores) });
        }
    }
    Ok(subtasks)
}

fn open_input_file(file: &Path, cwd: &Path) -> io::Result<(File, Metadata)> {
    let path = cwd.join(file);
    let no_file = || io::Error::other("--map reads pieces again after a failure, so it needs regular files");
    // Such names mean another file in a rank.
    if file == Path::new("-") || ["/dev/stdin", "/dev/fd", "/proc"].iter().any(|it| path.starts_with(it)) {
        return Err(no_file());
    }
    if file.as_os_str().as_bytes().starts_with(b"-") && !path.exists() {
        return Err(io::Error::other("no such file; options stand before the files"));
    }
    // Opening a named pipe must not wait.
    let opened = File::options().read(true).custom_flags(O_NONBLOCK).open(&path)?;
    match opened.metadata()? {
        meta if meta.is_file() => Ok((opened, meta)),
        meta if meta.is_dir() => Err(io::Error::other("it is a directory; name its files, as in DIR/*")),
        _ => Err(no_file()),
    }
}

/// Returns the offset and length of each piece of a file. A piece has `piece_bytes` bytes plus the rest of its last
/// line. An empty file has one piece.
fn piece_ranges(mut file: impl BufRead + Seek, length: u64, piece_bytes: u64) -> io::Result<Vec<(u64, u64)>> {
    let (mut ranges, mut offset) = (Vec::new(), 0_u64);
    loop {
        let mut end = offset.saturating_add(piece_bytes);
        if end < length {
            file.seek(SeekFrom::Start(end - 1))?;
            end += (file.skip_until(b'\n')? as u64).saturating_sub(1);
        }
        ranges.push((offset, end.min(length) - offset));
        if end >= length {
            return Ok(ranges);
        }
        offset = end;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pieces_are_whole_lines_and_cover_the_file() {
        for text in ["", "\n", "a", "a\n\n\nbc\na long line\nd", "ab\ncd\nef\n"] {
            for piece_bytes in [1, 2, 3, 4, 7, u64::MAX] {
                let ranges = piece_ranges(io::Cursor::new(text), text.len() as u64, piece_bytes).unwrap();
                let pieces: Vec<&str> =
                    ranges.iter().map(|(at, n)| &text[*at as usize..][..*n as usize]).collect();
                assert_eq!(pieces.concat(), text);
                assert!(pieces.iter().rev().skip(1).all(|piece| piece.ends_with('\n')), "{pieces:?}");
            }
        }
        assert_eq!(piece_ranges(io::Cursor::new("ab\ncd\nef\n"), 9, 3).unwrap(), [(0, 3), (3, 3), (6, 3)]);
    }
}
