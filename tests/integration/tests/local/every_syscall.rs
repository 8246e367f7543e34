//! dcrun and its starter are killed at every system call of scripted runs, or each call that touches a file
//! fails; then the job is resumed. Each time the result is that of an undisturbed run, no process is left,
//! and no file except the user's. Counts are printed.
//!
//! A usual test run takes only every `DC_EVERY`-th (151) call, beginning at a random one; `make trust` takes
//! all.

use dc_integration::command::FinishedCommand;
use dc_integration::strace::{self, SyscallFault, SyscallSweep};
use dc_integration::{TestDir, built_path, linked_fixture};
use std::collections::BTreeSet;
use std::fs;

const SUBTASKS: u64 = 3;
const SYSCALL_STRIDE: u64 = 151;

fn expected_result() -> Vec<u8> {
    let sum = |subtask: u64| (1..=20).map(|step| step * step * (subtask + 1)).sum::<u64>();
    (0..SUBTASKS).flat_map(|i| sum(i).to_le_bytes()).collect()
}

const NEW_JOB_OPTIONS: &str =
    "-n 2 --oversubscribe --restarts 100 --subtasks list --spool job --merge concat:out";

fn test_dir() -> TestDir {
    let test_dir = TestDir::new();
    test_dir.write("list", (0..SUBTASKS).map(|i| format!("s{i} {}\n", 50 + i)).collect::<String>());
    test_dir
}

/// Resumes the job, or starts it again if there is nothing to resume, until it is done; checks everything.
fn finish_and_check(test_dir: &TestDir, said: &str, what: &str) {
    test_dir.assert_no_processes();
    if test_dir.path("job/job").exists() {
        test_dir.dcrun("--resume job").run().assert_status(0);
    } else if !test_dir.path("out").exists() || test_dir.path("job").exists() {
        // An incomplete job directory left by a crash must not prevent a new job.
        let left = std::process::Command::new("find").arg(test_dir.path("job")).output().unwrap().stdout;
        let done = test_dir.dcrun(NEW_JOB_OPTIONS).arg(linked_fixture("counter")).run();
        assert!(done.code() == 0, "{what}: {done}\n{}", String::from_utf8_lossy(&left));
    }
    assert_eq!(fs::read(test_dir.path("out")).unwrap(), expected_result(), "{what}");
    test_dir.assert_no_processes();
    if said.contains("can be removed") && test_dir.path("job").exists() {
        // dcrun named the directory that it could not remove.
        fs::remove_dir_all(test_dir.path("job")).unwrap();
    }
    let allowed = ["list", "out", "starter", "starter.first"];
    let left: BTreeSet<_> =
        fs::read_dir(test_dir.path("")).unwrap().map(|e| e.unwrap().file_name()).collect();
    let left: Vec<_> = left.iter().filter(|name| allowed.iter().all(|known| name != known)).collect();
    if !left.is_empty() {
        let all = std::process::Command::new("find").arg(test_dir.path("")).output().unwrap().stdout;
        panic!("{what}: left behind: {left:?}\n{}", String::from_utf8_lossy(&all));
    }
}

fn kill_sweep(name: &str) -> SyscallSweep<'_> {
    SyscallSweep { name, fault: SyscallFault::Kill, calls: "", every: SYSCALL_STRIDE }
}

#[test]
fn job_survives_dcrun_kill_at_any_syscall() {
    if !strace::is_available(&test_dir()) {
        return;
    }
    kill_sweep("dcrun killed").run(|words, what| {
        let scratch = test_dir();
        let killed = strace::ask(&scratch, words, &built_path("dcrun"))
            .args(NEW_JOB_OPTIONS)
            .arg(linked_fixture("counter"))
            .run();
        assert!([0, 137].contains(&killed.code()), "{what}: {killed}");
        finish_and_check(&scratch, "", what);
        killed.code() == 137
    });
}

#[test]
#[ignore = "slow; a part of tools/trust"]
fn job_survives_resume_kill_at_any_syscall() {
    if !strace::is_available(&test_dir()) {
        return;
    }
    // A resume makes calls for each process of the machine.
    SyscallSweep { every: 4 * SYSCALL_STRIDE + 3, ..kill_sweep("resume killed") }.run(|words, what| {
        let scratch = test_dir();
        // One subtask is done, one has failed permanently after a checkpoint, one was never started.
        let first = scratch
            .dcrun("-n 1 --restarts 0 --subtasks list --spool job --merge concat:out")
            .env("DIES", "1:7:9")
            .arg(linked_fixture("counter"))
            .run();
        assert_eq!(first.code(), 137, "{first}");
        let resume = strace::ask(&scratch, words, &built_path("dcrun")).args("--resume job");
        let killed = resume.run();
        assert!([0, 137].contains(&killed.code()), "{what}: {killed}");
        finish_and_check(&scratch, "", what);
        killed.code() == 137
    });
}

#[test]
fn job_survives_starter_kill_at_any_syscall() {
    if !strace::is_available(&test_dir()) {
        return;
    }
    kill_sweep("starter killed").run(|words, what| {
        let scratch = test_dir();
        let starter = strace::trace_once_script(&scratch, "starter", words, &built_path("dc-starter"));
        let run = scratch
            .dcrun(NEW_JOB_OPTIONS)
            .args("--json")
            .env("DC_STARTER", &starter)
            .arg(linked_fixture("counter"))
            .run();
        assert_eq!(run.code(), 0, "{what}: {run}");
        finish_and_check(&scratch, "", what);
        run.stderr_text().contains("starter_lost") || run.stderr_text().contains("starter-lost")
    });
}

/// System calls that touch files. Not `close`, which closes the descriptor even if it fails.
const FILE_CALLS: &str = "openat,read,pread64,write,pwrite64,fsync,fdatasync,fallocate,ftruncate,mkdirat,mkdir,rename,\
                          renameat,renameat2,unlinkat,fchmod,flock,newfstatat,getdents64";

fn assert_clean_failure(done: &FinishedCommand, can_write: bool, what: &str) {
    let (code, said) = (done.code(), done.stderr_text());
    assert!(code < 128 || code == 141, "{what}: {done}");
    assert!(!said.contains("panicked"), "{what}: {done}");
    assert!(code == 0 || !can_write || !said.trim().is_empty(), "{what}: an end without a word: {done}");
}

#[test]
#[ignore = "slow; a part of tools/trust"]
fn job_survives_failure_of_any_file_syscall() {
    if !strace::is_available(&test_dir()) {
        return;
    }
    for fault in [
        SyscallFault::Fail("EIO"),
        SyscallFault::Fail("ENOSPC"),
        SyscallFault::FailFromHere("EIO"),
        SyscallFault::FailFromHere("ENOSPC"),
    ] {
        let name = format!("{fault:?}");
        // If every later write fails too, no error message can be printed.
        let can_write = matches!(fault, SyscallFault::Fail(_));
        SyscallSweep { name: &name, fault, calls: FILE_CALLS, every: SYSCALL_STRIDE }.run(|words, what| {
            let scratch = test_dir();
            let run = strace::ask(&scratch, words, &built_path("dcrun"))
                .args(NEW_JOB_OPTIONS)
                .arg(linked_fixture("counter"))
                .run();
            assert_clean_failure(&run, can_write, what);
            finish_and_check(&scratch, &run.stderr_text(), what);
            run.code() != 0
        });
    }
}
