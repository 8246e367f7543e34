//! A disk that records all calls in order, so that every possible result of a power cut can be made: what was
//! synced, and any part of the rest, in sectors, in any order.

use dc_sys::files::{DiskIo, RealDisk};
use nix::errno::Errno;
use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::sync::Mutex;

const SECTOR: u64 = 512;

#[derive(Clone, Debug)]
pub(super) enum DiskEvent {
    Create {
        inode: u64,
        name: String,
    },
    Write {
        inode: u64,
        offset: u64,
        bytes: Vec<u8>,
    },
    /// The length is at least this, or exactly this.
    Len {
        inode: u64,
        len: u64,
        exact: bool,
    },
    Sync {
        inode: u64,
    },
    SyncDir,
    Rename {
        from: String,
        to: String,
    },
    Remove {
        name: String,
    },
    /// This record was reported to the caller as durable.
    Acknowledged {
        seq: u64,
        epoch: u32,
    },
}

#[derive(Debug, Default)]
pub(super) struct RecordingDisk {
    events: Mutex<Vec<DiskEvent>>,
}

impl RecordingDisk {
    pub fn record(&self, event: DiskEvent) {
        self.events.lock().unwrap().push(event);
    }

    pub fn events(&self) -> Vec<DiskEvent> {
        self.events.lock().unwrap().clone()
    }
}

fn inode(file: impl AsFd) -> u64 {
    nix::sys::stat::fstat(file).unwrap().st_ino
}

fn text(name: &OsStr) -> String {
    name.to_str().unwrap().to_owned()
}

// Changes are recorded before the call, since they may reach the disk at any time; syncs after it.
impl DiskIo for RecordingDisk {
    fn create(&self, dir: BorrowedFd<'_>, name: &OsStr, mode: u32) -> nix::Result<OwnedFd> {
        let fd = RealDisk.create(dir, name, mode)?;
        self.record(DiskEvent::Create { inode: inode(&fd), name: text(name) });
        Ok(fd)
    }
    fn make_dir(&self, _: BorrowedFd<'_>, _: &OsStr, _: u32) -> nix::Result<()> {
        Err(Errno::ENOSYS)
    }
    fn allocate(&self, file: BorrowedFd<'_>, offset: u64, len: u64) -> nix::Result<()> {
        self.record(DiskEvent::Len { inode: inode(file), len: offset + len, exact: false });
        RealDisk.allocate(file, offset, len)
    }
    fn set_len(&self, file: BorrowedFd<'_>, len: u64) -> nix::Result<()> {
        self.record(DiskEvent::Len { inode: inode(file), len, exact: true });
        RealDisk.set_len(file, len)
    }
    fn write(&self, file: BorrowedFd<'_>, bytes: &[u8], offset: u64) -> nix::Result<usize> {
        self.record(DiskEvent::Write { inode: inode(file), offset, bytes: bytes.to_vec() });
        RealDisk.write(file, bytes, offset)
    }
    fn sync_data(&self, file: BorrowedFd<'_>) -> nix::Result<()> {
        // The recorded event suffices: the files are in memory.
        self.record(DiskEvent::Sync { inode: inode(file) });
        Ok(())
    }
    fn sync_dir(&self, _: BorrowedFd<'_>) -> nix::Result<()> {
        self.record(DiskEvent::SyncDir);
        Ok(())
    }
    fn rename(&self, dir: BorrowedFd<'_>, from: &OsStr, to: &OsStr) -> nix::Result<()> {
        self.record(DiskEvent::Rename { from: text(from), to: text(to) });
        RealDisk.rename(dir, from, to)
    }
    fn rename_noreplace(&self, dir: BorrowedFd<'_>, from: &OsStr, to: &OsStr) -> nix::Result<()> {
        self.record(DiskEvent::Rename { from: text(from), to: text(to) });
        RealDisk.rename_noreplace(dir, from, to)
    }
    fn remove(&self, dir: BorrowedFd<'_>, name: &OsStr) -> nix::Result<()> {
        self.record(DiskEvent::Remove { name: text(name) });
        RealDisk.remove(dir, name)
    }
}

/// A possible state after a power cut behind these events. `keep` decides for each unsynced change whether it
/// reached the disk.
pub(super) fn after_power_cut(
    base: &[(String, Vec<u8>)],
    events: &[DiskEvent],
    keep: &mut dyn FnMut() -> bool,
) -> Vec<(String, Vec<u8>)> {
    let last_sync_dir = events.iter().rposition(|e| matches!(e, DiskEvent::SyncDir));
    let mut last_sync: BTreeMap<u64, usize> = BTreeMap::new();
    for (at, event) in events.iter().enumerate() {
        if let DiskEvent::Sync { inode } = event {
            last_sync.insert(*inode, at);
        }
    }
    let mut contents: BTreeMap<u64, Vec<u8>> = BTreeMap::new();
    let mut names: BTreeMap<String, Result<u64, Vec<u8>>> =
        base.iter().map(|(name, bytes)| (name.clone(), Err(bytes.clone()))).collect();
    for (at, event) in events.iter().enumerate() {
        let dir_synced = last_sync_dir.is_some_and(|sync| at < sync);
        let synced = |inode: &u64| last_sync.get(inode).is_some_and(|sync| at < *sync);
        match event {
            DiskEvent::Create { inode, name } => {
                // An inode's number may be used again.
                contents.insert(*inode, Vec::new());
                if dir_synced || keep() {
                    names.insert(name.clone(), Ok(*inode));
                }
            }
            DiskEvent::Len { inode, len, exact } => {
                let Some(content) = contents.get_mut(inode) else { continue };
                if synced(inode) || keep() {
                    let longer = content.len().max(*len as usize);
                    content.resize(if *exact { *len as usize } else { longer }, 0);
                }
            }
            DiskEvent::Write { inode, offset, bytes } => {
                let Some(content) = contents.get_mut(inode) else { continue };
                let mut from = *offset;
                let end = offset + bytes.len() as u64;
                while from < end {
                    let to = ((from / SECTOR + 1) * SECTOR).min(end);
                    if synced(inode) || keep() {
                        let (a, b) = (from as usize, to as usize);
                        content.resize(content.len().max(b), 0);
                        content[a..b].copy_from_slice(&bytes[a - *offset as usize..b - *offset as usize]);
                    }
                    from = to;
                }
            }
            DiskEvent::Rename { from, to } => {
                if (dir_synced || keep())
                    && let Some(file) = names.remove(from)
                {
                    names.insert(to.clone(), file);
                }
            }
            DiskEvent::Remove { name } => {
                if dir_synced || keep() {
                    names.remove(name);
                }
            }
            DiskEvent::Sync { .. } | DiskEvent::SyncDir | DiskEvent::Acknowledged { .. } => {}
        }
    }
    names
        .into_iter()
        .map(|(name, file)| {
            let bytes = match file {
                Ok(inode) => contents.get(&inode).cloned().unwrap_or_default(),
                Err(bytes) => bytes,
            };
            (name, bytes)
        })
        .collect()
}
