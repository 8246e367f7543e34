//! A disk whose power fails: unsynced data may be lost, reordered or torn. It works on a real directory,
//! tracks what is known to be durable, and can lay out any state that a power cut may leave.
//!
//! The model is harsher than real file systems: every 512-byte block written since a file's last sync may be
//! there or not, independently of all others, and so may every change of a directory since its last sync.
//! Only a rename is atomic, and a directory's sync does not cover its files' content.

use crate::files::{DiskIo, RealDisk};
use nix::errno::Errno;
use std::collections::BTreeMap;
use std::ffi::{OsStr, OsString};
use std::os::fd::{BorrowedFd, OwnedFd};
use std::path::Path;
use std::sync::{Mutex, MutexGuard, PoisonError};

/// The disk's atomic unit of writing.
const DISK_BLOCK_BYTES: usize = 512;

type PowerCutInodeId = usize;

#[derive(Clone, Debug)]
enum PowerCutInode {
    File {
        durable: Vec<u8>,
        writes: Vec<(u64, Vec<u8>)>,
    },
    Dir {
        durable: BTreeMap<OsString, PowerCutInodeId>,
        changes: Vec<DirEntryChange>,
        now: BTreeMap<OsString, PowerCutInodeId>,
    },
}

#[derive(Clone, Debug)]
enum DirEntryChange {
    Set(OsString, PowerCutInodeId),
    Unset(OsString),
    Rename(OsString, OsString, PowerCutInodeId),
}

#[derive(Debug, Default)]
struct PowerCutState {
    nodes: Vec<PowerCutInode>,
    /// The simulated inodes by the inode number of the real file; a reused number maps to its newest file.
    ids: BTreeMap<u64, PowerCutInodeId>,
    calls: usize,
}

/// A disk whose power fails before its `last`-th change: from then on every change fails.
#[derive(Debug)]
pub struct PowerCutDisk {
    last: usize,
    state: Mutex<PowerCutState>,
}

impl PowerCutDisk {
    /// Creates a disk whose power fails before its `last`-th change. It works on the empty directory `root`, which
    /// counts as durable.
    pub fn cut_before(last: usize, root: &Path) -> nix::Result<Self> {
        let mut state = PowerCutState::default();
        let stat = nix::sys::stat::stat(root)?;
        state.add(stat.st_ino, empty_dir());
        Ok(Self { last, state: Mutex::new(state) })
    }

    /// How many changes were attempted.
    #[must_use]
    pub fn calls(&self) -> usize {
        self.state().calls
    }

    /// How many changes may or may not be durable: unsynced blocks and unsynced changes of directories.
    #[must_use]
    pub fn unsynced_changes(&self) -> usize {
        let of = |node: &PowerCutInode| match node {
            PowerCutInode::File { writes, .. } => {
                writes.iter().map(|(_, bytes)| bytes.len().div_ceil(DISK_BLOCK_BYTES)).sum()
            }
            PowerCutInode::Dir { changes, .. } => changes.len(),
        };
        self.state().nodes.iter().map(of).sum()
    }

    /// Writes one possible post-cut state into the empty directory `image`. `has_happened` decides for each change that
    /// is not known to be durable, always in the same order.
    pub fn write_image(&self, image: &Path, mut has_happened: impl FnMut() -> bool) -> std::io::Result<()> {
        let state = self.state();
        write_image(&state.nodes, 0, image, &mut has_happened)
    }

    fn state(&self) -> MutexGuard<'_, PowerCutState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Counts one attempted change to the disk; returns an error once the simulated power has failed.
    fn count_change(&self) -> nix::Result<MutexGuard<'_, PowerCutState>> {
        let mut state = self.state();
        state.calls += 1;
        if state.calls > self.last { Err(Errno::EIO) } else { Ok(state) }
    }
}

fn empty_dir() -> PowerCutInode {
    PowerCutInode::Dir { durable: BTreeMap::new(), changes: Vec::new(), now: BTreeMap::new() }
}

