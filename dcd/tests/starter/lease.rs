//! The lease of a serving starter: at its end all ranks are killed, and the ends are reported later.
#![allow(clippy::unwrap_used, clippy::expect_used)] // A test fails by a panic.

use crate::harness::served::{LONG, Served};
use crate::harness::{DEADLINE, proc, shell};
use dc_host::process::calls::signal_process;
use dc_host::process::children;
use dc_model::lease::{LeaseTerms, OnLeaseEnd};
use dc_model::wire::{FromStarter, KnownPhase, Launch, ToStarter};
use dc_model::{Attempt, Outcome, SubtaskId};
use dc_starter::client;
use dc_starter::client::{Life, Lost};
use dc_test_support::process;
use dc_test_support::wait::{holds_within, within};
use nix::unistd::Pid;
use std::time::{Duration, Instant};

const LEASE: Duration = Duration::from_millis(400);
/// How long after the end of the lease ranks may still live, on a loaded machine.
const SMALL: Duration = Duration::from_secs(5);

/// Runs ranks that resist being killed in various ways; returns their process ids.
fn stubborn(job: &mut Served) -> Vec<i32> {
    job.run(0, "trap '' TERM INT HUP; while :; do sleep 600; done");
    job.run(
        1,
        "setsid sh -c '(sh -c \"echo \\$\\$ > escaped; exec sleep 600\") & exit 0' & wait; exec sleep 600",
    );
    let deep =
        "setsid sh -c 'trap \"\" TERM; echo $$ > deep; setsid sleep 600 & wait; wait' & wait; exec sleep 600";
    job.run(2, deep);
    job.run(3, "kill -STOP $$; exec sleep 600");
    // Prelaunched, and held until another attempt ends.
    let mut held = shell(4, "touch went");
    held.after = Some((SubtaskId(0), Attempt(1)));
    job.launch(held);
    let mut pids: Vec<i32> = (0..4).map(|n| job.started(n)).collect();
    pids.push(proc::number_in(&job.path("escaped")));
    pids.push(proc::number_in(&job.path("deep")));
    proc::until("one to be stopped", || process::state(pids[3]) == Some('T'));
    pids
}

fn all_dead_within(job: &Served, pids: &[i32], limit: Duration) {
    holds_within(limit, "all of them to be dead", || !pids.iter().any(|pid| process::lives(*pid)));
    let starter = Pid::from_raw(job.pid);
    holds_within(limit, "nothing below the starter", || {
        !children::of(starter).unwrap().iter().any(|pid| process::lives(pid.as_raw()))
    });
}

#[test]
fn when_it_ends_everything_is_dead_and_the_ends_are_told() {
    let mut job = Served::start();
    let pids = stubborn(&mut job);
    // Subtask 5 ended by itself, and is not acknowledged: the starter stays to report it.
    job.run(5, "exit 5");
    assert_eq!(job.ended(5, 1).1, Outcome::Exited(5));
    let begin = Instant::now();
    job.lease(LEASE);
    // The controlling connection is gone for good.
    job.leave();
    all_dead_within(&job, &pids, LEASE + SMALL);
    assert!(begin.elapsed() >= LEASE, "not a moment before: {:?}", begin.elapsed());
    assert!(!job.path("went").exists());
    // A new connection gets the reports.
    let state = job.join();
    assert!(state.lease_over);
    for subtask in 0..5 {
        let (_, outcome, stopped) = job.ended(subtask, 1);
        assert_eq!((outcome, stopped), (Outcome::Signalled(9), true), "subtask {subtask}");
    }
    job.notice("the lease of this node has expired");
    // Without a lease nothing is launched, and that is reported too.
    job.run(7, "touch seven");
    assert_eq!(job.ended(7, 1).1, Outcome::Signalled(9));
    // With a new lease launches work again.
    job.lease(LONG);
    job.run(8, "exit 8");
    let (seq, outcome, stopped) = job.ended(8, 1);
    assert_eq!((outcome, stopped), (Outcome::Exited(8), false));
    assert!(!job.path("seven").exists());
    job.ack(seq);
    job.leave();
    assert!(!job.join().lease_over);
    assert_eq!(job.phase(0), None);
}

/// Killed attempts are run again elsewhere: a starter with nothing else to report ends without being asked.
#[test]
fn one_that_nobody_needs_ends_with_its_lease() {
    let mut job = Served::start();
    job.run(1, "exit 0");
    let (seq, ..) = job.ended(1, 1);
    job.ack(seq);
    job.run(0, "echo half; exec sleep 600");
    let pid = job.started(0);
    // Ten such leases are longer than any wait here.
    job.lease(DEADLINE / 5);
    job.greet();
    job.leave();
    job.wait_gone();
    assert!(!process::lives(pid));
}

