//! Prelaunched attempts: they start only when their predecessor has ended, at once if it already has, and never if they
//! are stopped first.

use crate::harness::{StarterHarness, proc, shell_launch};
use dc_host::process::children;
use dc_host::process::syscalls::signal_process;
use dc_model::wire::{EndReport, FromStarter};
use dc_model::{Attempt, CpuSet, Outcome, SubtaskId};
use dc_test_support::process;
use nix::unistd::Pid;

/// A job in which subtask 0 runs until something is written to the pipe `wait`.
fn job_with_blocked_rank() -> StarterHarness {
    let mut job = StarterHarness::shell();
    nix::unistd::mkfifo(&job.dir.path().join("wait"), nix::sys::stat::Mode::S_IRWXU).unwrap();
    job.run(0, "read x < wait; echo first > order");
    job.wait_for_start(0);
    job
}

fn launch_after(subtask: u32, predecessor: u32, script: &str) -> dc_model::wire::AttemptLaunch {
    let mut launch = shell_launch(subtask, script);
    launch.predecessor = Some((SubtaskId(predecessor), Attempt(1)));
    launch
}

fn release(job: &StarterHarness) {
    std::fs::write(job.dir.path().join("wait"), "\n").unwrap();
}

#[test]
fn prelaunched_attempt_runs_after_its_predecessor() {
    let mut job = job_with_blocked_rank();
    job.launch(launch_after(1, 0, "cat order; echo second"));
    // A launch that follows no attempt, or an unknown one, does not wait.
    job.launch(launch_after(2, 9, "exit 7"));
    assert_eq!(job.wait_for_end(2), Outcome::Exited(7));
    assert!(!job.dir.path().join("order").exists());
    release(&job);
    assert_eq!(job.wait_for_end(1), Outcome::Exited(0));
    assert_eq!(job.text(1, false), "first\nsecond\n");
}

#[test]
fn prelaunched_attempt_runs_after_its_predecessor_is_killed() {
    let mut job = job_with_blocked_rank();
    job.launch(launch_after(1, 0, "exit 5"));
    job.stop(0, 1, 9);
    assert_eq!(job.wait_for_end(0), Outcome::Signalled(9));
    assert_eq!(job.wait_for_end(1), Outcome::Exited(5));
}

#[test]
fn stopped_prelaunched_attempt_never_runs() {
    let mut job = job_with_blocked_rank();
    job.launch(launch_after(1, 0, "touch ran"));
    job.stop(1, 1, 15);
    assert_eq!(job.wait_for_end_and_stopped(1), (Outcome::Signalled(15), true));
    release(&job);
    assert_eq!(job.wait_for_end(0), Outcome::Exited(0));
    assert!(!job.dir.path().join("ran").exists());
}

#[test]
fn stop_racing_with_the_release_still_stops_the_attempt() {
    // The stop races with the predecessor's end: the attempt either never ran, or was killed.
    let seed = std::process::id();
    println!("seed {seed}");
    let mut random = seed;
    let mut ran = 0;
    for round in 0..60 {
        let mut job = job_with_blocked_rank();
        nix::unistd::mkfifo(&job.dir.path().join("never"), nix::sys::stat::Mode::S_IRWXU).unwrap();
        job.launch(launch_after(1, 0, ": > went; read x < never"));
        release(&job);
        random = random.wrapping_mul(1_664_525).wrapping_add(1_013_904_223);
        (0..random % 400_000).for_each(|_| std::hint::spin_loop());
        job.stop(1, 1, 9);
        assert_eq!(job.wait_for_end_and_stopped(1), (Outcome::Signalled(9), true), "round {round}");
        assert_eq!(job.wait_for_end(0), Outcome::Exited(0), "round {round}");
        ran += u32::from(job.dir.path().join("went").exists());
    }
    println!("{ran} of 60 had run");
}

