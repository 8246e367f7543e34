//! Pipes in place of files: read like files, left intact if not read, and never a reason to hang.

use dc_integration::{TestDir, until};
use nix::sys::signal::Signal;
use std::fs;

fn with_pipe() -> TestDir {
    let test_dir = TestDir::new();
    let _ = test_dir.command("mkfifo").arg("pipe").run().assert_status(0);
    test_dir
}

/// Standard input that a program has not read is left for the next one, as without dcrun.
#[test]
fn unread_stdin_stays_in_the_pipe() {
    let test_dir = TestDir::new();
    let said =
        |script: &str| test_dir.command("sh").arg("-c").arg(script).run().assert_status(0).stdout_text();
    let each = |kernel: &str| {
        said(&format!("printf '1\\n2\\n3\\n' | while read x; do dcrun -q -n 1 {kernel}; echo $x; done"))
    };
    assert_eq!(each("true"), "1\n2\n3\n");
    assert_eq!(each("cat"), "2\n3\n1\n");
    // More than a pipe holds: exactly the bytes that were read are consumed.
    let script = "seq 100000 >all; cat all | { dcrun -q -n 1 head -c 200000 >one; cat >rest; }; cat one rest | cmp - all";
    assert_eq!(said(script), "");
    assert_eq!(fs::metadata(test_dir.path("one")).unwrap().len(), 200_000);
}

#[test]
fn a_domain_from_a_pipe_can_be_read_by_ranks_and_by_a_resume() {
    let test_dir = TestDir::new();
    test_dir.write("mask.pbm", "P1\n4 2\n0 1 1 0\n1 1 1 0\n");
    let script = "cat mask.pbm | dcrun -q -n 1 --spool job --domain /dev/stdin sh -c 'cmp \"$DC_DOMAIN\" mask.pbm && test -e good'";
    test_dir.command("sh").arg("-c").arg(script).run().assert_status(1);
    test_dir.write("good", "");
    test_dir.dcrun("--resume job").run().assert_status(0);
    assert!(!test_dir.path("job").exists());
}

#[test]
fn subtask_list_is_read_from_a_pipe() {
    let test_dir = with_pipe();
    let script = "echo 'a 1 hello' >pipe & dcrun -q --subtasks pipe echo";
    assert_eq!(test_dir.command("sh").arg("-c").arg(script).run().assert_status(0).stdout_text(), "hello\n");
}

/// A command that waits for the pipe's other end can be interrupted.
#[test]
fn wait_for_unopened_fifo_can_be_interrupted() {
    let test_dir = with_pipe();
    for options in ["--subtasks pipe", "--domain pipe"] {
        for signal in [Signal::SIGTERM, Signal::SIGINT] {
            let run = test_dir.dcrun(options).arg("true").start();
            let pid = run.pid();
            let waits = || {
                let waits = fs::read_to_string(format!("/proc/{pid}/wchan")).ok()?;
                (waits == "wait_for_partner").then_some(())
            };
            until("dcrun to wait for a writer", waits);
            run.signal(signal);
            assert_eq!(run.finish().code(), 128 + signal as i32, "{options}");
        }
    }
    test_dir.assert_no_leftovers();
}

#[test]
fn json_events_can_go_to_a_fifo() {
    let test_dir = with_pipe();
    let done = test_dir.dcrun("-n 1 --json=pipe echo hi").run().assert_status(0);
    assert_eq!(done.stdout_text(), "hi\n");
    let _ = done.assert_stderr_line(&["dcrun: ", "pipe", "no reader"]);
    let script =
        "cat pipe >events & dcrun -n 1 --json=pipe true; wait; dcrun -n 1 --json=/dev/stdout true >>events";
    test_dir.command("sh").arg("-c").arg(script).run().assert_status(0);
    let events = fs::read_to_string(test_dir.path("events")).unwrap();
    assert_eq!(events.matches(r#""event":"plan""#).count(), 2, "{events}");
    assert_eq!(events.matches(r#""event":"end""#).count(), 2, "{events}");
}
