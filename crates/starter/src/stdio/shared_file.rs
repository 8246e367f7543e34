//! An output file that several ranks append to, a whole line at a time. For ranks on several nodes see `file_lock.rs`.

use super::file_lock::SharedFileLock;
use super::files::{StreamFileError, write_all};
use super::label::LineCursor;
use dc_model::wire::OutputFrame;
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
    buffer: Vec<u8>,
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
        let inner = SharedFileState { fd, cursor, buffer: Vec::new(), file_lock };
        Self { name: name.to_vec(), label, inner: Mutex::new(inner) }
    }

    /// Prepares for a stream's first output: removes an earlier job's content, even if no rank ever writes. Then
    /// terminates any unfinished line and writes dc's marker line.
    pub fn start_stream(&self, mark: Option<&str>) -> Result<(), StreamFileError> {
        if mark.is_none() && !matches!(&self.inner().file_lock, Some(lock) if lock.may_have_stale_content()) {
            return Ok(());
        }
        self.write(|cursor, out, _| {
            if let Some(mark) = mark {
                cursor.terminate_line(out);
                out.extend_from_slice(mark.as_bytes());
            }
        })
    }

    /// Appends a piece of output.
    pub fn append(&self, piece: &OutputFrame) -> Result<(), StreamFileError> {
        self.write(|cursor, out, is_locked| match self.label {
            Some(width) => cursor.append_labelled(out, piece, width),
            None if is_locked => cursor.append_separated(out, piece),
            None => cursor.append_plain(out, piece),
        })
    }

    /// Returns a warning for the user if the output file could not be locked; only the first time.
    #[must_use]
    pub fn lock_warning(&self) -> Option<String> {
        let errno = self.inner().file_lock.as_ref().and_then(SharedFileLock::unreported_error)?;
        let error = StreamFileError::new("lock", &self.name, errno);
        Some(format!(
            "{}; where several nodes write it at once, lines may be lost: %N in its name gives each a file of its own",
            error.text
        ))
    }

    fn inner(&self) -> MutexGuard<'_, SharedFileState> {
        self.inner.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn write(&self, add: impl FnOnce(&mut LineCursor, &mut Vec<u8>, bool)) -> Result<(), StreamFileError> {
        let mut inner = self.inner();
        let SharedFileState { fd, cursor, buffer, file_lock } = &mut *inner;
        buffer.clear();
        let written = match file_lock {
            None => {
                add(cursor, buffer, false);
                write_all(fd, buffer)
            }
            Some(file_lock) => file_lock.write_locked(fd, cursor, |cursor| {
                add(cursor, buffer, true);
                write_all(fd, buffer).map(|()| buffer.len())
            }),
        };
        written.map_err(|errno| StreamFileError::new("write", &self.name, errno))
    }
}
