//! Tests of the file operations with every call failing in turn: either the new content is durable, or the old is
//! intact and nothing else is left.

use super::*;
use crate::fakes::{DiskFault, FailingDisk};
use nix::errno::Errno;
use std::io::Write as _;
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::Path;
use std::sync::Arc;

fn names(dir: &Path) -> Vec<String> {
    let mut names: Vec<_> =
        std::fs::read_dir(dir).unwrap().map(|e| e.unwrap().file_name().into_string().unwrap()).collect();
    names.sort();
    names
}

/// Runs `act` with a fault at call 0, 1, 2 … until a run hits none, and passes each run's outcome to `check`.
fn with_every_fault<T>(
    set_up: impl Fn(&Path),
    act: impl Fn(&OpenDir) -> Result<T, FileError>,
    check: impl Fn(&Path, Option<(&FailingDisk, usize)>, Result<T, FileError>, DiskFault),
) {
    let faults = [
        DiskFault::Error(Errno::EIO),
        DiskFault::Error(Errno::ENOSPC),
        DiskFault::DoneButError(Errno::EIO),
        DiskFault::ShortIo,
    ];
    let mut met = 0;
    for fault in faults {
        for persistent in [false, true] {
            for n in 0.. {
                assert!(n < 100, "the calls end");
                let tmp = tempfile::tempdir().unwrap();
                set_up(tmp.path());
                let disk = Arc::new(FailingDisk::new(n, fault, persistent));
                let dir = OpenDir::open_on(disk.clone(), tmp.path()).unwrap();
                let result = act(&dir);
                drop(dir);
                if disk.calls().len() <= n {
                    check(tmp.path(), None, result, fault);
                    break;
                }
                met += 1;
                check(tmp.path(), Some((&disk, n)), result, fault);
            }
        }
    }
    assert!(met >= 4 * 2 * 4, "only {met} faults were met");
    println!("trust: changes of a disk made to fail, a file: {met} calls");
}

fn old(dir: &Path) {
    std::fs::write(dir.join("name"), "old").unwrap();
}

fn replace(dir: &OpenDir) -> Result<(), FileError> {
    dir.replace("name", |w| {
        w.write_all(b"new ")?;
        w.flush()?;
        w.write_all(b"content")
    })
}

#[test]
fn replace_is_atomic() {
    with_every_fault(old, replace, |dir, met, result, fault| {
        assert_eq!(names(dir), ["name"], "no temporary name is left, {met:?}");
        let content = std::fs::read_to_string(dir.join("name")).unwrap();
        match (&result, met) {
            (Ok(()), None) => assert_eq!(content, "new content"),
            (Ok(()), Some(_)) => {
                assert_eq!(fault, DiskFault::ShortIo, "an unreported error");
                assert_eq!(content, "new content");
            }
            (Err(error), Some((disk, n))) => {
                assert_eq!(error.op, disk.calls()[n].op, "{error}");
                // After the rename the new content is there, though perhaps not durable.
                let done = matches!(fault, DiskFault::DoneButError(_)) && error.op == FileOp::Rename;
                assert_eq!(
                    content,
                    if done || error.op == FileOp::SyncDir { "new content" } else { "old" },
                    "{error}"
                );
            }
            (Err(error), None) => panic!("an error without a fault: {error}"),
        }
    });
}

#[test]
fn replace_writes_syncs_closes_renames_in_order() {
    let tmp = tempfile::tempdir().unwrap();
    let disk = Arc::new(FailingDisk::never_failing());
    replace(&OpenDir::open_on(disk.clone(), tmp.path()).unwrap()).unwrap();
    let ops: Vec<_> = disk.calls().into_iter().map(|call| call.op).collect();
    assert_eq!(
        ops,
        [
            FileOp::Create,
            FileOp::Write,
            FileOp::Write,
            FileOp::SyncData,
            FileOp::Close,
            FileOp::Rename,
            FileOp::SyncDir
        ]
    );
}