#[test]
fn without_a_first_one_it_ends_too() {
    let mut job = Served::with(LEASE, |_| {});
    job.run(0, "trap '' TERM; exec sleep 600");
    let pid = job.started(0);
    let (_, outcome, stopped) = job.ended(0, 1);
    assert_eq!((outcome, stopped), (Outcome::Signalled(9), true));
    assert!(!process::lives(pid));
    // Nobody acknowledges: the starter drops its reports after ten leases, and removes its files.
    assert_eq!(lost(&mut job), Lost::Ended);
    job.wait_gone();
}

fn lost(job: &mut Served) -> Lost {
    loop {
        if let Err(lost) = job.fresh() {
            return lost;
        }
    }
}

#[test]
fn a_lease_that_is_renewed_harms_nobody_and_never_grows_shorter() {
    let mut job = Served::with(Duration::from_millis(1500), |_| {});
    job.run(0, "while ! test -e go; do sleep 0.01; done; exit 3");
    job.started(0);
    for _ in 0..30 {
        job.lease(Duration::from_millis(1500));
        std::thread::sleep(Duration::from_millis(100));
    }
    job.lease(LONG);
    // A lease from an earlier message arrives late; one that is already over; and the largest possible time.
    job.lease(Duration::from_millis(1));
    job.send(&ToStarter::Lease { until_boottime_ns: 0 });
    job.send(&ToStarter::Lease { until_boottime_ns: u64::MAX });
    std::thread::sleep(Duration::from_millis(100));
    std::fs::write(job.path("go"), "").unwrap();
    let (_, outcome, stopped) = job.ended(0, 1);
    assert_eq!((outcome, stopped), (Outcome::Exited(3), false));
}

/// A starter that was suspended wakes after the end of its lease, and finds a launch.
#[test]
fn what_comes_before_its_end_and_is_seen_behind_it_is_not_launched() {
    let mut job = Served::start();
    job.run(0, "trap '' TERM; exec sleep 600");
    job.started(0);
    job.lease(LEASE);
    job.greet();
    signal_process(Pid::from_raw(job.pid), nix::libc::SIGSTOP as u8).unwrap();
    let mut newer = shell(0, "touch newer");
    newer.attempt = Attempt(2);
    job.launch(newer);
    std::thread::sleep(LEASE * 2);
    signal_process(Pid::from_raw(job.pid), nix::libc::SIGCONT as u8).unwrap();
    for attempt in [1, 2] {
        let (_, outcome, stopped) = job.ended(0, attempt);
        assert_eq!((outcome, stopped), (Outcome::Signalled(9), true), "attempt {attempt}");
    }
    assert!(!job.path("newer").exists());
}

/// The event loop hangs: a debugger holds its thread, as an unresponsive file system would. The watchdog
/// thread kills the ranks all the same.
#[test]
fn a_loop_that_hangs_does_not_keep_ranks_alive() {
    use nix::sys::ptrace;
    use nix::sys::wait::{WaitPidFlag, waitpid};
    let mut job = Served::start();
    let pids = stubborn(&mut job);
    let loop_thread = Pid::from_raw(job.pid);
    if let Err(errno) = ptrace::seize(loop_thread, ptrace::Options::empty()) {
        dc_test_support::skip!("no process can be traced here: {errno}");
        return;
    }
    job.lease(LEASE);
    job.greet();
    ptrace::interrupt(loop_thread).unwrap();
    waitpid(loop_thread, Some(WaitPidFlag::__WALL)).unwrap();
    holds_within(LEASE + SMALL, "all of them to be dead", || !pids.iter().any(|pid| process::lives(*pid)));
    assert_eq!(client::life(&job.dir).unwrap(), Life::Alive);
    ptrace::detach(loop_thread, None).unwrap();
    // The event loop continues, and reports the ends of the killed ranks.
    for subtask in 0..5 {
        let (_, outcome, stopped) = job.ended(subtask, 1);
        assert_eq!((outcome, stopped), (Outcome::Signalled(9), true), "subtask {subtask}");
    }
    job.notice("the lease of this node has expired");
}

