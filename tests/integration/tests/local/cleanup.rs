//! What remains after dcrun has ended, and what must not.

use dc_integration::{Scratch, fixture, strace};
use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

fn mode(path: &Path) -> u32 {
    fs::symlink_metadata(path).unwrap().permissions().mode() & 0o7777
}

#[test]
fn nothing_after_a_success() {
    let place = Scratch::new();
    place.dcrun("-n 4 true").run().ends_with(0);
    place.nothing_is_left();
    place.dcrun("-n 4 --spool job true").run().ends_with(0);
    assert!(!place.path("job").exists());
    place.nothing_runs();
}

#[test]
fn all_of_it_with_keep() {
    let place = Scratch::new();
    place.dcrun("-n 2 --spool job --keep").script("echo x | dcspool result").run().ends_with(0);
    let names: BTreeSet<_> =
        fs::read_dir(place.path("job")).unwrap().map(|e| e.unwrap().file_name()).collect();
    for name in ["job", "journal.000001", "ckpt", "result", "lock"] {
        assert!(names.contains(std::ffi::OsStr::new(name)), "{name}: {names:?}");
    }
    // Readable only by the owner, because it contains the environment.
    for name in ["", "ckpt", "result"] {
        assert_eq!(mode(&place.path("job").join(name)), 0o700, "{name}");
    }
    for name in ["job", "journal.000001"] {
        assert_eq!(mode(&place.path("job").join(name)), 0o600, "{name}");
    }
    for entry in fs::read_dir(place.path("job/result")).unwrap() {
        assert_eq!(mode(&entry.unwrap().path()), 0o600);
    }
    place.dcspool("verify job").run().ends_with(0);
}

/// The permissions do not depend on the caller's umask.
#[test]
fn the_umask_opens_nothing() {
    let place = Scratch::new();
    let done = place.ask("sh").arg("-c").arg("umask 0; exec dcrun -n 1 --spool job --keep true").run();
    done.ends_with(0);
    assert_eq!((mode(&place.path("job")), mode(&place.path("job/job"))), (0o700, 0o600));
}

#[test]
fn the_job_after_a_failure_and_how_to_go_on() {
    let place = Scratch::new();
    let done = place.dcrun("-n 2 --keep-going").script("exit $((3 * DC_SUBTASK))").run().ends_with(3);
    let job = place.job();
    assert!(job.starts_with(place.state().join("dc")));
    done.says_in_a_line(&["dcrun: ", "--resume", job.to_str().unwrap()]);
    assert_eq!(mode(&job), 0o700);
    assert_eq!(mode(&place.state().join("dc")) & 0o077, 0);
}

/// A run that failed before any progress has nothing to resume, and leaves nothing behind.
#[test]
fn nothing_after_a_failure_at_once() {
    let place = Scratch::new();
    let done = place.dcrun("-n 2").script("exit 3").run().ends_with(3);
    assert!(!done.err().contains("--resume"), "{done}");
    place.nothing_is_left();
    // A directory that the user named is kept, though.
    place.dcrun("-n 2 --spool job").script("exit 3").run().ends_with(3).says(&["--resume"]);
    assert!(place.path("job/job").exists());
}

/// Without XDG_STATE_HOME the state directory is in the home.
#[test]
fn the_default_place() {
    let place = Scratch::new();
    let mut ask = place.dcrun("-n 1 --keep true");
    ask.command.env_remove("XDG_STATE_HOME");
    let home = place.path("../home/.local/state/dc");
    ask.run().ends_with(0);
    let jobs = fs::read_dir(home).unwrap().filter(|entry| entry.as_ref().unwrap().path().is_dir());
    assert_eq!(jobs.count(), 1);
}

/// Two jobs in the same directory at the same time do not interfere.
#[test]
fn two_jobs_at_once() {
    let place = Scratch::new();
    let script = r#"echo "start $DC_SPOOL $DC_JOB_UUID" >>"$NOTES"; until [ -e go ]; do sleep 0.01; done"#;
    let runs = [place.dcrun("-n 1").script(script).start(), place.dcrun("-n 1").script(script).start()];
    let spools: BTreeSet<_> = place.notes("start", 2).into_iter().map(|line| line[1..].to_vec()).collect();
    assert_eq!(spools.len(), 2);
    place.write("go", "");
    for run in runs {
        run.finish().ends_with(0);
    }
    place.nothing_is_left();
}

/// Checked by tracing system calls, because a directory listing would show the files of other tests too.
#[test]
fn no_file_is_created_in_shared_directories() {
    let place = Scratch::new();
    if !strace::is_there(&place) {
        return;
    }
    place.ask("strace").words("-f -y -o calls -e trace=%file dcrun -n 1 true").run().ends_with(0);
    let calls = fs::read_to_string(place.path("calls")).unwrap();
    // strace names the working directory in calls with absolute paths too.
    let calls = calls.replace(&format!("AT_FDCWD<{}>", place.path("calls").parent().unwrap().display()), "");
    let creates = |call: &&str| call.contains("O_CREAT") || call.contains("mkdir");
    let (own, others): (Vec<_>, Vec<_>) =
        calls.lines().filter(creates).partition(|call| call.contains("/dc-test-"));
    let is_shared = |call: &&str| ["/dev/shm", "/tmp"].iter().any(|dir| call.contains(dir));
    assert!(!own.is_empty() && !others.iter().any(is_shared), "{others:#?}");
}

/// Files that a kernel wrote are kept: dc removes only its own.
#[test]
fn what_a_kernel_wrote_stays() {
    let place = Scratch::new();
    place.dcrun("-n 2").script("echo x > file.$DC_SUBTASK").run().ends_with(0);
    assert!(place.path("file.0").exists() && place.path("file.1").exists());
    // An unrelated file in the spool is kept and reported; the rest is removed.
    let done = place.dcrun("-n 1 --spool job").script(r#"echo x > "$DC_SPOOL/thesis""#).run();
    assert_eq!(fs::read_to_string(place.path("job/thesis")).unwrap(), "x\n", "{done}");
}

#[test]
fn no_processes_after_any_end() {
    for (options, kernel, status) in [
        ("-t 1s", "hang", 124),
        ("-t 1s", "detach hang", 124),
        ("", "detach end", 0),
        ("-t 1s", "stubborn", 124),
    ] {
        let place = Scratch::new();
        let mut words = kernel.split(' ');
        let program = fixture(words.next().unwrap());
        let ask = place.dcrun("-n 2 --oversubscribe").words(options).env("DC_GRACE", "0.2").arg(program);
        let ask = words.fold(ask, |ask, word| ask.arg(word));
        ask.run().ends_with(status);
        place.nothing_runs();
    }
}
