//! An output file that several ranks append to, a whole line at a time. For ranks on several nodes see `file_lock.rs`.

use super::file_lock::SharedFileLock;
use super::files::{StreamFileError, write_all};
use super::label::LineCursor;
use super::long_lines::LongLines;
use dc_model::wire::OutputFrame;
use nix::errno::Errno;
use std::os::fd::OwnedFd;
use std::sync::{Mutex, MutexGuard, PoisonError};

/// A file that several ranks write into.
#[derive(Debug)]
pub struct SharedOutputFile {
    name: Vec<u8>,
    /// Width of the rank label before each line; `None`: no label.
    label: Option<usize>,
    inner: Mutex<SharedFileState>,
}

#[derive(Debug)]
struct SharedFileState {
    fd: OwnedFd,
    cursor: LineCursor,
    file_lock: Option<SharedFileLock>,
}

impl SharedOutputFile {
    /// Wraps an open file. `cursor` describes how its last line ends; `file_lock` is set if other nodes write it too.
    #[must_use]
    pub fn new(
        name: &[u8],
        label: Option<usize>,
        fd: OwnedFd,
        cursor: LineCursor,
        file_lock: Option<SharedFileLock>,
    ) -> Self {
        let inner = SharedFileState { fd, cursor, file_lock };
        Self { name: name.to_vec(), label, inner: Mutex::new(inner) }
    }

    /// Prepares for a stream's first output: removes an earlier job's content, even if no rank ever writes. Then
    /// terminates any unfinished line and writes dc's marker line.
    pub fn start_stream(&self, mark: Option<&str>) -> Result<(), StreamFileError> {
        if mark.is_none() && !matches!(&self.inner().file_lock, Some(lock) if lock.may_have_stale_content()) {
            return Ok(());
        }
        self.write(|cursor, fd, _| {
            let mut out = Vec::new();
            if let Some(mark) = mark {
                cursor.terminate_line(&mut out);
                out.extend_from_slice(mark.as_bytes());
            }
            write_all(fd, &out).map(|()| out.len())
        })
    }

    /// Appends a piece of output, after what `long_lines` has kept of its line. No other stream comes between them.
    pub fn append(&self, piece: &OutputFrame, long_lines: &mut LongLines) -> Result<(), StreamFileError> {
        self.write(|cursor, fd, is_locked| {
            let mut out = Vec::new();
            let mut written = 0;
            let completed = long_lines.complete(piece, |piece| {
                out.clear();
                match self.label {
                    Some(width) => cursor.append_labelled(&mut out, piece, width),
                    None if is_locked => cursor.append_separated(&mut out, piece),
                    None => cursor.append_plain(&mut out, piece),
                }
                written += out.len();
                Ok(write_all(fd, &out)?)
            });
            completed.map_err(|error| Errno::try_from(error).unwrap_or(Errno::EIO))?;
            Ok(written)
        })
    }

    fn inner(&self) -> MutexGuard<'_, SharedFileState> {
        self.inner.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Calls `add` while no one else writes. It returns how many bytes it has appended.
    fn write(
        &self,
        add: impl FnOnce(&mut LineCursor, &OwnedFd, bool) -> nix::Result<usize>,
    ) -> Result<(), StreamFileError> {
        let mut inner = self.inner();
        let SharedFileState { fd, cursor, file_lock } = &mut *inner;
        let written = match file_lock {
            None => add(cursor, fd, false).map(drop),
            Some(file_lock) => file_lock.write_locked(fd, cursor, |cursor| add(cursor, fd, true)),
        };
        written.map_err(|errno| StreamFileError::new("write", &self.name, errno))
    }
}
