//! Copies of a state directory: which are refused, how they are restored, and backups under load.

use super::{
    KIND, append, check_found, dir_in_memory, directory, files, open_small, payload, put, read_dir, small,
    snapshot_now,
};
use crate::{Stopped, Store, StoreError, check, copy, init, repair};
use dc_sys::files::{Dir, Linux};
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;

fn open(path: &Path) -> Result<Store, StoreError> {
    Store::open_on(Arc::new(Linux), path, crate::Options { marks: true, ..small() }).map(|(store, _)| store)
}

/// A store with four records.
fn running(tmp: &Path) -> (PathBuf, Store) {
    let path = tmp.join("state");
    init(&path).unwrap();
    let mut store = open(&path).unwrap();
    append(&mut store, 3, 1);
    (path, store)
}

#[track_caller]
fn assert_refused(path: &Path) {
    let before = files(path);
    assert_eq!(open(path).err(), Some(StoreError::Copied { dir: path.to_owned() }));
    assert!(check(path).unwrap().is_copy && files(path) == before);
}

#[test]
fn a_copy_of_an_open_store_is_refused_until_it_is_restored() {
    let tmp = dir_in_memory();
    let (path, _store) = running(tmp.path());
    assert!(matches!(Stopped::open(&path), Err(StoreError::Held { .. })));
    let copied = directory(tmp.path(), &files(&path));
    assert_refused(&copied);
    assert_eq!(Stopped::open(&copied).unwrap().restore(500, &[(KIND, payload(6))]), Ok(500));
    assert_eq!(Stopped::open(&copied).unwrap().restore(400, &[]), Ok(501));
    assert_eq!(open(&copied).unwrap().epoch(), 502);
    assert_eq!(check_found(&read_dir(&copied), "restored"), 8);
}

#[test]
fn a_segment_that_was_put_back_after_a_crash_is_noticed() {
    let tmp = dir_in_memory();
    let (path, mut store) = running(tmp.path());
    let (segment, saved) = (path.join("journal.000001"), tmp.path().join("saved"));
    fs::copy(&segment, &saved).unwrap();
    append(&mut store, 1, 1);
    drop(store);
    fs::rename(saved, segment).unwrap();
    assert_refused(&path);
}

#[test]
fn a_crash_a_reboot_a_rename_and_a_move_after_a_clean_stop_are_no_copies() {
    let tmp = dir_in_memory();
    let (path, store) = running(tmp.path());
    drop(store);
    put(&path.join("lock"), b"1 another-boot\n");
    let renamed = tmp.path().join("renamed");
    fs::rename(path, &renamed).unwrap();
    open(&renamed).unwrap().close().unwrap();
    assert_eq!(open(&directory(tmp.path(), &files(&renamed))).unwrap().epoch(), 3);
}

#[test]
fn a_repair_neither_makes_nor_hides_a_copy() {
    let tmp = dir_in_memory();
    let (path, store) = running(tmp.path());
    drop(store);
    let segment = path.join("journal.000001");
    put(&segment, &[fs::read(&segment).unwrap(), b"torn".to_vec()].concat());
    let copied = directory(tmp.path(), &files(&path));
    assert_eq!([&path, &copied].map(|it| repair(it).unwrap().len()), [1, 1]);
    assert_eq!(open(&path).unwrap().epoch(), 2);
    assert_refused(&copied);
}

#[test]
fn a_backup_has_all_that_was_durable_while_files_come_and_go() {
    let tmp = dir_in_memory();
    let (path, store) = running(tmp.path());
    store.close().unwrap();
    let (mut store, _) = open_small(&path);
    for _ in 0..100 {
        let (durable, to) = (store.progress().durable_seq, directory(tmp.path(), &[]));
        std::thread::scope(|scope| {
            let writer = scope.spawn(|| {
                for _ in 0..3 {
                    append(&mut store, 20, 20);
                    snapshot_now(&mut store).unwrap();
                }
            });
            while !writer.is_finished() {
                copy(&path, &Dir::open(&directory(tmp.path(), &[])).unwrap()).unwrap();
                let found = read_dir(&to);
                assert_eq!(found.error, None);
                assert!(check_found(&found, "backup") >= durable);
                assert_refused(&to);
            }
        });
    }
}
