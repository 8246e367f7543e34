//! A file that grows under its final name, for records whose reader can detect a torn tail.

use super::{FileError, FileOp, OpenDir};
use nix::errno::Errno;
use std::fs::File;
use std::os::fd::AsFd;

#[derive(Debug)]
pub struct AppendOnlyFile {
    dir: OpenDir,
    name: String,
    file: File,
    len_bytes: u64,
}

impl AppendOnlyFile {
    /// Creates an empty file and makes its directory entry durable.
    ///
    /// # Errors
    /// When the name is taken, or any step fails.
    pub fn create(dir: &OpenDir, name: String, mode: u32) -> Result<Self, FileError> {
        let file = dir.create_file(&name, mode)?;
        dir.sync()?;
        Ok(Self { dir: dir.clone(), name, file, len_bytes: 0 })
    }

    /// Appends all of `bytes`. The data survives a crash of this process, and after [`AppendOnlyFile::sync`] a crash of
    /// the machine.
    pub fn append(&mut self, mut bytes: &[u8]) -> Result<(), FileError> {
        while !bytes.is_empty() {
            match self.dir.disk().write(self.file.as_fd(), bytes, self.len_bytes) {
                Err(Errno::EINTR) => {}
                Err(errno) => return Err(self.file_error(FileOp::Write, errno)),
                Ok(0) => return Err(self.file_error(FileOp::Write, Errno::ENOSPC)),
                Ok(count) => (bytes, self.len_bytes) = (&bytes[count..], self.len_bytes + count as u64),
            }
        }
        Ok(())
    }

    pub fn sync(&self) -> Result<(), FileError> {
        self.dir.disk().sync_data(self.file.as_fd()).map_err(|errno| self.file_error(FileOp::SyncData, errno))
    }

    fn file_error(&self, op: FileOp, errno: Errno) -> FileError {
        FileError::os(op, &self.dir.path_of(&self.name), errno)
    }
}