fn write_image(
    nodes: &[PowerCutInode],
    id: PowerCutInodeId,
    at: &Path,
    has_happened: &mut dyn FnMut() -> bool,
) -> std::io::Result<()> {
    match &nodes[id] {
        PowerCutInode::File { durable, writes } => {
            let mut bytes = durable.clone();
            for (offset, chunk) in writes {
                for (index, block) in chunk.chunks(DISK_BLOCK_BYTES).enumerate() {
                    if has_happened() {
                        let from = *offset as usize + index * DISK_BLOCK_BYTES;
                        bytes.resize(bytes.len().max(from + block.len()), 0);
                        bytes[from..from + block.len()].copy_from_slice(block);
                    }
                }
            }
            std::fs::write(at, bytes)
        }
        PowerCutInode::Dir { durable, changes, .. } => {
            let mut names = durable.clone();
            for change in changes.iter().filter(|_| has_happened()) {
                match change {
                    DirEntryChange::Set(name, id) => drop(names.insert(name.clone(), *id)),
                    DirEntryChange::Unset(name) => drop(names.remove(name)),
                    DirEntryChange::Rename(from, to, id) => {
                        names.remove(from);
                        names.insert(to.clone(), *id);
                    }
                }
            }
            if !at.exists() {
                std::fs::create_dir(at)?;
            }
            names.iter().try_for_each(|(name, id)| write_image(nodes, *id, &at.join(name), has_happened))
        }
    }
}

impl PowerCutState {
    fn add(&mut self, inode: u64, node: PowerCutInode) -> PowerCutInodeId {
        self.nodes.push(node);
        let id = self.nodes.len() - 1;
        self.ids.insert(inode, id);
        id
    }

    fn inode_mut(&mut self, fd: BorrowedFd<'_>) -> nix::Result<&mut PowerCutInode> {
        let inode = nix::sys::stat::fstat(fd)?.st_ino;
        let id = self.ids.get(&inode).copied().ok_or(Errno::ENOENT)?;
        Ok(&mut self.nodes[id])
    }

    fn record_dir_change(&mut self, dir: BorrowedFd<'_>, change: DirEntryChange) -> nix::Result<()> {
        if let PowerCutInode::Dir { changes, now, .. } = self.inode_mut(dir)? {
            match &change {
                DirEntryChange::Set(name, id) => drop(now.insert(name.clone(), *id)),
                DirEntryChange::Unset(name) => drop(now.remove(name)),
                DirEntryChange::Rename(from, to, id) => {
                    now.remove(from);
                    now.insert(to.clone(), *id);
                }
            }
            changes.push(change);
        }
        Ok(())
    }

    fn record_rename(&mut self, dir: BorrowedFd<'_>, from: &OsStr, to: &OsStr) -> nix::Result<()> {
        let id = match self.inode_mut(dir)? {
            PowerCutInode::Dir { now, .. } => now.get(from).copied(),
            PowerCutInode::File { .. } => None,
        };
        let id = id.ok_or(Errno::ENOENT)?;
        self.record_dir_change(dir, DirEntryChange::Rename(from.to_owned(), to.to_owned(), id))
    }

    fn record_write(&mut self, file: BorrowedFd<'_>, offset: u64, bytes: Vec<u8>) -> nix::Result<()> {
        if let PowerCutInode::File { writes, .. } = self.inode_mut(file)? {
            // Split at the disk's block boundaries, so that each block is written whole or not at all.
            let first = (DISK_BLOCK_BYTES - offset as usize % DISK_BLOCK_BYTES).min(bytes.len());
            let (head, rest) = bytes.split_at(first);
            writes.push((offset, head.to_vec()));
            if !rest.is_empty() {
                writes.push((offset + first as u64, rest.to_vec()));
            }
        }
        Ok(())
    }
}

