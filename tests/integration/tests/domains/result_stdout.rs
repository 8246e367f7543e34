//! `--result stdout`: the output of any program becomes the merged file, each subtask's part exactly once,
//! whatever is killed.

use dc_integration::{TestCommand, TestDir, fixture, process, until};
use nix::sys::signal::Signal;
use std::fs;

const SUBTASKS: usize = 6;

fn list(test_dir: &TestDir) {
    let list: String = (0..SUBTASKS).map(|i| format!("s{i} {}\n", 100 - i)).collect();
    test_dir.write("list", list);
}

/// Writes in pieces, and waits in the middle until `go.<subtask>.<attempt>` or `go` exists.
const PAUSING_KERNEL: &str = r#"echo "begin $DC_SUBTASK"; echo "start $DC_SUBTASK $$" >>"$NOTES"
    until [ -e go ]; do sleep 0.01; done; seq 1000; printf "end $DC_SUBTASK""#;

fn job(test_dir: &TestDir) -> TestCommand {
    list(test_dir);
    let options = "-n 2 --oversubscribe --subtasks list --spool job --result stdout --merge concat:out";
    test_dir.dcrun(options).shell_kernel(PAUSING_KERNEL)
}

fn expected() -> String {
    let numbers: String = (1..=1000).map(|i| format!("{i}\n")).collect();
    (0..SUBTASKS).map(|i| format!("begin {i}\n{numbers}end {i}")).collect()
}

fn merged(test_dir: &TestDir) -> String {
    fs::read_to_string(test_dir.path("out")).unwrap()
}

#[test]
fn stdout_results_are_merged_in_subtask_order() {
    let test_dir = TestDir::new();
    test_dir.write("go", "");
    let done = job(&test_dir).run().assert_status(0);
    assert_eq!(merged(&test_dir), expected());
    assert!(done.stdout.is_empty(), "shown nowhere else: {done}");
    // Binary output is preserved, and so are empty results.
    let script = r#"[ $DC_SUBTASK = 1 ] || printf '\0\377\n%s' $DC_SUBTASK; echo seen >&2"#;
    let done = test_dir
        .dcrun("-q -n 3 --result stdout --merge concat:bytes")
        .shell_kernel(script)
        .run()
        .assert_status(0);
    assert_eq!(fs::read(test_dir.path("bytes")).unwrap(), b"\0\xff\n0\0\xff\n2");
    assert_eq!(done.stderr_text(), "seen\nseen\nseen\n");
}

#[test]
fn stdout_of_failed_attempt_is_discarded() {
    let test_dir = TestDir::new();
    let script = r#"echo "of attempt $DC_ATTEMPT"; [ $DC_ATTEMPT != 1 ] || kill -9 $$"#;
    test_dir.dcrun("-q -n 2 --result stdout --merge concat:out").shell_kernel(script).run().assert_status(0);
    assert_eq!(merged(&test_dir), "of attempt 2\nof attempt 2\n");
    let done = test_dir
        .dcrun("-n 1 --result stdout --keep --spool job")
        .shell_kernel("echo x; exit 3")
        .run()
        .assert_status(3);
    let left =
        Vec::from_iter(fs::read_dir(test_dir.path("job/result")).unwrap().map(|it| it.unwrap().file_name()));
    assert_eq!(left, ["00000000.printed"], "{done}");
}

#[test]
fn output_from_before_a_save_is_not_lost_in_silence() {
    for options in ["--result stdout --merge concat:out", "--merge table:out"] {
        for (before, status) in [("echo a=1", 125), ("true", 0)] {
            let test_dir = TestDir::new();
            let script = format!(
                "[ $DC_ATTEMPT != 1 ] || {{ {before}; echo | dcspool save --step 1; kill -9 $$; }}; echo b=2"
            );
            test_dir.dcrun(&format!("-n 1 {options}")).shell_kernel(&script).run().assert_status(status);
            assert_eq!(test_dir.path("out").exists(), status == 0);
        }
    }
}

#[test]
fn output_from_before_a_save_is_not_lost_with_the_starter() {
    let test_dir = TestDir::new();
    let script = "[ $DC_ATTEMPT != 1 ] || { echo a; echo | dcspool save --step 1; sleep 600; }; echo b";
    let options = "-n 1 --restarts 1 --spool job --result stdout --merge concat:out";
    let run = test_dir.dcrun(options).shell_kernel(script).start();
    let is_saved = || {
        let files = fs::read_dir(test_dir.path("job/ckpt/00000000")).into_iter().flatten().flatten();
        files.into_iter().any(|file| file.path().extension() == Some("ckpt".as_ref()))
    };
    until("the save", || (is_saved() && test_dir.path("job/result/00000000.printed").exists()).then_some(()));
    process::signal(run.wait_for_child("dc-starter").pid, Signal::SIGKILL);
    run.finish().assert_status(125).assert_stderr(&["has gone on from a save"]);
    assert!(!test_dir.path("out").exists());
}

#[test]
fn stdout_result_survives_killed_rank() {
    let test_dir = TestDir::new();
    let run = job(&test_dir).start();
    for line in test_dir.wait_for_logged("start", 2) {
        process::signal(line[2].parse().unwrap(), Signal::SIGKILL);
    }
    let _ = test_dir.wait_for_logged("start", 4);
    test_dir.write("go", "");
    run.finish().assert_status(0);
    assert_eq!(merged(&test_dir), expected());
}

