//! Processes that a script leaves running when it ends, and programs behind a shell: no output or work is
//! lost without a message.

use dc_integration::TestDir;
use nix::sys::signal::Signal;
use std::fs;

#[test]
fn piped_log_and_result_are_complete() {
    let test_dir = TestDir::new();
    let script = "exec > >(tee log.$DC_SUBTASK) 2>&1; seq 2000; echo \"the end of $DC_SUBTASK\"";
    let ask = test_dir.dcrun("-q -n 6 --oversubscribe --result stdout --merge concat:all bash -c");
    ask.arg(script).run().assert_status(0);
    let numbers: String = (1..=2000).map(|i| format!("{i}\n")).collect();
    let expected: Vec<String> = (0..6).map(|i| format!("{numbers}the end of {i}\n")).collect();
    assert_eq!(fs::read_to_string(test_dir.path("all")).unwrap(), expected.concat());
    for (i, expected) in expected.iter().enumerate() {
        assert_eq!(&fs::read_to_string(test_dir.path(format!("log.{i}"))).unwrap(), expected);
    }
    test_dir.assert_no_processes();
}

#[test]
fn killed_leftover_processes_are_named() {
    let test_dir = TestDir::new();
    let idle = test_dir.dcrun("-n 1").shell_kernel("sleep 600 & exit 0").run().assert_status(0);
    idle.assert_stderr_line(&["subtask 0 (rank 0) left 1 process behind", "sleep (pid ", "`wait`"]);
    let busy = test_dir.dcrun("-n 1").env("DC_GRACE", "0.3").shell_kernel("(while :; do :; done) & exit 0");
    let busy = busy.run().assert_status(125);
    busy.assert_stderr_line(&["left 1 process behind", "still running", "sh (pid ", "failed"]);
    test_dir.assert_no_processes();
}

#[test]
fn a_killed_helper_is_named_in_the_output_file_and_despite_quiet() {
    // The second helper has neither the rank's process group nor its environment.
    let untraced =
        "setsid env -i sh -c 'echo >began; exec sleep 600' & until [ -e began ]; do sleep 0.01; done";
    for (options, script) in
        [("-o out", "sleep 600 &"), ("-o out", untraced), ("-o out --mpi=native", "sleep 600 &")]
    {
        let test_dir = TestDir::new();
        let done = test_dir.dcrun(&format!("-q -n 1 {options}")).shell_kernel(script).run().assert_status(0);
        done.assert_stderr_line(&["left 1 process behind", "(pid "]);
        let output = fs::read_to_string(test_dir.path("out")).unwrap();
        assert!(output.starts_with("dc: subtask 0 (rank 0) left 1 process behind"), "{options}: {output}");
        test_dir.assert_no_processes();
    }
}

#[test]
fn a_filter_finishes_after_an_idle_helper_is_killed_or_else_fails_the_rank() {
    let test_dir = TestDir::new();
    let script = "exec > >(sort >sorted); echo b; echo a; sleep 600 &";
    test_dir.dcrun("-n 1 bash -c").arg(script).run().assert_status(0).assert_stderr(&["sleep (pid "]);
    assert_eq!(fs::read_to_string(test_dir.path("sorted")).unwrap(), "a\nb\n");
    let stuck = test_dir.dcrun("-n 1 bash -c").arg("exec > >(sleep 600; cat); echo a").run();
    stuck.assert_status(125).assert_stderr(&["a pipe still open"]);
    test_dir.assert_no_processes();
}

#[test]
fn program_behind_a_shell_saves_its_state() {
    let test_dir = TestDir::new();
    let program =
        "trap 'echo got >>\"$NOTES\"; until [ -e go ]; do sleep 0.01; done; echo saved > state; exit 0' TERM
        echo start >>\"$NOTES\"; while :; do sleep 0.01; done";
    test_dir.write("program", program);
    let run = test_dir.dcrun("-n 1").shell_kernel("sh program; echo never").start();
    let _ = test_dir.wait_for_logged("start", 1);
    run.signal(Signal::SIGTERM);
    let _ = test_dir.wait_for_logged("got", 1);
    test_dir.write("go", "");
    run.finish().assert_status(143);
    assert_eq!(fs::read_to_string(test_dir.path("state")).unwrap(), "saved\n");
    test_dir.assert_no_processes();
}

#[test]
fn shell_status_for_a_signal_counts_as_the_signal() {
    let test_dir = TestDir::new();
    let script = "sh -c 'kill -SEGV $$'; exit $?";
    let line = "-n 1 --restarts 1 --spool job";
    let done = test_dir.dcrun(line).shell_kernel(script).run().assert_status(139);
    done.assert_stderr(&["11 (SIGSEGV); starts again", "its 1 restart is used up"]);
    let done =
        test_dir.dcrun("-n 1 --restart-on node --spool other").shell_kernel(script).run().assert_status(139);
    done.assert_stderr(&["not started again (--restart-on node)"]);
}
