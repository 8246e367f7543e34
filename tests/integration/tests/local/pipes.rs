//! Pipes in place of files: read like files, left intact if not read, and never a reason to hang.

use dc_integration::{Scratch, until};
use nix::sys::signal::Signal;
use std::fs;

fn with_pipe() -> Scratch {
    let place = Scratch::new();
    let _ = place.ask("mkfifo").arg("pipe").run().ends_with(0);
    place
}

/// Standard input that a program has not read is left for the next one, as without dcrun.
#[test]
fn what_no_rank_reads_stays_in_the_pipe() {
    let place = Scratch::new();
    let said = |script: &str| place.ask("sh").arg("-c").arg(script).run().ends_with(0).out();
    let each = |kernel: &str| {
        said(&format!("printf '1\\n2\\n3\\n' | while read x; do dcrun -q -n 1 {kernel}; echo $x; done"))
    };
    assert_eq!(each("true"), "1\n2\n3\n");
    assert_eq!(each("cat"), "2\n3\n1\n");
    // More than a pipe holds: exactly the bytes that were read are consumed.
    let script = "seq 100000 >all; cat all | { dcrun -q -n 1 head -c 200000 >one; cat >rest; }; cat one rest | cmp - all";
    assert_eq!(said(script), "");
    assert_eq!(fs::metadata(place.path("one")).unwrap().len(), 200_000);
}

#[test]
fn a_domain_from_a_pipe_can_be_read_by_ranks_and_by_a_resume() {
    let place = Scratch::new();
    place.write("mask.pbm", "P1\n4 2\n0 1 1 0\n1 1 1 0\n");
    let script = "cat mask.pbm | dcrun -q -n 1 --spool job --domain /dev/stdin sh -c 'cmp \"$DC_DOMAIN\" mask.pbm && test -e good'";
    place.ask("sh").arg("-c").arg(script).run().ends_with(1);
    place.write("good", "");
    place.dcrun("--resume job").run().ends_with(0);
    assert!(!place.path("job").exists());
}

#[test]
fn a_list_from_a_pipe() {
    let place = with_pipe();
    let script = "echo 'a 1 hello' >pipe & dcrun -q --subtasks pipe echo";
    assert_eq!(place.ask("sh").arg("-c").arg(script).run().ends_with(0).out(), "hello\n");
}

/// A command that waits for the pipe's other end can be interrupted.
#[test]
fn a_pipe_without_another_end_can_be_left() {
    let place = with_pipe();
    for options in ["--subtasks pipe", "--domain pipe"] {
        for signal in [Signal::SIGTERM, Signal::SIGINT] {
            let run = place.dcrun(options).arg("true").start();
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
    place.nothing_is_left();
}

#[test]
fn events_into_a_pipe() {
    let place = with_pipe();
    let done = place.dcrun("-n 1 --json=pipe echo hi").run().ends_with(0);
    assert_eq!(done.out(), "hi\n");
    let _ = done.says_in_a_line(&["dcrun: ", "pipe", "no reader"]);
    let script =
        "cat pipe >events & dcrun -n 1 --json=pipe true; wait; dcrun -n 1 --json=/dev/stdout true >>events";
    place.ask("sh").arg("-c").arg(script).run().ends_with(0);
    let events = fs::read_to_string(place.path("events")).unwrap();
    assert_eq!(events.matches(r#""event":"plan""#).count(), 2, "{events}");
    assert_eq!(events.matches(r#""event":"end""#).count(), 2, "{events}");
}