#[test]
fn stdout_result_survives_killed_starter() {
    let test_dir = TestDir::new();
    let run = job(&test_dir).start();
    let _ = test_dir.wait_for_logged("start", 2);
    process::signal(run.wait_for_child("dc-starter").pid, Signal::SIGKILL);
    let _ = test_dir.wait_for_logged("start", 4);
    test_dir.write("go", "");
    run.finish().assert_status(0);
    assert_eq!(merged(&test_dir), expected());
}

#[test]
fn stdout_result_survives_repeated_dcrun_kills() {
    let test_dir = TestDir::new();
    job(&test_dir).start().kill_when(|| drop(test_dir.wait_for_logged("start", 2)));
    test_dir.assert_no_processes();
    for more in 2..5 {
        test_dir
            .dcrun("--resume job")
            .start()
            .kill_when(|| drop(test_dir.wait_for_logged("start", 2 * more)));
        test_dir.assert_no_processes();
    }
    test_dir.write("go", "");
    // Killed while subtasks are ending.
    test_dir.dcrun("--resume job").start().kill_when(|| drop(test_dir.wait_for_logged("start", 11)));
    test_dir.assert_no_processes();
    if test_dir.path("job/job").exists() {
        test_dir.dcrun("--resume job").run().assert_status(0);
    }
    assert_eq!(merged(&test_dir), expected());
}

#[test]
fn result_stdout_rejects_kernel_that_commits_a_result() {
    let test_dir = TestDir::new();
    let script = "echo x; echo y | dcspool result";
    let done = test_dir
        .dcrun("-n 1 --result stdout --merge concat:out")
        .shell_kernel(script)
        .run()
        .assert_status(125);
    let done = done.assert_stderr_line(&["subtask 0 has committed a result", "--result stdout"]);
    done.assert_stderr_line(&["subtask 0", "not started again"]);
}

#[test]
fn result_stdout_rejects_conflicting_options() {
    let test_dir = TestDir::new();
    test_dir
        .dcrun("-n 1 --result stdout -o out true")
        .run()
        .assert_status(125)
        .assert_stderr(&["--result stdout and -o"]);
    test_dir.write("mask", "P1\n2 1\n1 1\n");
    let done =
        test_dir.dcrun("--result stdout --domain mask --merge grid:g.npy true").run().assert_status(125);
    done.assert_stderr(&["--merge concat"]);
    test_dir.dcrun("-n 1 --result stderr true").run().assert_status(125).assert_stderr(&["stdout"]);
    test_dir.assert_no_leftovers();
    // Standard error may go to a file at the same time.
    let ask = test_dir.dcrun("-q -n 1 --result stdout --merge concat:out -e err");
    ask.shell_kernel("echo x; echo y >&2").run().assert_status(0);
    assert_eq!(
        (merged(&test_dir), fs::read_to_string(test_dir.path("err")).unwrap()),
        ("x\n".into(), "y\n".into())
    );
}

/// A result of 200 MB is written to disk as it arrives.
#[test]
fn large_stdout_result_is_streamed_to_disk() {
    let test_dir = TestDir::new();
    let script = "head -c 200000000 /dev/zero; echo start >>\"$NOTES\"; until [ -e go ]; do sleep 0.01; done";
    let run = test_dir.dcrun("-q -n 1 --result stdout --merge concat:out").shell_kernel(script).start();
    let _ = test_dir.wait_for_logged("start", 1);
    let peak = process::peak_kib(run.wait_for_child("dc-starter").pid).unwrap();
    test_dir.write("go", "");
    run.finish().assert_status(0);
    assert_eq!(fs::metadata(test_dir.path("out")).unwrap().len(), 200_000_000);
    assert!(peak < 64 << 10, "{peak} KiB");
}

/// A detached process that holds the pipe does not delay the result.
#[test]
fn pipe_held_by_detached_process_does_not_delay_result() {
    let test_dir = TestDir::new();
    let ask =
        test_dir.dcrun("-n 2 --result stdout --merge concat:out").arg(fixture("detach")).args("end hold");
    let done = ask.run().assert_status(0);
    assert_eq!(test_dir.logged("detached").len(), 2, "{done}");
    test_dir.assert_no_processes();
}

/// Without free space the subtask fails with a message that names the file, and no partial result is left.
#[test]
fn full_disk_fails_stdout_result_cleanly() {
    let test_dir = TestDir::new();
    fs::create_dir(test_dir.path("disk")).unwrap();
    if test_dir.command("unshare").args("-rm true").run().code() != 0 {
        dc_test_support::skip!("no user namespaces here");
        return;
    }
    let script = r#"mount -t tmpfs -o size=2m none disk || exit 99
        dcrun -n 1 --spool disk/job --keep --result stdout head -c 9000000 /dev/zero; echo "status $?"
        find disk -name '.tmp*'"#;
    let done = test_dir.command("unshare").args("-rm sh -c").arg(script).run().assert_status(0);
    assert_eq!(done.stdout_text(), "status 125\n", "{done}");
    done.assert_stderr(&["No space left"]);
}
