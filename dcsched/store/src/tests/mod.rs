//! Tests of the whole store, in the files below, and what they share.

mod copies;
mod damage;
mod disks;
mod format_doc;
mod lifecycle;
mod model_disk;
mod power_cuts;
mod replicas;

use crate::read::{self, StateDirScan};
use crate::*;
use dc_sys::files::OpenDir;
use dc_test_support::tempdir_in_memory;
use std::os::unix::fs::{DirBuilderExt, FileExt};
use std::path::{Path, PathBuf};

pub(super) const KIND: u16 = FIRST_CALLER_RECORD_TYPE + 4;

/// Small enough that a few records rotate segments and use space up.
pub(super) fn small_options() -> StoreOptions {
    StoreOptions {
        segment_bytes: 1500,
        reserve_bytes: 2048,
        pending_bytes: 4096,
        chunk_bytes: 1024,
        retry_ns: 1_000_000,
        // Crashes are simulated by copying files.
        detects_copies: false,
    }
}

/// The payload of record `seq`: of varying length, and never the same twice.
pub(super) fn payload(seq: u64) -> Vec<u8> {
    let mut bytes = seq.to_le_bytes().to_vec();
    bytes.extend((0..seq % 61).map(|i| (seq * 31 + i * 7) as u8));
    bytes
}

/// The expected state after record `seq`.
pub(super) fn state_after(seq: u64) -> Vec<u8> {
    format!("all up to {seq}; ").repeat(20).into_bytes()
}

pub(super) fn open_small(path: &Path) -> (JournalStore, RecoveredState) {
    JournalStore::open_on(std::sync::Arc::new(dc_sys::files::RealDisk), path, small_options()).unwrap()
}

/// Appends `count` records in batches of `group`, and waits for each.
pub(super) fn append(store: &mut JournalStore, count: usize, group: usize) -> u64 {
    let mut last = store.progress().durable_seq;
    for n in 1..=count {
        last = store.append(KIND, &payload(last + 1), AppendPriority::Normal).unwrap();
        if n % group == 0 || n == count {
            store.wait_durable(last).unwrap();
        }
    }
    last
}

/// Writes a snapshot of all there is and waits for it.
pub(super) fn snapshot_now(store: &mut JournalStore) -> Result<CompletedSnapshot, StoreError> {
    let seq = store.progress().durable_seq;
    store.snapshot(state_after(seq), seq).unwrap();
    loop {
        let mut fds = [nix::poll::PollFd::new(store.ready_fd(), nix::poll::PollFlags::POLLIN)];
        assert!(nix::poll::poll(&mut fds, 60_000u16).unwrap() > 0, "a snapshot ends");
        if let Some(done) = store.progress().snapshot {
            return done;
        }
    }
}

pub(super) fn scan_dir(path: &Path) -> StateDirScan {
    let dir = OpenDir::open(path).unwrap();
    let cluster = read_cluster_id(&dir).unwrap();
    read::scan_state_dir(&dir, cluster)
}

/// Checks that a scan has the expected state and an unbroken sequence of records after it. Returns the last sequence
/// number.
pub(super) fn assert_scan_consistent(found: &StateDirScan, what: &str) -> u64 {
    let position = found.snapshot.as_ref().unwrap();
    if position.position.seq > 0 {
        assert_eq!(position.state, state_after(position.position.seq), "{what}: other state");
    } else {
        assert!(position.state.is_empty(), "{what}");
    }
    let mut last = position.position.seq;
    for record in found.records.iter() {
        assert_eq!(record.seq, last + 1, "{what}: a gap");
        last = record.seq;
        if record.kind != EPOCH_RECORD_TYPE {
            assert_eq!(record.kind, KIND, "{what}");
            assert_eq!(record.payload, payload(record.seq), "{what}: other data");
        }
    }
    last
}

/// Overwrites a file in place: some file systems sync truncated files when they are closed.
pub(super) fn overwrite_file(path: &Path, bytes: &[u8]) {
    let file = std::fs::OpenOptions::new().write(true).create(true).truncate(false).open(path).unwrap();
    file.write_all_at(bytes, 0).unwrap();
    file.set_len(bytes.len() as u64).unwrap();
}

/// The files of a directory but the lock, with their bytes.
pub(super) fn dir_contents(path: &Path) -> Vec<(String, Vec<u8>)> {
    let entries = std::fs::read_dir(path).unwrap().map(|e| e.unwrap());
    let mut dir_contents: Vec<_> = entries
        .map(|e| (e.file_name().into_string().unwrap(), std::fs::read(e.path()).unwrap()))
        .filter(|(name, _)| name != "lock")
        .collect();
    dir_contents.sort();
    dir_contents
}

/// A new directory with these files.
pub(super) fn dir_with_files(tmp: &Path, dir_contents: &[(String, Vec<u8>)]) -> PathBuf {
    let path = tmp.join("d");
    let _ = std::fs::remove_dir_all(&path);
    std::fs::DirBuilder::new().mode(0o700).create(&path).unwrap();
    for (name, bytes) in dir_contents {
        std::fs::write(path.join(name), bytes).unwrap();
    }
    path
}
