//! The file of `--json`. A named pipe with a slow reader or none blocks nothing: events are kept in memory,
//! up to a limit.

use super::streams::write_all;
use crate::own_descriptor;
use nix::errno::Errno;
use nix::libc;
use std::fs::File;
use std::io;
use std::os::fd::{AsFd, BorrowedFd};
use std::os::unix::fs::{FileTypeExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

/// The most bytes of JSON events that are buffered for a slow or absent reader of the `--json` pipe.
const BUFFERED_BYTES_MAX: usize = 64 << 20;
/// How long dcrun waits for a reader of the `--json` pipe after the job ends. A reader started together with dcrun may
/// be late.
const READER_TIMEOUT: Duration = Duration::from_secs(1);
const READER_POLL_INTERVAL: Duration = Duration::from_millis(10);

#[derive(Debug)]
pub struct EventFile {
    path: PathBuf,
    /// Whether the path is a named pipe, which stays unopened until it has a reader.
    is_pipe: bool,
    file: Option<File>,
    buffer: Vec<u8>,
}

impl EventFile {
    /// Creates or truncates the file, or opens the pipe.
    pub(crate) fn create(path: PathBuf) -> io::Result<Self> {
        let is_pipe = std::fs::metadata(&path).is_ok_and(|meta| meta.file_type().is_fifo())
            && !matches!(own_descriptor::resolve_descriptor(&path), Some(1 | 2));
        let file = if is_pipe { open_pipe(&path)? } else { Some(own_descriptor::open_for_writing(&path)?) };
        Ok(Self { path, is_pipe, file, buffer: Vec::new() })
    }

    #[must_use]
    pub(crate) fn name(&self) -> String {
        dc_sys::files::escaped(&self.path).to_string()
    }

    /// Queues an event.
    pub(crate) fn push(&mut self, line: &[u8]) {
        self.buffer.extend_from_slice(line);
    }

    /// The descriptor to poll for writing while buffered events wait for a slow reader.
    #[must_use]
    pub(crate) fn blocked_fd(&self) -> Option<BorrowedFd<'_>> {
        self.file.as_ref().filter(|_| !self.buffer.is_empty()).map(AsFd::as_fd)
    }

    /// Writes as many buffered events as possible without blocking. With `is_end`, writes all of them, if there is a
    /// reader.
    ///
    /// # Errors
    /// If the write fails, or the pipe has no reader.
    pub(crate) fn flush(&mut self, is_end: bool) -> io::Result<()> {
        if self.buffer.is_empty() {
            return Ok(());
        }
        let late = Instant::now() + READER_TIMEOUT;
        while self.file.is_none() {
            self.file = open_pipe(&self.path)?;
            match &self.file {
                None if is_end && Instant::now() < late => std::thread::park_timeout(READER_POLL_INTERVAL),
                None if is_end || self.buffer.len() > BUFFERED_BYTES_MAX => {
                    return Err(io::Error::other("this pipe has no reader"));
                }
                None => return Ok(()),
                Some(_) => {}
            }
        }
        let Some(file) = &self.file else { return Ok(()) };
        if !self.is_pipe || is_end {
            write_all(file.as_fd(), &self.buffer)?;
            self.buffer.clear();
            return Ok(());
        }
        while !self.buffer.is_empty() {
            match nix::unistd::write(file, &self.buffer) {
                Ok(count) => drop(self.buffer.drain(..count)),
                Err(Errno::EINTR) => {}
                Err(Errno::EAGAIN) if self.buffer.len() > BUFFERED_BYTES_MAX => {
                    return Err(io::Error::other("its reader does not read"));
                }
                Err(Errno::EAGAIN) => return Ok(()),
                Err(errno) => return Err(errno.into()),
            }
        }
        Ok(())
    }
}

/// Opens a named pipe for writing; `None` if it has no reader yet.
fn open_pipe(path: &Path) -> io::Result<Option<File>> {
    dc_sys::files::shared::follow_trusted(path)?;
    let opened = dc_sys::files::open_after_lease(|| {
        File::options().write(true).custom_flags(libc::O_NONBLOCK | libc::O_NOCTTY).open(path)
    });
    match opened {
        Err(error) if error.raw_os_error() == Some(libc::ENXIO) => Ok(None),
        opened => opened.map(Some),
    }
}
