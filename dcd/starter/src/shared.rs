//! An output file that several ranks append to, a whole line at a time. For ranks on several nodes see `file_lock.rs`.

use super::file_lock::FileLock;
use super::files::{FileTrouble, write_all};
use crate::label::Cursor;
use dc_model::wire::Output;
use std::os::fd::OwnedFd;
use std::sync::{Mutex, MutexGuard, PoisonError};

/// A file that several ranks write into.
#[derive(Debug)]
pub struct SharedFile {
    name: Vec<u8>,
    /// Width of the rank label before each line; `None`: no label.
    label: Option<usize>,
    inner: Mutex<Inner>,
}

#[derive(Debug)]
struct Inner {
    fd: OwnedFd,
    cursor: Cursor,
    buffer: Vec<u8>,
    turns: Option<FileLock>,
}

impl SharedFile {
    /// Wraps an open file. `cursor` describes how its last line ends; `file_lock` is set if other nodes write it too.
    #[must_use]
    pub fn new(
        name: &[u8],
        label: Option<usize>,
        fd: OwnedFd,
        cursor: Cursor,
        turns: Option<FileLock>,
    ) -> Self {
        let inner = Inner { fd, cursor, buffer: Vec::new(), turns };
        Self { name: name.to_vec(), label, inner: Mutex::new(inner) }
    }

    /// Prepares for a stream's first output: removes an earlier job's content, even if no rank ever writes. Then
    /// terminates any unfinished line and writes dc's marker line.
    pub fn begin(&self, mark: Option<&str>) -> Result<(), FileTrouble> {
        if mark.is_none() && !self.inner().turns.as_ref().is_some_and(FileLock::is_first) {
            return Ok(());
        }
        self.write(|cursor, out, _| {
            if let Some(mark) = mark {
                cursor.close(out);
                out.extend_from_slice(mark.as_bytes());
            }
        })
    }

    /// Appends a piece of output.
    pub fn piece(&self, piece: &Output) -> Result<(), FileTrouble> {
        self.write(|cursor, out, by_turns| match self.label {
            Some(width) => cursor.labelled(out, piece, width),
            None if by_turns => cursor.apart(out, piece),
            None => cursor.plain(out, piece),
        })
    }

    /// Returns a warning about failed locks, only once.
    #[must_use]
    pub fn warning(&self) -> Option<String> {
        let errno = self.inner().turns.as_ref().and_then(FileLock::trouble)?;
        let trouble = FileTrouble::new("lock", &self.name, errno);
        Some(format!(
            "{}; where several nodes write it at once, lines may be lost: %N in its name gives each a file of its own",
            trouble.text
        ))
    }

    fn inner(&self) -> MutexGuard<'_, Inner> {
        self.inner.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn write(&self, add: impl FnOnce(&mut Cursor, &mut Vec<u8>, bool)) -> Result<(), FileTrouble> {
        let mut inner = self.inner();
        let Inner { fd, cursor, buffer, turns } = &mut *inner;
        buffer.clear();
        let written = match turns {
            None => {
                add(cursor, buffer, false);
                write_all(fd, buffer)
            }
            Some(turns) => turns.take(fd, cursor, |cursor| {
                add(cursor, buffer, true);
                write_all(fd, buffer).map(|()| buffer.len())
            }),
        };
        written.map_err(|errno| FileTrouble::new("write", &self.name, errno))
    }
}
