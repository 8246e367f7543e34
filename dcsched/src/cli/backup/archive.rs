//! The backup archive (docs/formats/backup-format.md): a tar file that begins with a manifest and ends with a checksum
//! of all bytes before it.

use dc_sys::files::{FileError, FileOp, escaped};
use serde_json::{Value, json};
use std::cell::RefCell;
use std::fs::File;
use std::io::{self, BufReader, BufWriter, Read, Write};
use std::path::Path;
use thiserror::Error;
use xxhash_rust::xxh3::Xxh3;

pub const ACCOUNTING_DB_FILE: &str = "books.sqlite";
pub const KEY_FILE: &str = "key";
pub const PEERS_FILE: &str = "peers";
pub const TOKENS_FILE: &str = "tokens";
pub const CONFIG_FILE: &str = "dc.toml";
const MANIFEST_FILE: &str = "dc-backup.json";
const CHECKSUM_FILE: &str = "checksum";

const ARCHIVE_VERSION: u64 = 1;
const MANIFEST_BYTES_MAX: u64 = 4096;
/// Length of the archive's checksum file: 32 hexadecimal digits and a newline.
const CHECKSUM_BYTES: u64 = 33;
const TAR_BLOCK_BYTES: usize = 512;

#[derive(Debug, Error)]
pub enum ArchiveReadError {
    #[error("it is not a backup: name an uncompressed file that dcsched backup has written")]
    NotABackup,
    #[error(
        "it has format {0}, and this dcsched reads format {ARCHIVE_VERSION}: use the release that wrote it"
    )]
    Version(u64),
    #[error("it is damaged or truncated: use another backup")]
    Damaged,
    #[error("it has the unknown member {}: use another backup", escaped(.0))]
    UnknownMember(String),
    #[error("it cannot be read: {0}")]
    Read(io::Error),
    /// An extracted file could not be written.
    #[error(transparent)]
    File(#[from] FileError),
}

impl From<io::Error> for ArchiveReadError {
    fn from(error: io::Error) -> Self {
        match error.downcast::<FileError>() {
            Ok(error) => Self::File(error),
            Err(error) if error.raw_os_error().is_some() => Self::Read(error),
            Err(_) => Self::Damaged,
        }
    }
}

/// Whether an archive may contain a file of this name. No allowed name escapes the target directory.
pub fn is_allowed_archive_member(name: &str) -> bool {
    match name.split('/').collect::<Vec<_>>()[..] {
        [ACCOUNTING_DB_FILE | KEY_FILE | PEERS_FILE | TOKENS_FILE | CONFIG_FILE] | ["client", KEY_FILE] => {
            true
        }
        ["nodes", node, KEY_FILE] => !node.starts_with('.') && dc_net::PeerName::parse(node).is_ok(),
        _ => dcsched_store::is_backup_file(name),
    }
}

/// Hashes the bytes that pass through a stream.
struct HashingStream<'a, S>(S, &'a RefCell<Xxh3>);

impl<S: Read> Read for HashingStream<'_, S> {
    fn read(&mut self, bytes: &mut [u8]) -> io::Result<usize> {
        self.0.read(bytes).inspect(|count| self.1.borrow_mut().update(&bytes[..*count]))
    }
}

impl<S: Write> Write for HashingStream<'_, S> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.write(bytes).inspect(|count| self.1.borrow_mut().update(&bytes[..*count]))
    }

    fn flush(&mut self) -> io::Result<()> {
        self.0.flush()
    }
}

/// Returns the checksum as text, padded with zeros to `blocks` tar blocks.
fn padded_checksum(hash: &RefCell<Xxh3>, blocks: usize) -> Vec<u8> {
    let mut bytes = format!("{:032x}\n", hash.borrow().digest128()).into_bytes();
    bytes.resize(blocks * TAR_BLOCK_BYTES, 0);
    bytes
}

/// Writes an archive of these files of `dir`. `taken_s` is the backup's time in seconds since 1970.
pub fn write(out: impl Write, taken_s: u64, dir: &Path, names: &[String]) -> io::Result<()> {
    let header = |name: &str, bytes| {
        let mut header = tar::Header::new_ustar();
        header.set_path(name)?;
        header.set_entry_type(tar::EntryType::Regular);
        header.set_size(bytes);
        header.set_mode(0o600);
        header.set_uid(0);
        header.set_gid(0);
        header.set_mtime(taken_s);
        header.set_cksum();
        io::Result::Ok(header)
    };
    let hash = RefCell::default();
    let mut tar = tar::Builder::new(HashingStream(BufWriter::new(out), &hash));
    let manifest = format!("{}\n", json!({"format": ARCHIVE_VERSION, "taken_s": taken_s}));
    tar.append(&header(MANIFEST_FILE, manifest.len() as u64)?, manifest.as_bytes())?;
    for name in names {
        let path = dir.join(name);
        let file = File::open(&path).map_err(|error| FileError::io(FileOp::Open, &path, error))?;
        tar.append(&header(name, file.metadata()?.len())?, file)?;
    }
    tar.get_mut().write_all(header(CHECKSUM_FILE, CHECKSUM_BYTES)?.as_bytes())?;
    tar.get_mut().write_all(&padded_checksum(&hash, 1))?;
    tar.into_inner()?.flush()
}

/// Passes each archived file to `take`, and returns the backup's time. The files are verified only once this returns.
pub fn read(
    source: impl Read,
    mut take: impl FnMut(&str, &mut dyn Read) -> io::Result<()>,
) -> Result<u64, ArchiveReadError> {
    let hash = RefCell::default();
    let mut tar = tar::Archive::new(HashingStream(BufReader::new(source), &hash));
    let mut entries = tar.entries()?.raw(true);
    let taken_s = match entries.next() {
        Some(Ok(first)) if *first.path_bytes() == *MANIFEST_FILE.as_bytes() => read_manifest(first)?,
        Some(Err(error)) if error.raw_os_error().is_some() => return Err(error.into()),
        _ => return Err(ArchiveReadError::NotABackup),
    };
    loop {
        let mut entry = entries.next().ok_or(ArchiveReadError::Damaged)??;
        let name = String::from_utf8_lossy(&entry.path_bytes()).into_owned();
        match &*name {
            CHECKSUM_FILE => break,
            name if is_allowed_archive_member(name) => take(name, &mut entry)?,
            _ => return Err(ArchiveReadError::UnknownMember(name)),
        }
    }
    // Two empty blocks end a tar file. Padding behind them, as a tape adds it, is not read.
    let wanted = padded_checksum(&hash, 3);
    let mut found = vec![0; wanted.len()];
    tar.into_inner().read_exact(&mut found)?;
    if found == wanted { Ok(taken_s) } else { Err(ArchiveReadError::Damaged) }
}

fn read_manifest(entry: impl Read) -> Result<u64, ArchiveReadError> {
    let manifest: Value = serde_json::from_reader(entry.take(MANIFEST_BYTES_MAX)).map_err(io::Error::from)?;
    match manifest["format"].as_u64().ok_or(ArchiveReadError::Damaged)? {
        ARCHIVE_VERSION => manifest["taken_s"].as_u64().ok_or(ArchiveReadError::Damaged),
        other => Err(ArchiveReadError::Version(other)),
    }
}

#[cfg(test)]
#[path = "archive_tests.rs"]
mod tests;
