//! Processes that ranks leave running: they may finish their work, and are killed and named if they do not.
#![allow(clippy::unwrap_used, clippy::expect_used)] // A test fails by a panic.

use crate::harness::{Job, proc};
use dc_model::wire::{FromStarter, Sink, StreamPlan};
use dc_model::{LaunchStage, Outcome};
use dc_test_support::process;
use nix::sys::stat::Mode;
use std::time::Instant;

/// Makes a FIFO on which a script waits until the test writes to it.
fn gate(job: &Job, name: &str) -> std::path::PathBuf {
    let path = job.dir.path().join(name);
    nix::unistd::mkfifo(&path, Mode::S_IRWXU).unwrap();
    path
}

fn notice(job: &mut Job) -> String {
    job.wait_for(|m| match m {
        FromStarter::Notice { text } => Some(text.clone()),
        _ => None,
    })
}

fn result_len(job: &mut Job, subtask: u32) -> (Outcome, Option<u64>) {
    job.wait_for(|m| match m {
        FromStarter::Ended { subtask: s, outcome, result, .. } if s.0 == subtask => {
            Some((*outcome, result.map(|meta| meta.len)))
        }
        _ => None,
    })
}

/// Uses the CPU until the file `go` exists, then writes another.
const WORK: &str = "(while ! test -e go; do :; done; echo end > written; echo end) &";

#[test]
fn what_works_is_waited_for_and_its_output_counts() {
    let mut job = Job::shell();
    job.run(0, &format!("{WORK} echo begun"));
    let pid = job.started(0) as i32;
    proc::until("the end of the script", || !process::lives(pid));
    assert_eq!(job.said(), "begun\n");
    // Other ranks are served meanwhile.
    job.run(1, "exit 4");
    assert_eq!(job.ended(1), Outcome::Exited(4));
    std::fs::write(job.dir.path().join("go"), "").unwrap();
    assert_eq!(job.ended(0), Outcome::Exited(0));
    assert_eq!(job.text(0, false), "end\n");
    assert_eq!(std::fs::read_to_string(job.dir.path().join("written")).unwrap(), "end\n");
}

#[test]
fn a_result_has_the_end_that_is_written_behind_the_script() {
    let mut job = Job::with(|hello| {
        hello.streams = StreamPlan { stdout: Sink::Result, ..StreamPlan::default() };
    });
    job.run(0, &format!("{WORK} echo begun"));
    let pid = job.started(0) as i32;
    proc::until("the end of the script", || !process::lives(pid));
    std::fs::write(job.dir.path().join("go"), "").unwrap();
    assert_eq!(result_len(&mut job, 0), (Outcome::Exited(0), Some("begun\nend\n".len() as u64)));
}

#[test]
fn cores_are_free_while_a_result_is_on_its_way_to_the_disk() {
    let mut job = Job::with(|hello| {
        hello.streams = StreamPlan { stdout: Sink::Result, ..StreamPlan::default() };
    });
    job.run(0, "echo all");
    job.run(1, "echo none; exit 3");
    let mut told = Vec::new();
    job.wait_for(|m| {
        match m {
            FromStarter::Vacated { subtask, .. } => told.push(("vacated", subtask.0)),
            FromStarter::Ended { subtask, .. } => told.push(("ended", subtask.0)),
            _ => {}
        }
        (told.iter().filter(|(what, _)| *what == "ended").count() == 2).then_some(())
    });
    told.retain(|(_, subtask)| *subtask == 0);
    assert_eq!(told, [("vacated", 0), ("ended", 0)]);
}

#[test]
fn what_still_works_after_the_grace_is_killed_named_and_a_failure() {
    let mut job = Job::with(|hello| hello.grace_ms = 300);
    job.run(0, "(while :; do :; done) & echo $! > left; exit 0");
    let outcome = job.ended(0);
    assert!(matches!(outcome, Outcome::NotLaunched { stage: LaunchStage::Output, .. }), "{outcome}");
    let left = proc::number_in(&job.dir.path().join("left"));
    let told = notice(&mut job);
    assert!(told.starts_with("subtask 0 (rank 0) left 1 process behind"), "{told}");
    assert!(told.contains(&format!("sh (pid {left})")) && told.contains("failed"), "{told}");
    proc::until("its end", || !process::lives(left));
}

