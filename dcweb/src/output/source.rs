//! One file of a job's output.

use crate::error::{HttpError, Result};
use std::os::unix::fs::{FileExt, OpenOptionsExt};

pub struct OutputSource(pub std::path::PathBuf);

impl OutputSource {
    pub fn shown_path(&self) -> String {
        self.0.display().to_string()
    }

    fn open(&self) -> std::io::Result<std::fs::File> {
        if !std::fs::metadata(&self.0)?.is_file() {
            return Err(std::io::Error::other("it is not a regular file"));
        }
        std::fs::File::options().read(true).custom_flags(nix::libc::O_NONBLOCK).open(&self.0)
    }

    fn failed(&self, error: &std::io::Error) -> HttpError {
        HttpError::not_found(format!("cannot read {}: {error}", self.0.display()))
    }

    pub fn size(&self) -> Result<u64> {
        Ok(self.open().and_then(|file| file.metadata()).map_err(|error| self.failed(&error))?.len())
    }

    pub fn read(&self, offset: u64, limit: u64) -> Result<Vec<u8>> {
        let mut piece = vec![0; limit as usize];
        let length = self
            .open()
            .and_then(|file| file.read_at(&mut piece, offset))
            .map_err(|error| self.failed(&error))?;
        piece.truncate(length);
        Ok(piece)
    }
}
