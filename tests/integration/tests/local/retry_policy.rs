//! Which failures are retried, which stop the other ranks, and what a rank inherits besides its environment.

use dc_integration::{TestCommand, TestDir};

fn attempts(test_dir: &TestDir) -> usize {
    test_dir.logged("start").len()
}

/// Fails in the way named by its first argument, after a checkpoint if there is a second argument.
const FAILING_KERNEL: &str = r#"echo start >>"$NOTES"; [ -z "$2" ] || echo x | dcspool save --step "$DC_ATTEMPT" || exit 9
    case $1 in exit) exit 3 ;; signal) kill -SEGV $$ ;; esac"#;

#[test]
fn restart_on_selects_which_failures_are_retried() {
    for (words, kernel, wanted) in [
        ("", "exit", 1),
        ("", "exit checkpoint", 3),
        ("", "signal", 3),
        ("--restart-on exit", "exit", 3),
        ("--restart-on exit", "signal", 1),
        ("--restart-on signal", "exit checkpoint", 1),
        ("--restart-on progress", "signal checkpoint", 3),
        ("--restart-on progress", "signal", 1),
        ("--restart-on none", "signal checkpoint", 1),
        ("--restart-on signal,exit", "exit", 3),
    ] {
        let test_dir = TestDir::new();
        let ask = test_dir.dcrun("-n 1 --restarts 2").args(words).shell_kernel(FAILING_KERNEL).args(kernel);
        let done = ask.run().assert_status(if kernel.starts_with("exit") { 3 } else { 139 });
        assert_eq!(attempts(&test_dir), wanted, "{words} {kernel}: {done}");
    }
    let test_dir = TestDir::new();
    let done =
        test_dir.dcrun("-n 1 --restart-on exit").shell_kernel("kill -SEGV $$").run().assert_status(139);
    done.assert_stderr(&["not started again (--restart-on exit)"]);
    test_dir
        .dcrun("-n 1 --restart-on signal,oom true")
        .run()
        .assert_status(125)
        .assert_stderr(&["oom", "none"]);
}

/// `--restart-on` is stored with the job, and applies to a resume.
#[test]
fn restart_on_persists_across_resume() {
    let test_dir = TestDir::new();
    let ask = || {
        test_dir
            .dcrun("-n 1 --spool job --restarts 1 --restart-on exit")
            .shell_kernel(FAILING_KERNEL)
            .arg("exit")
    };
    ask().run().assert_status(3);
    assert_eq!(attempts(&test_dir), 2);
    test_dir.dcrun("--resume job").run().assert_status(3);
    assert_eq!(attempts(&test_dir), 4);
    test_dir
        .dcrun("--resume job --restart-on none")
        .run()
        .assert_status(125)
        .assert_stderr(&["does not work with --resume"]);
}

#[test]
fn kill_on_bad_exit_matches_srun() {
    let test_dir = TestDir::new();
    let script = r#"[ "$DC_SUBTASK" = 0 ] && exit 3; echo start >>"$NOTES""#;
    test_dir.dcrun("-n 9 -c 1 -K0").shell_kernel(script).run().assert_status(3);
    assert_eq!(attempts(&test_dir), 8, "the others go on");
    test_dir.dcrun("-K 1 true").run().assert_status(125).assert_stderr(&["-K1"]);
}

#[test]
fn exit_status_of_dc_errors_is_configurable() {
    let test_dir = TestDir::new();
    let with = |ask: TestCommand| ask.env("DC_EXIT_ERROR", "99").run();
    with(test_dir.dcrun("--no-such-option true")).assert_status(99);
    with(test_dir.dcrun("-n 0 true")).assert_status(99);
    with(test_dir.dcrun("--resume nothing")).assert_status(99);
    with(test_dir.dcrun("-n 1 ./missing")).assert_status(127);
    with(test_dir.dcrun("-n 1").shell_kernel("exit 125"))
        .assert_status(125)
        .assert_stderr(&["comes from the program"]);
    test_dir
        .dcrun("-n 1 true")
        .env("DC_EXIT_ERROR", "0")
        .run()
        .assert_status(125)
        .assert_stderr(&["DC_EXIT_ERROR"]);
}