#[test]
fn what_is_idle_is_killed_soon_and_named() {
    let mut job = Job::shell();
    job.run(0, "sleep 600 & echo $! > left; exit 3");
    assert_eq!(job.ended(0), Outcome::Exited(3), "the status stays");
    let left = proc::number_in(&job.dir.path().join("left"));
    let told = notice(&mut job);
    assert!(told.contains(&format!("sleep (pid {left})")) && told.contains("`wait`"), "{told}");
    proc::until("its end", || !process::lives(left));
}

#[test]
fn a_result_that_an_idle_process_could_still_write_to_is_not_committed() {
    let mut job = Job::with(|hello| {
        hello.streams = StreamPlan { stdout: Sink::Result, ..StreamPlan::default() };
    });
    job.run(0, "(sleep 600; echo end) & echo begun");
    let (outcome, result) = result_len(&mut job, 0);
    assert!(matches!(outcome, Outcome::NotLaunched { stage: LaunchStage::Result, .. }), "{outcome}");
    assert_eq!(result, None);
    job.run(1, "sleep 600 >/dev/null & echo all");
    assert_eq!(result_len(&mut job, 1), (Outcome::Exited(0), Some(4)));
}

#[test]
fn the_grace_is_the_whole_groups() {
    let mut job = Job::shell();
    gate(&job, "save");
    // The outer shell dies of the signal; the program that it runs saves its state.
    let program =
        "trap 'read x < save; echo saved > state; exit 0' TERM; echo ready; while :; do sleep 0.01; done";
    std::fs::write(job.dir.path().join("program"), program).unwrap();
    job.run(0, "sh program; echo never");
    let pid = job.started(0) as i32;
    assert_eq!(job.said(), "ready\n");
    job.stop(0, 1, 15);
    proc::until("the shell's end", || !process::lives(pid));
    std::fs::write(job.dir.path().join("save"), "\n").unwrap();
    assert_eq!(job.ended_fully(0), (Outcome::Signalled(15), true));
    assert_eq!(std::fs::read_to_string(job.dir.path().join("state")).unwrap(), "saved\n");
}

#[test]
fn background_processes_that_ignore_an_interrupt_are_terminated() {
    let mut job = Job::with(|hello| hello.grace_ms = 600_000);
    // The shell is already waiting when it prints "ready": between two commands it could miss the signal.
    let ready = "(echo ready; exec sleep 600); echo never";
    job.run(0, &format!("trap '' INT; sleep 600 & trap - INT; echo $! > left; {ready}"));
    assert_eq!(job.said(), "ready\n");
    let left = proc::number_in(&job.dir.path().join("left"));
    job.stop(0, 1, 2);
    assert_eq!(job.ended_fully(0), (Outcome::Signalled(2), true));
    proc::until("its end", || !process::lives(left));
}

#[test]
fn little_by_little_is_waited_for_too() {
    let mut job = Job::shell();
    job.run(0, "(for i in 1 2 3 4 5 6; do sleep 0.3; echo $i >> written; done) & exit 0");
    assert_eq!(job.ended(0), Outcome::Exited(0));
    assert_eq!(std::fs::read_to_string(job.dir.path().join("written")).unwrap(), "1\n2\n3\n4\n5\n6\n");
}

#[test]
fn who_is_left_after_a_stop_is_killed_when_the_grace_is_over() {
    let mut job = Job::with(|hello| hello.grace_ms = 300);
    job.run(0, "(trap '' TERM; echo $$ ready; exec sleep 600) & wait");
    let pid = job.started(0) as i32;
    job.said();
    let begin = Instant::now();
    job.stop(0, 1, 15);
    assert_eq!(job.ended_fully(0), (Outcome::Signalled(15), true));
    assert!(begin.elapsed().as_millis() >= 300, "the grace is its own");
    // A stop while leftover processes run is sent to them.
    job.run(1, "(trap 'echo stopped; exit' TERM; echo ready; while :; do :; done) & exit 0");
    assert_eq!(job.said(), "ready\n");
    let leader = job.started(1) as i32;
    proc::until("the scripts' ends", || !process::lives(leader) && !process::lives(pid));
    job.stop(1, 1, 15);
    assert_eq!(job.said(), "stopped\n");
    assert_eq!(job.ended_fully(1), (Outcome::Exited(0), true));
}
