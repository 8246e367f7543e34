//! A disk that fails its N-th call, once or from then on, and logs all calls.

use crate::files::{DiskIo, FileOp, LockedFile, RealDisk};
use nix::errno::Errno;
use nix::sys::stat::FileStat;
use std::ffi::{OsStr, OsString};
use std::fs::File;
use std::os::fd::{BorrowedFd, OwnedFd};
use std::path::Path;
use std::sync::{Mutex, MutexGuard, PoisonError};

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum DiskFault {
    /// The call does nothing and reports this errno.
    Error(Errno),
    /// A write stores only its first byte and returns 1; any other call works.
    ShortIo,
    /// The call succeeds, but reports this errno all the same.
    DoneButError(Errno),
    /// A read reports the end of the file; any other call works.
    EarlyEof,
    /// A read returns its first bit flipped; any other call works.
    BitFlip,
}

fn is_read_op(op: FileOp) -> bool {
    matches!(op, FileOp::Open | FileOp::Stat | FileOp::Read | FileOp::List | FileOp::Lock)
}

/// A logged disk call.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct DiskCall {
    pub op: FileOp,
    /// The file name passed to the call, if any.
    pub name: Option<String>,
}

#[derive(Default, Debug)]
struct FailingDiskState {
    calls: Vec<DiskCall>,
}

/// A real disk with a fault at its `first`-th call, counted from 0.
#[derive(Debug)]
pub struct FailingDisk {
    first: usize,
    fault: DiskFault,
    persistent: bool,
    /// Selects the disk calls that may fail; those that undo something (removing) never do.
    ops: fn(FileOp) -> bool,
    state: Mutex<FailingDiskState>,
}

impl FailingDisk {
    /// Fails the `first`-th call that changes something, counted from 0; if `persistent`, all later ones too.
    #[must_use]
    pub fn new(first: usize, fault: DiskFault, persistent: bool) -> Self {
        let ops = |op| !matches!(op, FileOp::Remove | FileOp::RemoveDir) && !is_read_op(op);
        Self { first, fault, persistent, ops, state: Mutex::default() }
    }

    /// Fails the `first`-th call that only reads: opening what is there, looking up, listing, reading, locking.
    #[must_use]
    pub fn failing_reads(first: usize, fault: DiskFault, persistent: bool) -> Self {
        Self { ops: is_read_op, ..Self::new(first, fault, persistent) }
    }

    /// Creates a disk that fails every change from the `first`-th call on, including cleanup. The disk then looks as if
    /// the process had been killed at that call.
    #[must_use]
    pub fn killed_at(first: usize) -> Self {
        Self { ops: |op| !is_read_op(op), ..Self::new(first, DiskFault::Error(Errno::EIO), true) }
    }

    /// Creates a disk that never fails and only logs its calls.
    #[must_use]
    pub fn never_failing() -> Self {
        Self::new(usize::MAX, DiskFault::ShortIo, false)
    }

    #[must_use]
    pub fn calls(&self) -> Vec<DiskCall> {
        self.state().calls.clone()
    }

    fn state(&self) -> MutexGuard<'_, FailingDiskState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Counts the call; returns the fault to inject into it, if any.
    fn next_fault(&self, op: FileOp, name: Option<&OsStr>) -> Option<DiskFault> {
        let mut state = self.state();
        if !(self.ops)(op) {
            return None;
        }
        let n = state.calls.len();
        state.calls.push(DiskCall { op, name: name.map(|n| n.to_string_lossy().into_owned()) });
        let hit = n == self.first || (self.persistent && n > self.first);
        hit.then_some(self.fault)
    }

    fn run<T>(
        &self,
        op: FileOp,
        name: Option<&OsStr>,
        call: impl FnOnce() -> nix::Result<T>,
    ) -> nix::Result<T> {
        match self.next_fault(op, name) {
            None | Some(DiskFault::ShortIo | DiskFault::EarlyEof | DiskFault::BitFlip) => call(),
            Some(DiskFault::Error(errno)) => Err(errno),
            Some(DiskFault::DoneButError(errno)) => call().and(Err(errno)),
        }
    }
}

