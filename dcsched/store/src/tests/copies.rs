//! Copies of a state directory: which are refused, how they are restored, and backups under load.

use super::{
    KIND, append, assert_scan_consistent, dir_contents, dir_with_files, open_small, overwrite_file, payload,
    scan_dir, small_options, snapshot_now, tempdir_in_memory,
};
use crate::{
    JournalStore, OfflineStore, StoreError, check_state_dir, copy_state_dir, init, repair_state_dir,
};
use dc_sys::files::{OpenDir, RealDisk};
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;

fn open(path: &Path) -> Result<JournalStore, StoreError> {
    JournalStore::open_on(
        Arc::new(RealDisk),
        path,
        crate::StoreOptions { detects_copies: true, ..small_options() },
    )
    .map(|(store, _)| store)
}

/// A store with four records.
fn open_store_with_records(tmp: &Path) -> (PathBuf, JournalStore) {
    let path = tmp.join("state");
    init(&path).unwrap();
    let mut store = open(&path).unwrap();
    append(&mut store, 3, 1);
    (path, store)
}

#[track_caller]
fn assert_refused(path: &Path) {
    let before = dir_contents(path);
    assert_eq!(open(path).err(), Some(StoreError::Copied { dir: path.to_owned() }));
    assert!(check_state_dir(path).unwrap().is_copy && dir_contents(path) == before);
}

#[test]
fn copy_of_open_store_is_refused_until_restored() {
    let tmp = tempdir_in_memory();
    let (path, _store) = open_store_with_records(tmp.path());
    assert!(matches!(OfflineStore::open(&path), Err(StoreError::Locked { .. })));
    let copied = dir_with_files(tmp.path(), &dir_contents(&path));
    assert_refused(&copied);
    assert_eq!(OfflineStore::open(&copied).unwrap().restore(500, &[(KIND, payload(6))]), Ok(500));
    assert_eq!(OfflineStore::open(&copied).unwrap().restore(400, &[]), Ok(501));
    assert_eq!(open(&copied).unwrap().epoch(), 502);
    assert_eq!(assert_scan_consistent(&scan_dir(&copied), "restored"), 8);
}

#[test]
fn segment_replaced_after_crash_is_detected() {
    let tmp = tempdir_in_memory();
    let (path, mut store) = open_store_with_records(tmp.path());
    let (segment, saved) = (path.join("journal.000001"), tmp.path().join("saved"));
    fs::copy(&segment, &saved).unwrap();
    append(&mut store, 1, 1);
    drop(store);
    fs::rename(saved, segment).unwrap();
    assert_refused(&path);
}

#[test]
fn crash_reboot_rename_and_clean_move_are_not_copies() {
    let tmp = tempdir_in_memory();
    let (path, store) = open_store_with_records(tmp.path());
    drop(store);
    overwrite_file(&path.join("lock"), b"1 another-boot\n");
    let renamed = tmp.path().join("renamed");
    fs::rename(path, &renamed).unwrap();
    open(&renamed).unwrap().close().unwrap();
    assert_eq!(open(&dir_with_files(tmp.path(), &dir_contents(&renamed))).unwrap().epoch(), 3);
}

#[test]
fn repair_preserves_copy_detection() {
    let tmp = tempdir_in_memory();
    let (path, store) = open_store_with_records(tmp.path());
    drop(store);
    let segment = path.join("journal.000001");
    overwrite_file(&segment, &[fs::read(&segment).unwrap(), b"torn".to_vec()].concat());
    let copied = dir_with_files(tmp.path(), &dir_contents(&path));
    assert_eq!([&path, &copied].map(|it| repair_state_dir(it).unwrap().len()), [1, 1]);
    assert_eq!(open(&path).unwrap().epoch(), 2);
    assert_refused(&copied);
}

#[test]
fn backup_under_load_has_all_durable_records() {
    let tmp = tempdir_in_memory();
    let (path, store) = open_store_with_records(tmp.path());
    store.close().unwrap();
    let (mut store, _) = open_small(&path);
    for _ in 0..100 {
        let (durable, to) = (store.progress().durable_seq, dir_with_files(tmp.path(), &[]));
        std::thread::scope(|scope| {
            let writer = scope.spawn(|| {
                for _ in 0..3 {
                    append(&mut store, 20, 20);
                    snapshot_now(&mut store).unwrap();
                }
            });
            while !writer.is_finished() {
                copy_state_dir(&path, &OpenDir::open(&dir_with_files(tmp.path(), &[])).unwrap()).unwrap();
                let found = scan_dir(&to);
                assert_eq!(found.error, None);
                assert!(assert_scan_consistent(&found, "backup") >= durable);
                assert_refused(&to);
            }
        });
    }
}