#[test]
fn nothing_is_synced_twice_after_a_failed_sync() {
    for op in [FileOp::SyncData, FileOp::SyncDir] {
        let tmp = tempfile::tempdir().unwrap();
        let probe = Arc::new(FailingDisk::never_failing());
        replace(&OpenDir::open_on(probe.clone(), tmp.path()).unwrap()).unwrap();
        let n = probe.calls().iter().position(|call| call.op == op).unwrap();
        let disk = Arc::new(FailingDisk::new(n, DiskFault::Error(Errno::EIO), false));
        replace(&OpenDir::open_on(disk.clone(), tmp.path()).unwrap()).unwrap_err();
        assert_eq!(disk.calls().last().unwrap().op, op, "the failed call is the last that changes anything");
    }
}

#[test]
fn commit_noreplace_never_overwrites() {
    let act = |dir: &OpenDir| {
        let mut file = dir.new_file(0o600)?;
        file.append(b"new content")?;
        file.commit_noreplace("name")
    };
    with_every_fault(old, act, |dir, met, result, _| {
        let error = result.unwrap_err();
        assert!(met.is_some() || error.is_already_exists(), "{error}");
        assert_eq!(names(dir), ["name"]);
        assert_eq!(std::fs::read_to_string(dir.join("name")).unwrap(), "old");
    });
    with_every_fault(
        |_| {},
        act,
        |dir, met, result, fault| match result {
            Ok(()) => {
                assert!(met.is_none() || fault == DiskFault::ShortIo);
                assert_eq!(std::fs::read_to_string(dir.join("name")).unwrap(), "new content");
            }
            Err(error) => {
                let renamed = error.op == FileOp::SyncDir
                    || (error.op == FileOp::RenameNew && fault != DiskFault::Error(Errno::EIO));
                assert!(names(dir).is_empty() || renamed, "{error}: {:?}", names(dir));
            }
        },
    );
}

#[test]
fn creating_a_directory_syncs_its_parent() {
    let tmp = tempfile::tempdir().unwrap();
    let disk = Arc::new(FailingDisk::never_failing());
    let dir = OpenDir::create_new_on(disk.clone(), &tmp.path().join("sub"), 0o700).unwrap();
    let ops: Vec<_> = disk.calls().into_iter().map(|call| call.op).collect();
    assert_eq!(ops, [FileOp::MakeDir, FileOp::SyncDir]);
    assert!(OpenDir::create_new(dir.path(), 0o700).unwrap_err().is_already_exists());
    dir.open_or_create_subdir("a", 0o700).unwrap();
    let before = disk.calls().len();
    dir.open_or_create_subdir("a", 0o700).unwrap();
    assert_eq!(disk.calls().len(), before, "what is there costs nothing");
}

#[test]
fn dropped_file_is_removed_and_header_can_be_written_last() {
    let tmp = tempfile::tempdir().unwrap();
    let dir = OpenDir::open(tmp.path()).unwrap();
    let mut file = dir.new_file(0o600).unwrap();
    file.append(b"....body").unwrap();
    assert!(names(tmp.path())[0].starts_with(TMP_PREFIX));
    drop(file);
    assert!(names(tmp.path()).is_empty());

    let mut file = dir.new_file(0o600).unwrap();
    file.allocate(8).unwrap();
    file.append(b"....body").unwrap();
    file.write_all_at(b"head", 0).unwrap();
    assert_eq!(file.len_bytes(), 8);
    file.commit("whole").unwrap();
    assert_eq!(dir.read("whole", 8).unwrap(), b"headbody");
    assert_eq!(std::fs::metadata(tmp.path().join("whole")).unwrap().permissions().mode() & 0o777, 0o600);
    assert_eq!(dir.read("whole", 7).unwrap_err().reason, FileErrorCause::TooLarge { bytes: 8, bytes_max: 7 });
}