#[test]
fn the_story_is_kept_until_it_is_told_or_its_time_is_over() {
    let mut job = Served::start();
    job.run(0, "exit 3");
    job.started(0);
    let begin = Instant::now();
    job.lease(LEASE);
    job.leave();
    job.told = None;
    // A connection arrives within ten leases.
    std::thread::sleep(LEASE * 3);
    let state = job.join();
    assert!(state.lease_over && job.phase(0) == Some(KnownPhase::Ended));
    assert_eq!(job.ended(0, 1).1, Outcome::Exited(3));
    assert_eq!(lost(&mut job), Lost::Ended);
    job.wait_gone();
    // The starter measures the lease's length when it reads it.
    let (least, most) = (LEASE * 6, LEASE * 11 + SMALL);
    assert!((least..most).contains(&begin.elapsed()), "{:?}", begin.elapsed());
    assert!(matches!(client::Control::connect(&job.dir, None), Err(client::ConnectError::Dead { .. })));
}

/// The first lease was already over when it arrived: there never was a valid lease.
#[test]
fn a_first_one_that_is_over_already_is_none() {
    let mut job = Served::start();
    job.run(0, "exec sleep 600");
    let pid = job.started(0);
    job.send(&ToStarter::Lease { until_boottime_ns: 1 });
    assert_eq!(job.ended(0, 1).1, Outcome::Signalled(9));
    assert!(!process::lives(pid));
}

/// An end reported together with the lease's end is the starter's own knowledge, not a guess of the reader.
#[test]
fn who_ended_by_itself_before_was_not_killed_by_the_lease() {
    let mut job = Served::start();
    job.run(0, "exit 6");
    let pid = job.started(0);
    proc::until("its end", || !process::lives(pid));
    job.lease(Duration::from_millis(1));
    let told = job.wait_for(|event| match event {
        client::Event::Report { report: FromStarter::Ended { outcome, stopped, .. }, .. } => {
            Some((*outcome, *stopped))
        }
        _ => None,
    });
    assert_eq!(told, (Outcome::Exited(6), false));
}

fn terminate(pid: i32) {
    signal_process(Pid::from_raw(pid), nix::libc::SIGTERM as u8).unwrap();
}

/// A starter without a client, whose rank is paused for a long outage.
fn paused() -> (Served, i32) {
    let mut job = Served::start();
    job.send(&ToStarter::Terms(LeaseTerms {
        on_end: OnLeaseEnd::Pause,
        outage_max_ns: LONG.as_nanos() as u64,
    }));
    job.run(0, "exec sleep 600");
    let pid = job.started(0);
    // The pause ends the attempts that have not started.
    job.launch(Launch { after: Some((SubtaskId(0), Attempt(1))), ..shell(1, "true") });
    job.lease(LEASE);
    job.ended(1, 1);
    assert!(process::lives(pid));
    job.leave();
    (job, pid)
}

#[test]
fn paused_ranks_are_not_kept_after_sigterm_or_without_their_directory() {
    let ends: [fn(&Served); 2] = [|job| terminate(job.pid), |job| std::fs::remove_dir_all(&job.dir).unwrap()];
    for end in ends {
        let (job, rank) = paused();
        end(&job);
        let has_ended = within(DEADLINE, || (!process::lives(job.pid)).then_some(())).is_some();
        if !has_ended {
            job.kill_starter();
        }
        assert!(has_ended && !process::lives(rank));
    }
}

#[test]
fn sigterm_stops_the_ranks_and_ends_a_starter_without_a_client() {
    let mut job = Served::start();
    for subtask in [0, 1] {
        let trap = format!("trap 'touch saved{subtask}; exit 5' TERM");
        job.run(subtask, &format!("{trap}; touch ready{subtask}; while :; do sleep 0.01; done"));
        proc::until("the trap", || job.path(&format!("ready{subtask}")).exists());
        if subtask == 0 {
            terminate(job.pid);
            assert!(matches!(job.ended(0, 1), (_, Outcome::Exited(5), true)));
        }
    }
    job.leave();
    terminate(job.pid);
    job.wait_gone();
    assert!(job.path("saved1").exists());
}

/// Where Slurm tracks processes by parentage, it signals the rank, then the starter, then dcd.
#[test]
fn in_slurm_a_terminated_rank_is_reported_as_stopped_and_after_the_stop_of_dcd() {
    let mut job = Served::in_slurm();
    job.run(0, "exec sleep 600");
    let rank = job.started(0);
    terminate(rank);
    proc::until("the rank's end", || !process::lives(rank));
    job.greet();
    terminate(job.pid);
    job.greet();
    job.join();
    assert!(job.phase(0).is_some_and(|phase| phase != KnownPhase::Ended), "{:?}", job.state);
    assert!(std::path::Path::new(&format!("/proc/{rank}")).exists(), "the rank is not reaped yet");
    job.send(&ToStarter::Stop { subtask: SubtaskId(0), attempt: Attempt(1), signal: 15 });
    assert!(matches!(job.ended(0, 1), (_, Outcome::Signalled(15), true)));
}
