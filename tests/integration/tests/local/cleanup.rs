//! What remains after dcrun has ended, and what must not.

use dc_integration::{TestDir, fixture, strace};
use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

fn mode(path: &Path) -> u32 {
    fs::symlink_metadata(path).unwrap().permissions().mode() & 0o7777
}

#[test]
fn successful_job_leaves_no_files() {
    let test_dir = TestDir::new();
    test_dir.dcrun("-n 4 true").run().assert_status(0);
    test_dir.assert_no_leftovers();
    test_dir.dcrun("-n 4 --spool job true").run().assert_status(0);
    assert!(!test_dir.path("job").exists());
    test_dir.assert_no_processes();
}

#[test]
fn keep_option_preserves_the_job_directory() {
    let test_dir = TestDir::new();
    test_dir.dcrun("-n 2 --spool job --keep").shell_kernel("echo x | dcspool result").run().assert_status(0);
    let names: BTreeSet<_> =
        fs::read_dir(test_dir.path("job")).unwrap().map(|e| e.unwrap().file_name()).collect();
    for name in ["job", "journal.000001", "ckpt", "result", "lock"] {
        assert!(names.contains(std::ffi::OsStr::new(name)), "{name}: {names:?}");
    }
    // Readable only by the owner, because it contains the environment.
    for name in ["", "ckpt", "result"] {
        assert_eq!(mode(&test_dir.path("job").join(name)), 0o700, "{name}");
    }
    for name in ["job", "journal.000001"] {
        assert_eq!(mode(&test_dir.path("job").join(name)), 0o600, "{name}");
    }
    for entry in fs::read_dir(test_dir.path("job/result")).unwrap() {
        assert_eq!(mode(&entry.unwrap().path()), 0o600);
    }
    test_dir.dcspool("verify job").run().assert_status(0);
}

/// The permissions do not depend on the caller's umask.
#[test]
fn spool_permissions_ignore_umask() {
    let test_dir = TestDir::new();
    let done = test_dir.command("sh").arg("-c").arg("umask 0; exec dcrun -n 1 --spool job --keep true").run();
    done.assert_status(0);
    assert_eq!((mode(&test_dir.path("job")), mode(&test_dir.path("job/job"))), (0o700, 0o600));
}

#[test]
fn failed_job_keeps_spool_and_prints_resume_hint() {
    let test_dir = TestDir::new();
    let done =
        test_dir.dcrun("-n 2 --keep-going").shell_kernel("exit $((3 * DC_SUBTASK))").run().assert_status(3);
    let job = test_dir.wait_for_job_dir();
    assert!(job.starts_with(test_dir.state_dir().join("dc")));
    done.assert_stderr_line(&["dcrun: ", "--resume", job.to_str().unwrap()]);
    assert_eq!(mode(&job), 0o700);
    assert_eq!(mode(&test_dir.state_dir().join("dc")) & 0o077, 0);
}

/// A run that failed before any progress has nothing to resume, and leaves nothing behind.
#[test]
fn immediate_failure_leaves_no_files() {
    let test_dir = TestDir::new();
    let done = test_dir.dcrun("-n 2").shell_kernel("exit 3").run().assert_status(3);
    assert!(!done.stderr_text().contains("--resume"), "{done}");
    test_dir.assert_no_leftovers();
    // A directory that the user named is kept, though.
    test_dir
        .dcrun("-n 2 --spool job")
        .shell_kernel("exit 3")
        .run()
        .assert_status(3)
        .assert_stderr(&["--resume"]);
    assert!(test_dir.path("job/job").exists());
}

/// Without XDG_STATE_HOME the state directory is in the home.
#[test]
fn state_directory_defaults_to_home() {
    let test_dir = TestDir::new();
    let mut ask = test_dir.dcrun("-n 1 --keep true");
    ask.command.env_remove("XDG_STATE_HOME");
    let home = test_dir.path("../home/.local/state/dc");
    ask.run().assert_status(0);
    let jobs =
        fs::read_dir(home).unwrap().filter(|entry| entry.as_ref().unwrap().path().join("job").exists());
    assert_eq!(jobs.count(), 1);
}

/// Two jobs in the same directory at the same time do not interfere.
#[test]
fn concurrent_jobs_in_one_directory_do_not_interfere() {
    let test_dir = TestDir::new();
    let script = r#"echo "start $DC_SPOOL $DC_JOB_UUID" >>"$NOTES"; until [ -e go ]; do sleep 0.01; done"#;
    let runs = [
        test_dir.dcrun("-n 1").shell_kernel(script).start(),
        test_dir.dcrun("-n 1").shell_kernel(script).start(),
    ];
    let spools: BTreeSet<_> =
        test_dir.wait_for_logged("start", 2).into_iter().map(|line| line[1..].to_vec()).collect();
    assert_eq!(spools.len(), 2);
    test_dir.write("go", "");
    for run in runs {
        run.finish().assert_status(0);
    }
    test_dir.assert_no_leftovers();
}

/// Checked by tracing system calls, because a directory listing would show the files of other tests too.
#[test]
fn no_file_is_created_in_shared_directories() {
    let test_dir = TestDir::new();
    if !strace::is_available(&test_dir) {
        return;
    }
    test_dir.command("strace").args("-f -y -o calls -e trace=%file dcrun -n 1 true").run().assert_status(0);
    let calls = fs::read_to_string(test_dir.path("calls")).unwrap();
    // strace names the working directory in calls with absolute paths too.
    let calls =
        calls.replace(&format!("AT_FDCWD<{}>", test_dir.path("calls").parent().unwrap().display()), "");
    let creates = |call: &&str| call.contains("O_CREAT") || call.contains("mkdir");
    let (own, others): (Vec<_>, Vec<_>) =
        calls.lines().filter(creates).partition(|call| call.contains("/dc-test-"));
    let is_shared = |call: &&str| ["/dev/shm", "/tmp"].iter().any(|dir| call.contains(dir));
    assert!(!own.is_empty() && !others.iter().any(is_shared), "{others:#?}");
}

/// Files that a kernel wrote are kept: dc removes only its own.
#[test]
fn files_written_by_kernel_are_kept() {
    let test_dir = TestDir::new();
    test_dir.dcrun("-n 2").shell_kernel("echo x > file.$DC_SUBTASK").run().assert_status(0);
    assert!(test_dir.path("file.0").exists() && test_dir.path("file.1").exists());
    // An unrelated file in the spool is kept and reported; the rest is removed.
    let done = test_dir.dcrun("-n 1 --spool job").shell_kernel(r#"echo x > "$DC_SPOOL/thesis""#).run();
    assert_eq!(fs::read_to_string(test_dir.path("job/thesis")).unwrap(), "x\n", "{done}");
}

#[test]
fn no_process_outlives_the_job() {
    for (options, kernel, status) in [
        ("-t 1s", "hang", 124),
        ("-t 1s", "detach hang", 124),
        ("", "detach end", 0),
        ("-t 1s", "stubborn", 124),
    ] {
        let test_dir = TestDir::new();
        let mut words = kernel.split(' ');
        let program = fixture(words.next().unwrap());
        let ask = test_dir.dcrun("-n 2 --oversubscribe").args(options).env("DC_GRACE", "0.2").arg(program);
        let ask = words.fold(ask, |ask, word| ask.arg(word));
        ask.run().assert_status(status);
        test_dir.assert_no_processes();
    }
}
