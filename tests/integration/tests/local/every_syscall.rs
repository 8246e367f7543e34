//! dcrun and its starter are killed at every system call of scripted runs, or each call that touches a file
//! fails; then the job is resumed. Each time the result is that of an undisturbed run, no process is left,
//! and no file except the user's. Counts are printed.
//!
//! A usual test run takes only every `DC_EVERY`-th (151) call, beginning at a random one; `make trust` takes
//! all.

use dc_integration::run::Finished;
use dc_integration::strace::{self, Each, Inject};
use dc_integration::{Scratch, built, linked_fixture};
use std::collections::BTreeSet;
use std::fs;

const SUBTASKS: u64 = 3;
const EVERY: u64 = 151;

fn expected() -> Vec<u8> {
    let sum = |subtask: u64| (1..=20).map(|step| step * step * (subtask + 1)).sum::<u64>();
    (0..SUBTASKS).flat_map(|i| sum(i).to_le_bytes()).collect()
}

const NEW: &str = "-n 2 --oversubscribe --restarts 100 --subtasks list --spool job --merge concat:out";

fn place() -> Scratch {
    let place = Scratch::new();
    place.write("list", (0..SUBTASKS).map(|i| format!("s{i} {}\n", 50 + i)).collect::<String>());
    place
}

/// Resumes the job, or starts it again if there is nothing to resume, until it is done; checks everything.
fn finish(place: &Scratch, said: &str, what: &str) {
    place.nothing_runs();
    if place.path("job/job").exists() {
        place.dcrun("--resume job").run().ends_with(0);
    } else if !place.path("out").exists() || place.path("job").exists() {
        // An incomplete job directory left by a crash must not prevent a new job.
        let left = std::process::Command::new("find").arg(place.path("job")).output().unwrap().stdout;
        let done = place.dcrun(NEW).arg(linked_fixture("counter")).run();
        assert!(done.code() == 0, "{what}: {done}\n{}", String::from_utf8_lossy(&left));
    }
    assert_eq!(fs::read(place.path("out")).unwrap(), expected(), "{what}");
    place.nothing_runs();
    if said.contains("can be removed") && place.path("job").exists() {
        // dcrun named the directory that it could not remove.
        fs::remove_dir_all(place.path("job")).unwrap();
    }
    let allowed = ["list", "out", "starter", "starter.first"];
    let left: BTreeSet<_> = fs::read_dir(place.path("")).unwrap().map(|e| e.unwrap().file_name()).collect();
    let left: Vec<_> = left.iter().filter(|name| allowed.iter().all(|known| name != known)).collect();
    if !left.is_empty() {
        let all = std::process::Command::new("find").arg(place.path("")).output().unwrap().stdout;
        panic!("{what}: left behind: {left:?}\n{}", String::from_utf8_lossy(&all));
    }
}

fn killed(name: &str) -> Each<'_> {
    Each { name, inject: Inject::Kill, calls: "", every: EVERY }
}

#[test]
fn dcrun_is_killed_at_every_call() {
    if !strace::is_there(&place()) {
        return;
    }
    killed("dcrun killed").run(|words, what| {
        let place = place();
        let killed =
            strace::ask(&place, words, &built("dcrun")).words(NEW).arg(linked_fixture("counter")).run();
        assert!([0, 137].contains(&killed.code()), "{what}: {killed}");
        finish(&place, "", what);
        killed.code() == 137
    });
}

#[test]
fn a_resume_is_killed_at_every_call() {
    if !strace::is_there(&place()) {
        return;
    }
    // A resume makes calls for each process of the machine.
    Each { every: 4 * EVERY + 3, ..killed("resume killed") }.run(|words, what| {
        let place = place();
        // One subtask is done, one has failed permanently after a checkpoint, one was never started.
        let first = place
            .dcrun("-n 1 --restarts 0 --subtasks list --spool job --merge concat:out")
            .env("DIES", "1:7:9")
            .arg(linked_fixture("counter"))
            .run();
        assert_eq!(first.code(), 137, "{first}");
        let resume = strace::ask(&place, words, &built("dcrun")).words("--resume job");
        let killed = resume.run();
        assert!([0, 137].contains(&killed.code()), "{what}: {killed}");
        finish(&place, "", what);
        killed.code() == 137
    });
}

#[test]
fn the_starter_is_killed_at_every_call() {
    if !strace::is_there(&place()) {
        return;
    }
    killed("starter killed").run(|words, what| {
        let place = place();
        let starter = strace::once(&place, "starter", words, &built("dc-starter"));
        let run =
            place.dcrun(NEW).words("--json").env("DC_STARTER", &starter).arg(linked_fixture("counter")).run();
        assert_eq!(run.code(), 0, "{what}: {run}");
        finish(&place, "", what);
        run.err().contains("starter_lost") || run.err().contains("starter-lost")
    });
}

/// System calls that touch files. Not `close`, which closes the descriptor even if it fails.
const FILE_CALLS: &str = "openat,read,pread64,write,pwrite64,fsync,fdatasync,fallocate,ftruncate,mkdirat,mkdir,rename,\
                          renameat,renameat2,unlinkat,fchmod,flock,newfstatat,getdents64";

fn is_in_order(done: &Finished, can_write: bool, what: &str) {
    let (code, said) = (done.code(), done.err());
    assert!(code < 128 || code == 141, "{what}: {done}");
    assert!(!said.contains("panicked"), "{what}: {done}");
    assert!(code == 0 || !can_write || !said.trim().is_empty(), "{what}: an end without a word: {done}");
}

#[test]
fn every_call_that_touches_a_file_fails() {
    if !strace::is_there(&place()) {
        return;
    }
    for inject in
        [Inject::Fail("EIO"), Inject::Fail("ENOSPC"), Inject::FailOn("EIO"), Inject::FailOn("ENOSPC")]
    {
        let name = format!("{inject:?}");
        // If every later write fails too, no error message can be printed.
        let can_write = matches!(inject, Inject::Fail(_));
        Each { name: &name, inject, calls: FILE_CALLS, every: EVERY }.run(|words, what| {
            let place = place();
            let run =
                strace::ask(&place, words, &built("dcrun")).words(NEW).arg(linked_fixture("counter")).run();
            is_in_order(&run, can_write, what);
            finish(&place, &run.err(), what);
            run.code() != 0
        });
    }
}
