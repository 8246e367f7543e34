//! Tests that concatenation keeps the order, and is all or nothing.

use super::*;
use crate::test_spool::{TestSpool, fail_every_read};
use crate::{Dtype, Layout};
use dc_sys::fakes::{DiskFault, FailingDisk};
use nix::errno::Errno;
use std::fs;
use std::sync::Arc;

const BYTES: (Dtype, Layout, u32) = (Dtype::U1, Layout::Bytes, 1);

fn three_results() -> (TestSpool, Vec<MergePart>) {
    let spool = TestSpool::new();
    let texts = [&b"one\n"[..], b"", b"three, which is longer\n"];
    let parts = texts.iter().zip(0..).map(|(text, i)| spool.add_result(i, None, BYTES, text)).collect();
    (spool, parts)
}

#[test]
fn concat_keeps_order_of_parts() {
    let (spool, mut parts) = three_results();
    assert_eq!(concat(&spool.merged_file_path(), parts.clone(), &spool.results).unwrap(), 27);
    assert_eq!(fs::read(spool.merged_file_path()).unwrap(), b"one\nthree, which is longer\n");
    assert_eq!(spool.output_file_names(), ["merged"]);
    parts.reverse();
    assert_eq!(concat(&spool.merged_file_path(), parts, &spool.results).unwrap(), 27);
    assert_eq!(fs::read(spool.merged_file_path()).unwrap(), b"three, which is longer\none\n");
    assert_eq!(
        concat(&spool.merged_file_path(), [], &spool.results).unwrap(),
        0,
        "no parts make an empty file"
    );
    assert_eq!(fs::read(spool.merged_file_path()).unwrap(), b"");
}

#[test]
fn concat_error_names_subtask_and_keeps_target() {
    let case = |change: fn(&TestSpool, &mut MergePart), words: &str| {
        let (spool, mut parts) = three_results();
        fs::write(spool.merged_file_path(), "old").unwrap();
        change(&spool, &mut parts[2]);
        let error = concat(&spool.merged_file_path(), parts, &spool.results).unwrap_err().to_string();
        assert!(error.contains("subtask 2") && error.contains(words), "{error:?} for {words:?}");
        assert!(!error.contains(char::is_control), "{error:?}");
        assert_eq!(fs::read(spool.merged_file_path()).unwrap(), b"old");
        assert_eq!(spool.output_file_names(), ["merged"]);
    };
    case(|_, part| part.committed = None, "left no result");
    case(|spool, _| fs::remove_file(spool.result_path(2)).unwrap(), "left no result");
    case(|spool, _| spool.damage_result(2), "cannot be used");
    case(|spool, _| fs::write(spool.result_path(2), "short").unwrap(), "cannot be used");
    case(|spool, _| assert!(fs::copy(spool.result_path(0), spool.result_path(2)).is_ok()), "cannot be used");
    case(|spool, _| drop(spool.add_result(2, None, BYTES, b"another")), "not the one that was committed");
    case(
        |spool, part| {
            part.name = Some("a\u{1b}[2Jb".into());
            spool.damage_result(2);
        },
        "(a\\u{1b}[2Jb)",
    );
}

#[test]
fn disk_failure_at_any_call_keeps_old_file() {
    let calls = {
        let (spool, parts) = three_results();
        fs::write(spool.merged_file_path(), "old").unwrap();
        let disk = Arc::new(FailingDisk::never_failing());
        let file = AtomicFile::for_target_on(disk.clone(), &spool.merged_file_path()).unwrap();
        concat_into(file, parts, &spool.results).unwrap();
        disk.calls().len()
    };
    assert!(calls > 4, "create, writes, sync, close, rename, sync: {calls}");
    // The last call is the directory's sync: by then the new file has the name.
    let faults = [(Errno::ENOSPC, "No space left"), (Errno::EIO, "I/O error")];
    let each = (0..calls - 1).flat_map(|first| faults.map(|fault| (first, fault)));
    for ((first, (errno, words)), persistent) in each.flat_map(|at| [(at, false), (at, true)]) {
        let (spool, parts) = three_results();
        fs::write(spool.merged_file_path(), "old").unwrap();
        let disk = Arc::new(FailingDisk::new(first, DiskFault::Error(errno), persistent));
        let merged = AtomicFile::for_target_on(disk, &spool.merged_file_path())
            .map_err(MergeError::from)
            .and_then(|file| concat_into(file, parts, &spool.results));
        let error = merged.unwrap_err().to_string();
        assert!(error.contains(words), "call {first}: {error}");
        assert_eq!(fs::read(spool.merged_file_path()).unwrap(), b"old", "call {first}");
        assert_eq!(spool.output_file_names(), ["merged"], "call {first}");
    }
    println!("trust: changes of a disk made to fail, a merge: {} calls", (calls - 1) * faults.len() * 2);
}

#[test]
fn concat_is_all_or_nothing_under_read_faults() {
    fail_every_read("a merge", three_results, |file, parts, results| {
        concat_into(file, parts.iter().cloned(), results).map(drop)
    });
}
