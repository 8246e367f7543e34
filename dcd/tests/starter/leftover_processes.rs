//! Processes that ranks leave running: they may finish their work, and are killed and named if they do not.

use crate::harness::{StarterHarness, proc};
use dc_model::wire::{EndReport, FromStarter, OutputSink, StreamPlan};
use dc_model::{LaunchStage, Outcome};
use dc_test_support::process;
use nix::sys::stat::Mode;
use std::time::Instant;

/// Makes a FIFO on which a script waits until the test writes to it.
fn make_fifo(job: &StarterHarness, name: &str) -> std::path::PathBuf {
    let path = job.dir.path().join(name);
    nix::unistd::mkfifo(&path, Mode::S_IRWXU).unwrap();
    path
}

fn notice(job: &mut StarterHarness) -> String {
    job.wait_for(|m| match m {
        FromStarter::Notice { text } => Some(text.clone()),
        _ => None,
    })
}

fn result_len(job: &mut StarterHarness, subtask: u32) -> (Outcome, Option<u64>) {
    job.wait_for(|m| match m {
        FromStarter::Ended(EndReport { subtask: s, outcome, result, .. }) if s.0 == subtask => {
            Some((*outcome, result.map(|meta| meta.len)))
        }
        _ => None,
    })
}

/// Uses the CPU until the file `go` exists, then writes another.
const BACKGROUND_WORK: &str = "(while ! test -e go; do :; done; echo end > written; echo end) &";

#[test]
fn busy_background_process_is_awaited_with_its_output() {
    let mut job = StarterHarness::shell();
    job.run(0, &format!("{BACKGROUND_WORK} echo begun"));
    let pid = job.wait_for_start(0) as i32;
    proc::until("the end of the script", || !process::is_alive(pid));
    assert_eq!(job.next_stdout(), "begun\n");
    // Other ranks are served meanwhile.
    job.run(1, "exit 4");
    assert_eq!(job.wait_for_end(1), Outcome::Exited(4));
    std::fs::write(job.dir.path().join("go"), "").unwrap();
    assert_eq!(job.wait_for_end(0), Outcome::Exited(0));
    assert_eq!(job.text(0, false), "end\n");
    assert_eq!(std::fs::read_to_string(job.dir.path().join("written")).unwrap(), "end\n");
}

#[test]
fn result_includes_output_written_after_the_script_exits() {
    let mut job = StarterHarness::with(|hello| {
        hello.streams = StreamPlan { stdout: OutputSink::Result, ..StreamPlan::default() };
    });
    job.run(0, &format!("{BACKGROUND_WORK} echo begun"));
    let pid = job.wait_for_start(0) as i32;
    proc::until("the end of the script", || !process::is_alive(pid));
    std::fs::write(job.dir.path().join("go"), "").unwrap();
    assert_eq!(result_len(&mut job, 0), (Outcome::Exited(0), Some("begun\nend\n".len() as u64)));
}

#[test]
fn cores_are_freed_before_the_result_is_durable() {
    let mut job = StarterHarness::with(|hello| {
        hello.streams = StreamPlan { stdout: OutputSink::Result, ..StreamPlan::default() };
    });
    job.run(0, "echo all");
    job.run(1, "echo none; exit 3");
    let mut reported = Vec::new();
    job.wait_for(|m| {
        match m {
            FromStarter::Vacated { subtask, .. } => reported.push(("vacated", subtask.0)),
            FromStarter::Ended(EndReport { subtask, .. }) => reported.push(("ended", subtask.0)),
            _ => {}
        }
        (reported.iter().filter(|(what, _)| *what == "ended").count() == 2).then_some(())
    });
    reported.retain(|(_, subtask)| *subtask == 0);
    assert_eq!(reported, [("vacated", 0), ("ended", 0)]);
}

#[test]
fn process_busy_after_the_grace_is_killed_and_fails_the_attempt() {
    let mut job = StarterHarness::with(|hello| hello.grace_ms = 300);
    job.run(0, "(while :; do :; done) & echo $! > left; exit 0");
    let outcome = job.wait_for_end(0);
    assert!(matches!(outcome, Outcome::NotLaunched { stage: LaunchStage::Output, .. }), "{outcome}");
    let left = proc::number_in(&job.dir.path().join("left"));
    let reported = notice(&mut job);
    assert!(reported.starts_with("subtask 0 (rank 0) left 1 process behind"), "{reported}");
    assert!(reported.contains(&format!("sh (pid {left})")) && reported.contains("failed"), "{reported}");
    proc::until("its end", || !process::is_alive(left));
}