#[test]
fn chain_of_prelaunched_attempts_runs_in_order() {
    let mut job = job_with_blocked_rank();
    for subtask in 1..40 {
        let mut launch = launch_after(
            subtask,
            subtask - 1,
            &format!("read n < order; test $n = {subtask} && echo $((n+1)) > order"),
        );
        if subtask == 1 {
            launch = launch_after(1, 0, "echo 2 > order");
        }
        job.launch(launch);
    }
    release(&job);
    for subtask in 1..40 {
        assert_eq!(job.wait_for_end(subtask), Outcome::Exited(0), "subtask {subtask}");
    }
}

#[test]
fn two_attempts_with_one_predecessor_both_run() {
    let mut job = job_with_blocked_rank();
    job.launch(launch_after(1, 0, "exit 3"));
    job.launch(launch_after(2, 0, "exit 4"));
    release(&job);
    assert_eq!((job.wait_for_end(1), job.wait_for_end(2)), (Outcome::Exited(3), Outcome::Exited(4)));
}

/// The process that is held before its exec: the starter's child that does not belong to subtask 0.
fn held(job: &StarterHarness, first: i32) -> Pid {
    let mut held = None;
    proc::until("a held process", || {
        let children = children::children_of(job.starter.pid).unwrap();
        held = children.into_iter().find(|pid| pid.as_raw() != first);
        held.is_some()
    });
    held.unwrap()
}

/// A held process is killed after it was released, and before its exec.
#[test]
fn attempt_killed_before_exec_is_reported_as_ended() {
    let mut job = StarterHarness::shell();
    nix::unistd::mkfifo(&job.dir.path().join("wait"), nix::sys::stat::Mode::S_IRWXU).unwrap();
    job.run(0, "read x < wait");
    let first = job.wait_for_start(0) as i32;
    job.launch(launch_after(1, 0, "touch ran"));
    let pid = held(&job, first);
    proc::until("the held one to be stopped", || {
        let _ = signal_process(pid, nix::libc::SIGSTOP as u8);
        process::state(pid.as_raw()) == Some('T')
    });
    release(&job);
    assert_eq!(job.wait_for_end(0), Outcome::Exited(0));
    signal_process(pid, 9).unwrap();
    assert_eq!(job.wait_for_end_and_stopped(1), (Outcome::Signalled(9), false));
    assert!(!job.dir.path().join("ran").exists());
    // The starter still works.
    job.run(2, "exit 4");
    assert_eq!(job.wait_for_end(2), Outcome::Exited(4));
}

/// The attempt's CPUs went offline after they were chosen: it runs unbound, like one that was not prelaunched.
#[test]
fn prelaunched_attempt_with_offline_cpus_runs_unbound() {
    let mut job = job_with_blocked_rank();
    let mut launch = launch_after(1, 0, "cat order; echo second");
    launch.cpus = CpuSet::from_iter([60_000]);
    job.launch(launch);
    release(&job);
    let reported = job.wait_for(|message| match message {
        FromStarter::BindingChanged { subtask, .. } => Some(*subtask),
        FromStarter::Ended(EndReport { subtask: SubtaskId(1), outcome, .. }) => {
            panic!("not reported: {outcome}")
        }
        _ => None,
    });
    assert_eq!(reported, SubtaskId(1));
    assert_eq!(job.wait_for_end(1), Outcome::Exited(0));
    assert_eq!(job.text(1, false), "first\nsecond\n");
}

#[test]
fn successor_of_a_stopped_attempt_inherits_its_predecessor() {
    let mut job = job_with_blocked_rank();
    job.launch(launch_after(1, 0, "touch ran"));
    job.launch(launch_after(2, 1, "cat order; echo third"));
    job.stop(1, 1, 15);
    assert_eq!(job.wait_for_end_and_stopped(1), (Outcome::Signalled(15), true));
    // Subtask 3 does not wait; if subtask 2 did not wait either, its end would come first.
    job.run(3, "exit 3");
    assert_eq!(job.wait_for_end(3), Outcome::Exited(3));
    release(&job);
    assert_eq!((job.wait_for_end(0), job.wait_for_end(2)), (Outcome::Exited(0), Outcome::Exited(0)));
    assert_eq!(job.text(2, false), "first\nthird\n");
    assert!(!job.dir.path().join("ran").exists());
}
