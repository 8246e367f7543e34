//! The peers file or the file of tokens as text, for copying it between the schedulers of a fail-over.

use crate::guarded::{GuardError, Guarded, Secrecy, Stamp};
use crate::peers::{PEERS_BYTES_MAX, Peers};
use std::path::Path;

#[derive(Debug)]
pub struct SharedFile {
    file: Guarded,
    secrecy: Secrecy,
    /// The version that was read last.
    stamp: Option<Option<Stamp>>,
}

impl SharedFile {
    pub fn peers(path: &Path) -> Result<Self, GuardError> {
        Ok(Self { file: Guarded::at(path)?, secrecy: Secrecy::Public, stamp: None })
    }

    pub fn tokens(path: &Path) -> Result<Self, GuardError> {
        Ok(Self { file: Guarded::at(path)?, secrecy: Secrecy::Secret, stamp: None })
    }

    /// Reads the text, which is empty if the file is missing.
    fn read(&self) -> Result<String, GuardError> {
        let bytes = self.file.read(self.secrecy, PEERS_BYTES_MAX)?.unwrap_or_default();
        Ok(String::from_utf8_lossy(&bytes).into_owned())
    }

    /// The text, if the file was replaced since the last call. A file that the scheduler would refuse is left out;
    /// the scheduler reports it.
    pub fn read_if_changed(&mut self) -> Option<String> {
        let stamp = self.file.stamp().ok().filter(|stamp| Some(*stamp) != self.stamp)?;
        let text = self.read().ok()?;
        self.stamp = Some(stamp);
        let is_valid =
            self.secrecy == Secrecy::Secret || Peers::parse(&self.file.path(), text.as_bytes()).is_ok();
        is_valid.then_some(text)
    }

    /// Replaces the text durably. An empty one removes the file.
    pub fn edit(&self, change: impl FnOnce(&str) -> String) -> Result<(), GuardError> {
        let _lock = self.file.lock()?;
        let old = self.read()?;
        let mode = if self.secrecy == Secrecy::Secret { 0o600 } else { 0o644 };
        match change(&old) {
            new if new == old => Ok(()),
            new if new.is_empty() => self.file.remove(),
            new => self.file.replace(mode, new.as_bytes()),
        }
    }
}