#[test]
fn idle_leftover_process_is_killed_and_reported() {
    let mut job = StarterHarness::shell();
    job.run(0, "sleep 600 & echo $! > left; exit 3");
    assert_eq!(job.wait_for_end(0), Outcome::Exited(3), "the status stays");
    let left = proc::number_in(&job.dir.path().join("left"));
    let reported = notice(&mut job);
    assert!(reported.contains(&format!("sleep (pid {left})")) && reported.contains("`wait`"), "{reported}");
    proc::until("its end", || !process::is_alive(left));
}

#[test]
fn a_result_that_an_idle_process_could_still_write_to_is_not_committed() {
    let mut job = StarterHarness::with(|hello| {
        hello.streams = StreamPlan { stdout: OutputSink::Result, ..StreamPlan::default() };
    });
    job.run(0, "(sleep 600; echo end) & echo begun");
    let (outcome, result) = result_len(&mut job, 0);
    assert!(matches!(outcome, Outcome::NotLaunched { stage: LaunchStage::Result, .. }), "{outcome}");
    assert_eq!(result, None);
    job.run(1, "sleep 600 >/dev/null & echo all");
    assert_eq!(result_len(&mut job, 1), (Outcome::Exited(0), Some(4)));
}

#[test]
fn grace_period_covers_the_whole_process_group() {
    let mut job = StarterHarness::shell();
    make_fifo(&job, "save");
    // The outer shell dies of the signal; the program that it runs saves its state.
    let program =
        "trap 'read x < save; echo saved > state; exit 0' TERM; echo ready; while :; do sleep 0.01; done";
    std::fs::write(job.dir.path().join("program"), program).unwrap();
    job.run(0, "sh program; echo never");
    let pid = job.wait_for_start(0) as i32;
    assert_eq!(job.next_stdout(), "ready\n");
    job.stop(0, 1, 15);
    proc::until("the shell's end", || !process::is_alive(pid));
    std::fs::write(job.dir.path().join("save"), "\n").unwrap();
    assert_eq!(job.wait_for_end_and_stopped(0), (Outcome::Signalled(15), true));
    assert_eq!(std::fs::read_to_string(job.dir.path().join("state")).unwrap(), "saved\n");
}

#[test]
fn background_processes_that_ignore_an_interrupt_are_terminated() {
    let mut job = StarterHarness::with(|hello| hello.grace_ms = 600_000);
    // The shell is already waiting when it prints "ready": between two commands it could miss the signal.
    let ready = "(echo ready; exec sleep 600); echo never";
    job.run(0, &format!("trap '' INT; sleep 600 & trap - INT; echo $! > left; {ready}"));
    assert_eq!(job.next_stdout(), "ready\n");
    let left = proc::number_in(&job.dir.path().join("left"));
    job.stop(0, 1, 2);
    assert_eq!(job.wait_for_end_and_stopped(0), (Outcome::Signalled(2), true));
    proc::until("its end", || !process::is_alive(left));
}

#[test]
fn intermittently_active_process_is_awaited() {
    let mut job = StarterHarness::shell();
    job.run(0, "(for i in 1 2 3 4 5 6; do sleep 0.3; echo $i >> written; done) & exit 0");
    assert_eq!(job.wait_for_end(0), Outcome::Exited(0));
    assert_eq!(std::fs::read_to_string(job.dir.path().join("written")).unwrap(), "1\n2\n3\n4\n5\n6\n");
}

#[test]
fn processes_left_after_a_stop_are_killed_after_the_grace() {
    let mut job = StarterHarness::with(|hello| hello.grace_ms = 300);
    job.run(0, "(trap '' TERM; echo $$ ready; exec sleep 600) & wait");
    let pid = job.wait_for_start(0) as i32;
    job.next_stdout();
    let start_time = Instant::now();
    job.stop(0, 1, 15);
    assert_eq!(job.wait_for_end_and_stopped(0), (Outcome::Signalled(15), true));
    assert!(start_time.elapsed().as_millis() >= 300, "the grace is its own");
    // A stop while leftover processes run is sent to them.
    job.run(1, "(trap 'echo stopped; exit' TERM; echo ready; while :; do :; done) & exit 0");
    assert_eq!(job.next_stdout(), "ready\n");
    let leader = job.wait_for_start(1) as i32;
    proc::until("the scripts' ends", || !process::is_alive(leader) && !process::is_alive(pid));
    job.stop(1, 1, 15);
    assert_eq!(job.next_stdout(), "stopped\n");
    assert_eq!(job.wait_for_end_and_stopped(1), (Outcome::Exited(0), true));
}