impl DiskIo for PowerCutDisk {
    fn create(&self, dir: BorrowedFd<'_>, name: &OsStr, mode: u32) -> nix::Result<OwnedFd> {
        let mut state = self.count_change()?;
        let fd = RealDisk.create(dir, name, mode)?;
        let inode = nix::sys::stat::fstat(&fd)?.st_ino;
        let id = state.add(inode, PowerCutInode::File { durable: Vec::new(), writes: Vec::new() });
        state.record_dir_change(dir, DirEntryChange::Set(name.to_owned(), id))?;
        Ok(fd)
    }
    fn open_lock(&self, dir: BorrowedFd<'_>, name: &OsStr, mode: u32) -> nix::Result<OwnedFd> {
        if RealDisk.stat_at(dir, name).is_ok() {
            return RealDisk.open_lock(dir, name, mode);
        }
        self.create(dir, name, mode)
    }
    fn make_dir(&self, dir: BorrowedFd<'_>, name: &OsStr, mode: u32) -> nix::Result<()> {
        let mut state = self.count_change()?;
        RealDisk.make_dir(dir, name, mode)?;
        let inode = RealDisk.stat_at(dir, name)?.st_ino;
        let id = state.add(inode, empty_dir());
        state.record_dir_change(dir, DirEntryChange::Set(name.to_owned(), id))
    }
    fn allocate(&self, file: BorrowedFd<'_>, offset: u64, len: u64) -> nix::Result<()> {
        let mut state = self.count_change()?;
        RealDisk.allocate(file, offset, len)?;
        // Only the length is in doubt: one byte at the end is enough to represent it.
        state.record_write(file, offset + len - 1, vec![0])
    }
    fn write(&self, file: BorrowedFd<'_>, bytes: &[u8], offset: u64) -> nix::Result<usize> {
        let mut state = self.count_change()?;
        let written = RealDisk.write(file, bytes, offset)?;
        state.record_write(file, offset, bytes[..written].to_vec())?;
        Ok(written)
    }
    fn sync_data(&self, file: BorrowedFd<'_>) -> nix::Result<()> {
        let mut state = self.count_change()?;
        if let PowerCutInode::File { durable, writes } = state.inode_mut(file)? {
            for (offset, bytes) in writes.drain(..) {
                let end = offset as usize + bytes.len();
                durable.resize(durable.len().max(end), 0);
                durable[offset as usize..end].copy_from_slice(&bytes);
            }
        }
        Ok(())
    }
    fn sync_dir(&self, dir: BorrowedFd<'_>) -> nix::Result<()> {
        let mut state = self.count_change()?;
        if let PowerCutInode::Dir { durable, changes, now } = state.inode_mut(dir)? {
            durable.clone_from(now);
            changes.clear();
        }
        Ok(())
    }
    fn rename(&self, dir: BorrowedFd<'_>, from: &OsStr, to: &OsStr) -> nix::Result<()> {
        let mut state = self.count_change()?;
        RealDisk.rename(dir, from, to)?;
        state.record_rename(dir, from, to)
    }
    fn rename_noreplace(&self, dir: BorrowedFd<'_>, from: &OsStr, to: &OsStr) -> nix::Result<()> {
        let mut state = self.count_change()?;
        RealDisk.rename_noreplace(dir, from, to)?;
        state.record_rename(dir, from, to)
    }
    fn remove(&self, dir: BorrowedFd<'_>, name: &OsStr) -> nix::Result<()> {
        let mut state = self.count_change()?;
        RealDisk.remove(dir, name)?;
        state.record_dir_change(dir, DirEntryChange::Unset(name.to_owned()))
    }
    fn remove_dir(&self, dir: BorrowedFd<'_>, name: &OsStr) -> nix::Result<()> {
        let mut state = self.count_change()?;
        RealDisk.remove_dir(dir, name)?;
        state.record_dir_change(dir, DirEntryChange::Unset(name.to_owned()))
    }
}
