//! dcrun's exit statuses, which are a public interface, and the message that explains each.

use dc_integration::{SLOWDOWN, TestDir, fixture};
use nix::sys::signal::Signal;
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::process::Stdio;

#[test]
fn successful_job_exits_with_0() {
    TestDir::new().dcrun("-n 3 true").run().assert_status(0);
}

#[test]
fn rank_exit_status_is_passed_on() {
    let test_dir = TestDir::new();
    let host = nix::unistd::gethostname().unwrap().into_string().unwrap();
    let done = test_dir.dcrun("-n 1 -q").shell_kernel("exit 3").run().assert_status(3);
    // One line: rank, subtask, host, status, and why it is not restarted.
    let done = done.assert_stderr_line(&["dcrun: ", "subtask 0", &host, "status 3"]);
    assert_eq!(done.stderr_text().lines().filter(|line| line.contains("subtask 0")).count(), 1, "{done}");
    test_dir.assert_no_processes();
}

#[test]
fn highest_rank_exit_status_wins() {
    let test_dir = TestDir::new();
    let done =
        test_dir.dcrun("-n 5 --keep-going").shell_kernel("exit $((7 - DC_SUBTASK))").run().assert_status(7);
    assert_eq!(
        done.stderr_text().lines().filter(|line| line.contains("status")).count(),
        5,
        "a line each: {done}"
    );
}

#[test]
fn killed_rank_exits_with_128_plus_signal() {
    for (signal, status) in [("KILL", 137), ("TERM", 143), ("SEGV", 139), ("ABRT", 134)] {
        let test_dir = TestDir::new();
        let done = test_dir
            .dcrun("-n 1 --restarts 0")
            .shell_kernel(&format!("ulimit -c 0; kill -{signal} $$"))
            .run();
        done.assert_status(status).assert_stderr_line(&["subtask 0", &format!("signal {}", status - 128)]);
    }
}

/// The failed rank exits with 3; the ranks that dc then stopped with TERM or KILL do not count.
#[test]
fn ranks_stopped_by_dc_do_not_affect_exit_status() {
    let test_dir = TestDir::new();
    let script = r#"echo "start $DC_SUBTASK" >>"$NOTES"
        if [ "$DC_SUBTASK" = 1 ]; then
            while [ "$(grep -c ^start "$NOTES")" -lt 4 ]; do sleep 0.01; done; exit 3
        fi
        exec "$STUBBORN""#;
    let ask =
        test_dir.dcrun("-n 4 --oversubscribe").env("DC_GRACE", "0.2").env("STUBBORN", fixture("stubborn"));
    ask.shell_kernel(script).run().assert_status(3);
    test_dir.assert_no_processes();
}

/// A failed attempt does not count if a later one of the subtask succeeded.
#[test]
fn only_final_attempts_affect_exit_status() {
    let test_dir = TestDir::new();
    test_dir
        .dcrun("-n 2 --restarts 3")
        .shell_kernel("[ $DC_ATTEMPT -gt 1 ] || kill -9 $$")
        .run()
        .assert_status(0);
}

#[test]
fn not_found() {
    let test_dir = TestDir::new();
    for kernel in ["./nowhere", "no-such-command-anywhere", "/nowhere/k"] {
        test_dir.dcrun("-n 2").arg(kernel).run().assert_status(127).assert_stderr_line(&["dcrun: ", kernel]);
    }
    // A directory in PATH that only root can search must not cause 126.
    let closed = test_dir.path("closed");
    fs::create_dir(&closed).unwrap();
    fs::set_permissions(&closed, fs::Permissions::from_mode(0o000)).unwrap();
    let path = format!("{}:/usr/bin:/bin", closed.display());
    test_dir.dcrun("-n 2 no-such-command").env("PATH", path).run().assert_status(127);
    fs::set_permissions(&closed, fs::Permissions::from_mode(0o755)).unwrap(); // To be removed.
    test_dir.assert_no_leftovers();
}

#[test]
fn unexecutable_program_exits_with_126() {
    let test_dir = TestDir::new();
    test_dir.write("data", "no program");
    test_dir.dcrun("-n 2 ./data").run().assert_status(126).assert_stderr_line(&[
        "dcrun: ",
        "data",
        "ermission",
    ]);
    fs::create_dir(test_dir.path("dir")).unwrap();
    test_dir.dcrun("-n 2 ./dir").run().assert_status(126).assert_stderr_line(&["dcrun: ", "dir"]);
    test_dir.assert_no_leftovers();
    // Files that only exec can refuse: a missing interpreter, an unknown format.
    let odd = test_dir.write("odd", "#!/no/such/interpreter\n");
    fs::set_permissions(&odd, fs::Permissions::from_mode(0o755)).unwrap();
    let done = test_dir.dcrun("-n 2 ./odd").run().assert_stderr_line(&["dcrun: ", "odd"]);
    assert!([126, 127].contains(&done.code()), "{done}");
    let odd = test_dir.write("binary", b"\x7fELF but not really\0\0\0\0");
    fs::set_permissions(&odd, fs::Permissions::from_mode(0o755)).unwrap();
    test_dir.dcrun("-n 2 ./binary").run().assert_status(126).assert_stderr_line(&["dcrun: ", "binary"]);
    test_dir.assert_no_processes();
}

