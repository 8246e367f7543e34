//! Tests of a job's directory: creation with every call failing in turn, resume, and removal.

use super::*;
use crate::journal::JournalTail;
use dc_model::Record;
use dc_sys::fakes::{DiskFault, FailingDisk};
use std::os::unix::fs::PermissionsExt;

fn job() -> JobRecord {
    dc_test_support::sample::record(JobUuid([3; 16]), 1)
}

fn names(dir: &Path) -> Vec<String> {
    let mut names: Vec<_> =
        std::fs::read_dir(dir).unwrap().map(|e| e.unwrap().file_name().into_string().unwrap()).collect();
    names.sort();
    names
}

#[test]
fn create_makes_only_the_documented_system_calls() {
    let tmp = tempfile::tempdir().unwrap();
    let path = tmp.path().join("s");
    let disk = Arc::new(FailingDisk::never_failing());
    let (spool, _writer) = Spool::create_on(disk.clone(), &path, &job()).unwrap();
    assert_eq!(names(&path), ["ckpt", "job", "journal.000001", "lock", "result"]);
    let ops: Vec<_> = disk.calls().into_iter().map(|call| format!("{:?}", call.op)).collect();
    let documented: Vec<_> =
        crate::format_doc::documented_table("making").into_iter().map(|row| row[0].clone()).collect();
    assert_eq!(ops, documented);
    for name in names(&path) {
        let mode = std::fs::metadata(path.join(&name)).unwrap().permissions().mode() & 0o777;
        assert_eq!(mode, if name == "ckpt" || name == "result" { 0o700 } else { 0o600 }, "{name}");
    }
    assert_eq!(std::fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o700);
    assert_eq!(spool.path(), std::fs::canonicalize(&path).unwrap());
    let error = Spool::create(&path, &job()).unwrap_err();
    assert_eq!(error, SpoolError::NotEmpty(path.clone()));
    let error = Spool::resume(&path).unwrap_err();
    assert!(matches!(error, SpoolError::Lock(JobLockError::Held { .. })), "{error}");
}

#[test]
fn failed_create_leaves_nothing_behind() {
    let mut met = 0;
    for fault in [DiskFault::Error(Errno::ENOSPC), DiskFault::DoneButError(Errno::EIO)] {
        for persistent in [false, true] {
            for adopted in [false, true] {
                for n in 0.. {
                    let tmp = tempfile::tempdir().unwrap();
                    let path = tmp.path().join("s");
                    if adopted {
                        std::fs::create_dir(&path).unwrap();
                    }
                    let disk = Arc::new(FailingDisk::new(n, fault, persistent));
                    let result = Spool::create_on(disk.clone(), &path, &job());
                    if disk.calls().len() <= n {
                        result.unwrap();
                        break;
                    }
                    met += 1;
                    // A directory whose creation falsely reported an error counts as an existing one.
                    let unknown =
                        fault == DiskFault::DoneButError(Errno::EIO) && disk.calls()[n].op == FileOp::MakeDir;
                    if adopted && unknown && n == 0 && !persistent {
                        // The name is taken: the call reports that in any case, whatever the fault.
                        result.unwrap();
                        continue;
                    }
                    let error = result.unwrap_err().to_string();
                    assert!(error.contains("cannot "), "{error}");
                    if adopted || unknown {
                        assert!(!path.exists() || names(&path).is_empty(), "{n}: {:?}", names(&path));
                    } else {
                        assert!(!path.exists(), "{n}: {error}");
                    }
                }
            }
        }
    }
    println!("trust: changes of a disk made to fail, a new job: {met} calls");
}

#[test]
fn create_reuses_an_own_empty_directory_with_mode_0700() {
    let tmp = tempfile::tempdir().unwrap();
    std::fs::set_permissions(tmp.path(), PermissionsExt::from_mode(0o755)).unwrap();
    let (spool, _writer) = Spool::create(tmp.path(), &job()).unwrap();
    assert_eq!(std::fs::metadata(tmp.path()).unwrap().permissions().mode() & 0o777, 0o700);
    drop(spool);
    let tmp = tempfile::tempdir().unwrap();
    std::fs::write(tmp.path().join("x"), "").unwrap();
    let error = Spool::create(tmp.path(), &job()).unwrap_err();
    assert_eq!(error, SpoolError::NotEmpty(tmp.path().to_owned()));
    let error = Spool::create(&tmp.path().join("x"), &job()).unwrap_err();
    assert_eq!(error, SpoolError::NotADirectory { path: tmp.path().join("x"), what: "a file" });
    assert_eq!(names(tmp.path()), ["x"]);
    let deep = tmp.path().join("a/b/c");
    assert!(matches!(Spool::create(&deep, &job()), Err(SpoolError::File(error)) if error.is_not_found()));
    Spool::make_parents(&deep).unwrap();
    Spool::create(&deep, &job()).unwrap();
}

