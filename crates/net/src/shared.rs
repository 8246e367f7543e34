//! The peers file or the file of tokens as text, for copying it between the schedulers of a fail-over.

use crate::guarded::{FileSecrecy, FileVersionStamp, GuardedFile, UntrustedFileError};
use crate::peers::{PEERS_FILE_BYTES_MAX, TrustedPeers};
use std::path::Path;

#[derive(Debug)]
pub struct ReplicatedTextFile {
    file: GuardedFile,
    secrecy: FileSecrecy,
    /// The version that was read last.
    stamp: Option<Option<FileVersionStamp>>,
}

impl ReplicatedTextFile {
    pub fn peers(path: &Path) -> Result<Self, UntrustedFileError> {
        Ok(Self { file: GuardedFile::open_parent(path)?, secrecy: FileSecrecy::Public, stamp: None })
    }

    pub fn tokens(path: &Path) -> Result<Self, UntrustedFileError> {
        Ok(Self { file: GuardedFile::open_parent(path)?, secrecy: FileSecrecy::Secret, stamp: None })
    }

    /// Reads the text, which is empty if the file is missing.
    fn read(&self) -> Result<String, UntrustedFileError> {
        let bytes = self.file.read(self.secrecy, PEERS_FILE_BYTES_MAX)?.unwrap_or_default();
        Ok(String::from_utf8_lossy(&bytes).into_owned())
    }

    /// Returns the file's text if it was replaced since the last call. A peers file that does not parse is not
    /// returned; the scheduler reports it.
    pub fn read_if_changed(&mut self) -> Option<String> {
        let stamp = self.file.version_stamp().ok().filter(|stamp| Some(*stamp) != self.stamp)?;
        let text = self.read().ok()?;
        self.stamp = Some(stamp);
        let is_valid = self.secrecy == FileSecrecy::Secret
            || TrustedPeers::parse(&self.file.path(), text.as_bytes()).is_ok();
        is_valid.then_some(text)
    }

    /// Replaces the file's text with the result of `change`, durably and under its lock. An empty text removes the
    /// file.
    pub fn edit(&self, change: impl FnOnce(&str) -> String) -> Result<(), UntrustedFileError> {
        let _lock = self.file.lock()?;
        let old = self.read()?;
        let mode = if self.secrecy == FileSecrecy::Secret { 0o600 } else { 0o644 };
        match change(&old) {
            new if new == old => Ok(()),
            new if new.is_empty() => self.file.remove(),
            new => self.file.replace(mode, new.as_bytes()),
        }
    }
}