/// The program is removed between the first launch and a later one.
#[test]
fn program_removed_between_launches_is_reported() {
    let test_dir = TestDir::new();
    test_dir.write_script("k", r#"rm "$0"; kill -9 $$"#);
    let done = test_dir.dcrun("-n 1 --restarts 1 ./k").run();
    assert!([127, 137].contains(&done.code()), "{done}");
    test_dir.assert_no_processes();
}

/// A kernel's own statuses from 124 to 127 are passed on; the message says that they are the kernel's.
#[test]
fn kernel_statuses_124_to_127_are_passed_on() {
    for status in [124, 125, 126, 127, 130, 141, 255] {
        let test_dir = TestDir::new();
        let done = test_dir.dcrun("-n 1").shell_kernel(&format!("exit {status}")).run().assert_status(status);
        done.assert_stderr_line(&["subtask 0", &format!("exit status {status}")]);
    }
}

#[test]
fn time_limit_exits_with_124() {
    let test_dir = TestDir::new();
    let done = test_dir.dcrun("-n 2 -t 1s").arg(fixture("hang")).run().assert_status(124);
    done.assert_stderr_line(&["dcrun: ", "time limit"]);
    test_dir.assert_no_processes();
}

#[test]
fn time_limit_kills_ranks_that_ignore_sigterm() {
    let test_dir = TestDir::new();
    let ask = test_dir
        .dcrun(&format!("-n 2 -t 0:{SLOWDOWN:02} --oversubscribe"))
        .env("DC_GRACE", "0.5")
        .arg(fixture("stubborn"));
    ask.run().assert_status(124);
    // TERM first, then KILL.
    assert_eq!(test_dir.logged("got").iter().map(|line| line[4].as_str()).collect::<Vec<_>>(), ["15", "15"]);
    test_dir.assert_no_processes();
}

#[test]
fn time_limit_formats_are_parsed() {
    let test_dir = TestDir::new();
    for good in [
        "0",
        "1",
        "1:30",
        "1:2:3",
        "1-2",
        "1-2:3",
        "1-2:3:4",
        "30s",
        "5m",
        "2h",
        "1d",
        "-1",
        "UNLIMITED",
        "infinite",
    ] {
        test_dir.dcrun(&format!("-t {good} true")).run().assert_status(0);
    }
    for bad in ["-2", "x", "1:2:3:4", "1-", "", "99999999999999999999", "1:60:00:00", "1.5"] {
        let done = test_dir.dcrun("-n 1 -t").arg(bad).args("true").run().assert_status(125);
        assert!(done.stderr_text().starts_with("dcrun: "), "{done}");
    }
}

/// clap's own status is 2; dc's is 125.
#[test]
fn usage_errors_exit_with_125() {
    let test_dir = TestDir::new();
    for line in ["--no-such-option true", "", "--bind moon true", "-n", "--keep=3 true", "-q -v true"] {
        let done = test_dir.dcrun(line).run().assert_status(125);
        assert!(done.stderr_text().starts_with("dcrun: "), "{line}: {done}");
        assert!(done.stdout.is_empty(), "{line}: {done}");
    }
    test_dir.assert_no_leftovers();
}

#[test]
fn help_and_version_exit_with_0() {
    let test_dir = TestDir::new();
    for (option, shown) in [("-h", "--ntasks"), ("--help", "--keep-going")] {
        let done = test_dir.dcrun(option).run().assert_status(0);
        assert!(done.stdout_text().contains(shown) && done.stderr.is_empty(), "{done}");
    }
    let done = test_dir.dcrun("-V").run().assert_status(0);
    assert!(done.stdout_text().starts_with("dcrun "), "{done}");
}

#[test]
fn closed_output_pipe_ends_the_job() {
    let test_dir = TestDir::new();
    let script = r#"while echo "line of $DC_SUBTASK"; do :; done; sleep 60"#;
    // The reader takes one line and exits.
    let pipe = format!("dcrun -n 2 sh -c '{script}' | head -n 1; exit ${{PIPESTATUS[0]}}");
    let done = test_dir.command("bash").arg("-c").arg(pipe).run().assert_status(141);
    assert_eq!(done.stdout_text().lines().count(), 1);
    test_dir.assert_no_processes();
}

/// A closed standard output is no error if nothing is printed.
#[test]
fn closed_stdout_is_no_error_without_output() {
    let test_dir = TestDir::new();
    test_dir.command("sh").arg("-c").arg("exec dcrun -n 2 true >&-").run().assert_status(0);
    test_dir.command("sh").arg("-c").arg("exec dcrun -n 2 true <&- 2>&-").run().assert_status(0);
    test_dir.assert_no_processes();
}

#[test]
fn stdout_on_full_disk_is_reported() {
    let test_dir = TestDir::new();
    let mut ask = test_dir.dcrun("-n 2 echo text");
    ask.command.stdout(Stdio::from(fs::File::options().write(true).open("/dev/full").unwrap()));
    ask.run().assert_status(125).assert_stderr(&["dcrun: ", "No space left"]);
    test_dir.assert_no_processes();
}

#[test]
fn termination_signal_sets_exit_status() {
    for (signal, status) in [(Signal::SIGTERM, 143), (Signal::SIGHUP, 129)] {
        let test_dir = TestDir::new();
        let run = test_dir.dcrun("-n 2 --oversubscribe").arg(fixture("hang")).start();
        let _ = test_dir.wait_for_logged("start", 2);
        run.signal(signal);
        let done = run.finish().assert_status(status);
        assert!(done.stderr_text().contains("--resume"), "the message says how to resume: {done}");
        test_dir.assert_no_processes();
        assert_eq!(test_dir.job_dirs().len(), 1, "the job can be resumed");
    }
}