#[test]
fn resume_continues_from_acknowledged_records() {
    let tmp = tempfile::tempdir().unwrap();
    let path = tmp.path().join("s");
    let (spool, mut writer) = Spool::create(&path, &job()).unwrap();
    writer.append(&[(1, Record::Epoch { epoch: 1 })]).unwrap();
    writer.sync().unwrap();
    drop((spool, writer));
    std::fs::write(path.join(".tmp-0"), "").unwrap();
    std::fs::write(path.join("result/.tmp-1"), "").unwrap();
    std::fs::remove_dir(path.join("ckpt")).unwrap();
    for epoch in 2..5 {
        let ResumedSpool { spool, job: found, replay } = Spool::resume(&path).unwrap();
        assert_eq!(found, job());
        assert_eq!(
            (replay.epoch, replay.tail, replay.records.len()),
            (epoch - 1, JournalTail::Clean, epoch as usize - 1)
        );
        let mut writer = spool.start_next_epoch(&replay).unwrap();
        writer.append(&[(writer.next_seq(), Record::Epoch { epoch: u64::from(epoch) })]).unwrap();
        writer.sync().unwrap();
        assert!(!path.join(".tmp-0").exists() && !path.join("result/.tmp-1").exists());
    }
    assert!(path.join("ckpt").exists());
}

#[test]
fn resume_alone_changes_no_files() {
    let tmp = tempfile::tempdir().unwrap();
    let path = tmp.path().join("s");
    drop(Spool::create(&path, &job()).unwrap());
    let before = names(&path);
    drop(Spool::resume(&path).unwrap());
    assert_eq!(names(&path), before);
    assert_eq!(
        Spool::resume(&tmp.path().join("none")).unwrap_err(),
        SpoolError::NotFound(tmp.path().join("none"))
    );
    let error = Spool::resume(tmp.path()).unwrap_err();
    assert_eq!(error, SpoolError::Job(JobRecordError::NoJob { dir: tmp.path().to_owned() }));
    assert_eq!(names(tmp.path()), ["s"], "no lock is left where no job is");
    std::fs::remove_file(path.join("journal.000001")).unwrap();
    let error = Spool::resume(&path).unwrap_err().to_string();
    assert!(error.contains("journal.000001 is missing"), "{error}");
}

#[test]
fn remove_leaves_foreign_files() {
    let tmp = tempfile::tempdir().unwrap();
    let path = tmp.path().join("s");
    let (spool, _writer) = Spool::create(&path, &job()).unwrap();
    let base = spool.path().to_owned();
    for dir in ["ckpt/00000000", "ckpt/other", "mine"] {
        std::fs::create_dir(path.join(dir)).unwrap();
    }
    std::os::unix::fs::symlink("/etc", path.join("ckpt/00000001")).unwrap();
    for file in [
        "ckpt/00000000/a000001-s00000000000000000120.ckpt",
        "ckpt/00000000/.tmp-1",
        "ckpt/00000000/notes",
        "result/00000000-a000001.result",
        "result/00000000-a1.result",
        "journal.000002",
        "journal.bak",
        ".tmp-2",
    ] {
        std::fs::write(path.join(file), "").unwrap();
    }
    let left = [
        "ckpt/00000000/notes",
        "ckpt/00000001",
        "ckpt/other",
        "journal.bak",
        "mine",
        "result/00000000-a1.result",
    ];
    let removed = spool.remove().unwrap();
    assert_eq!(removed.foreign_files, left.map(|name| base.join(name)));
    assert!(left.iter().all(|name| path.join(name).symlink_metadata().is_ok()));
    assert_eq!(names(&path), ["ckpt", "journal.bak", "mine", "result"]);

    let path = tmp.path().join("t");
    let (spool, _writer) = Spool::create(&path, &job()).unwrap();
    assert_eq!(spool.remove().unwrap(), SpoolRemoval::default());
    assert!(!path.exists());
}