#[test]
fn replacing_a_user_file_keeps_its_mode_and_symlink() {
    let tmp = tempfile::tempdir().unwrap();
    let (real, link) = (tmp.path().join("real"), tmp.path().join("link"));
    std::fs::write(&real, "old").unwrap();
    std::fs::set_permissions(&real, PermissionsExt::from_mode(0o640)).unwrap();
    symlink("real", &link).unwrap();
    let mut file = AtomicFile::for_target(&link).unwrap();
    file.write_all(b"new").unwrap();
    file.commit_target().unwrap();
    assert!(std::fs::symlink_metadata(&link).unwrap().is_symlink());
    assert_eq!(std::fs::read_to_string(&real).unwrap(), "new");
    assert_eq!(std::fs::metadata(&real).unwrap().permissions().mode() & 0o777, 0o640);

    let fresh = tmp.path().join("fresh");
    let long = tmp.path().join("n".repeat(255));
    for path in [&fresh, &long] {
        AtomicFile::for_target(path).unwrap().commit_target().unwrap();
        let mode = std::fs::metadata(path).unwrap().permissions().mode() & 0o777;
        let plain = tmp.path().join("plain");
        std::fs::write(&plain, "").unwrap();
        assert_eq!(
            mode,
            std::fs::metadata(&plain).unwrap().permissions().mode() & 0o777,
            "as the umask says"
        );
    }
}

#[test]
fn a_device_a_pipe_or_a_directory_is_never_replaced() {
    let tmp = tempfile::tempdir().unwrap();
    let pipe = tmp.path().join("pipe");
    nix::unistd::mkfifo(&pipe, nix::sys::stat::Mode::S_IRWXU).unwrap();
    for path in [Path::new("/dev/null"), &pipe, tmp.path()] {
        let error = AtomicFile::for_target(path).unwrap_err();
        assert_eq!(error.reason, FileErrorCause::NotRegular, "{error}");
    }
    assert_eq!(names(tmp.path()), ["pipe"]);
    assert!(AtomicFile::for_target(&tmp.path().join("missing/x")).unwrap_err().is_not_found());
    assert_eq!(AtomicFile::for_target(Path::new("..")).unwrap_err().reason, FileErrorCause::NotRegular);
}

#[test]
fn names_are_one_component_and_links_are_not_followed() {
    let tmp = tempfile::tempdir().unwrap();
    let dir = OpenDir::open(tmp.path()).unwrap();
    for name in ["", ".", "..", "a/b", "/etc/passwd", "../x"] {
        assert_eq!(dir.open_file(name).unwrap_err().reason, FileErrorCause::BadName, "{name:?}");
        assert_eq!(dir.new_file(0o600).unwrap().commit(name).unwrap_err().reason, FileErrorCause::BadName);
    }
    symlink("/etc/passwd", tmp.path().join("link")).unwrap();
    symlink("/etc", tmp.path().join("dirlink")).unwrap();
    assert_eq!(dir.open_file("link").unwrap_err().errno(), Some(Errno::ELOOP));
    assert!(dir.subdir("dirlink").is_err());
    nix::unistd::mkfifo(&tmp.path().join("pipe"), nix::sys::stat::Mode::S_IRWXU).unwrap();
    assert_eq!(dir.open_file("pipe").unwrap_err().reason, FileErrorCause::NotRegular);
    assert_eq!(dir.kind("pipe").unwrap(), Some(DirEntryKind::Other));
    assert_eq!(dir.kind("nothing").unwrap(), None);
}

#[test]
fn only_temporary_files_are_swept() {
    let tmp = tempfile::tempdir().unwrap();
    for name in [".tmp-1", ".tmp-2", "tmp-3", ".other"] {
        std::fs::write(tmp.path().join(name), "").unwrap();
    }
    std::fs::create_dir(tmp.path().join(".tmp-dir")).unwrap();
    assert_eq!(OpenDir::open(tmp.path()).unwrap().remove_temp_files().unwrap(), 2);
    assert_eq!(names(tmp.path()), [".other", ".tmp-dir", "tmp-3"]);
}