/// Prints umask and limits: core size (in blocks half as large as bash's), open files, stack.
const PRINT_LIMITS: &str = "umask; ulimit -S -c; ulimit -S -n; ulimit -S -s; ulimit -H -s";

fn shell(test_dir: &TestDir, set: &str, words: &str) -> TestCommand {
    test_dir.command("bash").arg("-c").arg(format!("{set}; exec dcrun {words}"))
}

#[test]
fn ranks_inherit_umask_and_rlimits() {
    let test_dir = TestDir::new();
    test_dir.write_script("kernel", &format!("if [ -e fail ]; then exit 3; fi; {PRINT_LIMITS}"));
    let set = "umask 0037; ulimit -S -c 1000; ulimit -S -n 200; ulimit -S -s 4096; ulimit -H -s 10240";
    let wanted = "0037\n2000\n200\n4096\n10240\n";
    let done = shell(&test_dir, set, "-n 1 ./kernel").run().assert_status(0);
    assert_eq!(done.stdout_text(), wanted, "{done}");
    // The starter raises its limit for all the pipes; its ranks keep dcrun's.
    let done = shell(&test_dir, set, "-n 150 --oversubscribe ./kernel").run().assert_status(0);
    // Lines of different ranks may be interleaved.
    let mut lines: Vec<_> =
        wanted.lines().flat_map(|line| std::iter::repeat_n(line.to_owned(), 150)).collect();
    lines.sort();
    assert_eq!(done.sorted_lines(), lines, "{done}");
}

#[test]
fn resume_uses_original_umask_and_rlimits() {
    let test_dir = TestDir::new();
    test_dir.write_script("kernel", &format!("if [ -e fail ]; then exit 3; fi; {PRINT_LIMITS}"));
    test_dir.write("fail", "");
    let set = "umask 0037; ulimit -S -c 1000; ulimit -S -n 200; ulimit -S -s 4096; ulimit -H -s 10240";
    shell(&test_dir, set, "-n 1 --spool job ./kernel").run().assert_status(3);
    std::fs::remove_file(test_dir.path("fail")).unwrap();
    let others = "umask 022; ulimit -S -c 0; ulimit -S -n 300";
    let done = shell(&test_dir, others, "--keep --resume job").run().assert_status(0);
    assert_eq!(done.stdout_text(), "0037\n2000\n200\n4096\n10240\n", "{done}");
}

/// The hard limit was lowered: only root could raise it again.
#[test]
fn unattainable_rlimit_is_reported() {
    if !nix::unistd::geteuid().is_root() {
        dc_test_support::skip!("needs root, to become another user");
        return;
    }
    let test_dir = TestDir::new();
    test_dir.write_script("kernel", "if [ -e fail ]; then exit 3; fi; ulimit -S -n");
    test_dir.write("fail", "");
    let run = |set: &str, words: &str| {
        let whole = format!(
            "chmod -R a+rwX {0}; chmod a+rx {0}/..; {set}; exec setpriv --reuid 65534 --regid 65534 \
            --clear-groups dcrun {words}",
            test_dir.path("").display()
        );
        test_dir.command("bash").arg("-c").arg(whole)
    };
    std::fs::set_permissions(test_dir.state_dir(), std::os::unix::fs::PermissionsExt::from_mode(0o777))
        .unwrap();
    let probe = run("true", "--version").run();
    if probe.code() != 0 {
        dc_test_support::skip!("another user cannot run the built dcrun: {probe}");
        return;
    }
    run("ulimit -n 500", "-n 1 --spool job ./kernel").run().assert_status(3);
    std::fs::remove_file(test_dir.path("fail")).unwrap();
    let chown = test_dir.command("chown").args("-R 65534:65534 job").run();
    chown.assert_status(0);
    let whole =
        "ulimit -n 400; exec setpriv --reuid 65534 --regid 65534 --clear-groups dcrun --keep --resume job";
    let done = test_dir.command("bash").arg("-c").arg(whole).run().assert_status(0);
    assert_eq!(done.stdout_text(), "400\n", "{done}");
    done.assert_stderr(&["the job began with a limit of 500 on open files; here only 400 is allowed"]);
}