#[test]
fn kill_during_create_leaves_a_whole_job_or_none() {
    let calls = crate::format_doc::documented_table("making").len();
    let renamed =
        crate::format_doc::documented_table("making").iter().position(|row| row[0] == "RenameNew").unwrap();
    for n in 0..=calls {
        let tmp = tempfile::tempdir().unwrap();
        let path = tmp.path().join("s");
        let made = Spool::create_on(Arc::new(FailingDisk::killed_at(n)), &path, &job());
        assert_eq!(made.is_ok(), n == calls, "call {n}");
        drop(made);
        match Spool::resume(&path) {
            Ok(ResumedSpool { job: found, replay, spool }) => {
                assert!(n > renamed, "call {n}");
                assert_eq!((found, replay.records.len()), (job(), 0));
                spool.start_next_epoch(&replay).unwrap();
            }
            Err(SpoolError::NotFound(_)) => assert_eq!(n, 0),
            Err(SpoolError::Job(JobRecordError::NoJob { .. })) => {
                assert!((1..=renamed).contains(&n), "call {n}")
            }
            Err(error) => panic!("call {n}: {error}"),
        }
    }
}

#[test]
fn kill_during_resume_loses_nothing() {
    for n in 0.. {
        assert!(n < 50, "the calls end");
        let tmp = tempfile::tempdir().unwrap();
        let path = tmp.path().join("s");
        let (spool, mut writer) = Spool::create(&path, &job()).unwrap();
        writer.append(&[(1, Record::Epoch { epoch: 1 })]).unwrap();
        writer.sync().unwrap();
        drop((spool, writer));
        std::fs::write(path.join(".tmp-0"), "").unwrap();
        std::fs::remove_dir(path.join("ckpt")).unwrap();
        let disk = Arc::new(FailingDisk::killed_at(n));
        let ResumedSpool { spool, replay, .. } = Spool::resume_on(disk.clone(), &path).unwrap();
        assert!(disk.calls().is_empty(), "looking changes nothing");
        let acknowledged = spool.start_next_epoch(&replay).map_err(drop).and_then(|mut writer| {
            writer.append(&[(2, Record::Epoch { epoch: 2 })]).map_err(drop)?;
            writer.sync().map_err(drop)
        });
        drop(spool);
        let again = Spool::resume(&path).unwrap();
        let found = again.replay.records.len();
        assert!(found == 2 || (found == 1 && acknowledged.is_err()), "call {n}: {found}");
        again.spool.start_next_epoch(&again.replay).unwrap();
        if disk.calls().len() <= n {
            assert_eq!(acknowledged, Ok(2));
            break;
        }
    }
}

#[test]
fn kill_during_remove_leaves_the_path_reusable() {
    for n in 0.. {
        assert!(n < 50, "the calls end");
        let tmp = tempfile::tempdir().unwrap();
        let path = tmp.path().join("s");
        drop(Spool::create(&path, &job()).unwrap());
        std::fs::create_dir(path.join("ckpt/00000000")).unwrap();
        std::fs::write(path.join("result/00000000-a000001.result"), "x").unwrap();
        let disk = Arc::new(FailingDisk::killed_at(n));
        let is_removed = Spool::resume_on(disk, &path).unwrap().spool.remove().is_ok();
        if path.join("job").exists() {
            assert_eq!(n, 0, "the job record goes first");
            continue;
        }
        drop(Spool::create(&path, &job()).unwrap_or_else(|error| panic!("call {n}: {error}")));
        if is_removed {
            break;
        }
    }
}

#[test]
fn crash_leftovers_do_not_block_a_new_job() {
    let tmp = tempfile::tempdir().unwrap();
    let (spool, _writer) = Spool::create(tmp.path(), &job()).unwrap();
    std::fs::remove_file(tmp.path().join("job")).unwrap();
    let taken = SpoolError::NotEmpty(tmp.path().to_owned());
    assert_eq!(Spool::create(tmp.path(), &job()).unwrap_err(), taken, "somebody is at it");
    drop(spool);
    std::fs::write(tmp.path().join("mine"), "").unwrap();
    let before = names(tmp.path());
    assert_eq!(Spool::create(tmp.path(), &job()).unwrap_err(), taken, "not all of it is dc's");
    assert_eq!(names(tmp.path()), before);
    std::fs::remove_file(tmp.path().join("mine")).unwrap();
    let (spool, _writer) = Spool::create(tmp.path(), &job()).unwrap();
    drop(spool);
    assert_eq!(Spool::create(tmp.path(), &job()).unwrap_err(), taken, "there is a job");
    assert!(tmp.path().join("job").exists());
}