impl DiskIo for FailingDisk {
    fn create(&self, dir: BorrowedFd<'_>, name: &OsStr, mode: u32) -> nix::Result<OwnedFd> {
        match self.next_fault(FileOp::Create, Some(name)) {
            // No file system creates a file and reports an error: the caller would not know of the entry.
            Some(DiskFault::Error(errno) | DiskFault::DoneButError(errno)) => Err(errno),
            _ => RealDisk.create(dir, name, mode),
        }
    }
    fn make_dir(&self, dir: BorrowedFd<'_>, name: &OsStr, mode: u32) -> nix::Result<()> {
        self.run(FileOp::MakeDir, Some(name), || RealDisk.make_dir(dir, name, mode))
    }
    fn set_mode(&self, file: BorrowedFd<'_>, mode: u32) -> nix::Result<()> {
        self.run(FileOp::Mode, None, || RealDisk.set_mode(file, mode))
    }
    fn allocate(&self, file: BorrowedFd<'_>, offset: u64, len: u64) -> nix::Result<()> {
        self.run(FileOp::Allocate, None, || RealDisk.allocate(file, offset, len))
    }
    fn set_len(&self, file: BorrowedFd<'_>, len: u64) -> nix::Result<()> {
        self.run(FileOp::SetLen, None, || RealDisk.set_len(file, len))
    }
    fn write(&self, file: BorrowedFd<'_>, bytes: &[u8], offset: u64) -> nix::Result<usize> {
        match self.next_fault(FileOp::Write, None) {
            None | Some(DiskFault::EarlyEof | DiskFault::BitFlip) => RealDisk.write(file, bytes, offset),
            Some(DiskFault::Error(errno)) => Err(errno),
            Some(DiskFault::ShortIo) => RealDisk.write(file, &bytes[..bytes.len().min(1)], offset),
            Some(DiskFault::DoneButError(errno)) => RealDisk.write(file, bytes, offset).and(Err(errno)),
        }
    }
    fn sync_data(&self, file: BorrowedFd<'_>) -> nix::Result<()> {
        self.run(FileOp::SyncData, None, || RealDisk.sync_data(file))
    }
    fn sync_dir(&self, dir: BorrowedFd<'_>) -> nix::Result<()> {
        self.run(FileOp::SyncDir, None, || RealDisk.sync_dir(dir))
    }
    fn close(&self, file: OwnedFd) -> nix::Result<()> {
        // The descriptor is closed in any case, as after a failed close(2).
        let closed = RealDisk.close(file);
        self.run(FileOp::Close, None, || closed)
    }
    fn rename(&self, dir: BorrowedFd<'_>, from: &OsStr, to: &OsStr) -> nix::Result<()> {
        self.run(FileOp::Rename, Some(to), || RealDisk.rename(dir, from, to))
    }
    fn rename_noreplace(&self, dir: BorrowedFd<'_>, from: &OsStr, to: &OsStr) -> nix::Result<()> {
        self.run(FileOp::RenameNew, Some(to), || RealDisk.rename_noreplace(dir, from, to))
    }
    fn remove(&self, dir: BorrowedFd<'_>, name: &OsStr) -> nix::Result<()> {
        self.run(FileOp::Remove, Some(name), || RealDisk.remove(dir, name))
    }
    fn remove_dir(&self, dir: BorrowedFd<'_>, name: &OsStr) -> nix::Result<()> {
        self.run(FileOp::RemoveDir, Some(name), || RealDisk.remove_dir(dir, name))
    }
    fn open_dir(&self, path: &Path) -> nix::Result<OwnedFd> {
        self.run(FileOp::Open, path.file_name(), || RealDisk.open_dir(path))
    }
    fn open_subdir(&self, dir: BorrowedFd<'_>, name: &OsStr) -> nix::Result<OwnedFd> {
        self.run(FileOp::Open, Some(name), || RealDisk.open_subdir(dir, name))
    }
    fn open(&self, dir: BorrowedFd<'_>, name: &OsStr) -> nix::Result<OwnedFd> {
        self.run(FileOp::Open, Some(name), || RealDisk.open(dir, name))
    }
    fn open_lock(&self, dir: BorrowedFd<'_>, name: &OsStr, mode: u32) -> nix::Result<OwnedFd> {
        self.run(FileOp::Open, Some(name), || RealDisk.open_lock(dir, name, mode))
    }
    fn lock(&self, file: OwnedFd) -> Result<LockedFile, (File, Errno)> {
        match self.next_fault(FileOp::Lock, None) {
            Some(DiskFault::Error(errno) | DiskFault::DoneButError(errno)) => Err((file.into(), errno)),
            _ => RealDisk.lock(file),
        }
    }
    fn stat(&self, file: BorrowedFd<'_>) -> nix::Result<FileStat> {
        self.run(FileOp::Stat, None, || RealDisk.stat(file))
    }
    fn stat_at(&self, dir: BorrowedFd<'_>, name: &OsStr) -> nix::Result<FileStat> {
        self.run(FileOp::Stat, Some(name), || RealDisk.stat_at(dir, name))
    }
    fn read(&self, file: BorrowedFd<'_>, out: &mut [u8], offset: u64) -> nix::Result<usize> {
        match self.next_fault(FileOp::Read, None) {
            None => RealDisk.read(file, out, offset),
            Some(DiskFault::Error(errno) | DiskFault::DoneButError(errno)) => Err(errno),
            Some(DiskFault::EarlyEof) => Ok(0),
            Some(DiskFault::ShortIo) => {
                let one = out.len().min(1);
                RealDisk.read(file, &mut out[..one], offset)
            }
            Some(DiskFault::BitFlip) => {
                let read = RealDisk.read(file, out, offset)?;
                out.iter_mut().take(read.min(1)).for_each(|byte| *byte ^= 0x80);
                Ok(read)
            }
        }
    }
    fn list(&self, dir: BorrowedFd<'_>) -> nix::Result<Vec<OsString>> {
        self.run(FileOp::List, None, || RealDisk.list(dir))
    }
}

/// A disk on which only some space reservations succeed; writes beyond the reserved space fail too.
#[derive(Debug)]
pub struct FullDisk {
    left: Mutex<usize>,
    reserved_bytes: Mutex<u64>,
}

impl FullDisk {
    /// Allows `allocations` space reservations, then fails all others.
    #[must_use]
    pub fn after_allocations(allocations: usize) -> Self {
        Self { left: Mutex::new(allocations), reserved_bytes: Mutex::new(0) }
    }
}

impl DiskIo for FullDisk {
    fn allocate(&self, file: BorrowedFd<'_>, offset: u64, len: u64) -> nix::Result<()> {
        let mut left = self.left.lock().unwrap_or_else(PoisonError::into_inner);
        *left = left.checked_sub(1).ok_or(Errno::ENOSPC)?;
        *self.reserved_bytes.lock().unwrap_or_else(PoisonError::into_inner) = offset + len;
        RealDisk.allocate(file, offset, len)
    }

    fn write(&self, file: BorrowedFd<'_>, bytes: &[u8], offset: u64) -> nix::Result<usize> {
        let reserved = *self.reserved_bytes.lock().unwrap_or_else(PoisonError::into_inner);
        if offset + bytes.len() as u64 > reserved {
            return Err(Errno::ENOSPC);
        }
        RealDisk.write(file, bytes, offset)
    }
}
