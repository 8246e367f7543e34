//! The lease of a serving starter: at its end all ranks are killed, and the ends are reported later.

use crate::harness::served::{LONG_LEASE, ServingStarterHarness, output_frame};
use crate::harness::{DEADLINE, proc, shell_launch};
use dc_host::process::children;
use dc_host::process::syscalls::signal_process;
use dc_model::lease::{LeaseExpiryAction, LeaseTerms};
use dc_model::wire::{AttemptLaunch, EndReport, FromStarter, StarterAttemptPhase, ToStarter};
use dc_model::{Attempt, Outcome, SubtaskId};
use dc_starter::client;
use dc_starter::client::{StarterDisconnect, StarterLiveness};
use dc_test_support::process;
use dc_test_support::wait::{holds_within, within};
use nix::unistd::Pid;
use std::time::{Duration, Instant};

const LEASE: Duration = Duration::from_millis(400);
/// How long after the end of the lease ranks may still live, on a loaded machine.
const KILL_SLACK: Duration = Duration::from_secs(5);

/// Runs ranks that resist being killed in various ways; returns their process ids.
fn run_stubborn_ranks(job: &mut ServingStarterHarness) -> Vec<i32> {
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
    let mut held = shell_launch(4, "touch went");
    held.predecessor = Some((SubtaskId(0), Attempt(1)));
    job.launch(held);
    let mut pids: Vec<i32> = (0..4).map(|n| job.wait_for_start(n)).collect();
    pids.push(proc::number_in(&job.path("escaped")));
    pids.push(proc::number_in(&job.path("deep")));
    proc::until("one to be stopped", || process::state(pids[3]) == Some('T'));
    pids
}

fn all_dead_within(job: &ServingStarterHarness, pids: &[i32], limit: Duration) {
    holds_within(limit, "all of them to be dead", || !pids.iter().any(|pid| process::is_alive(*pid)));
    let starter = Pid::from_raw(job.pid);
    holds_within(limit, "nothing below the starter", || {
        !children::children_of(starter).unwrap().iter().any(|pid| process::is_alive(pid.as_raw()))
    });
}

#[test]
fn lease_expiry_kills_all_ranks_and_reports_them() {
    let mut job = ServingStarterHarness::start();
    let pids = run_stubborn_ranks(&mut job);
    // Subtask 5 ended by itself, and is not acknowledged: the starter stays to report it.
    job.run(5, "exit 5");
    assert_eq!(job.wait_for_end(5, 1).1, Outcome::Exited(5));
    let start_time = Instant::now();
    job.lease(LEASE);
    // The controlling connection is gone for good.
    job.disconnect();
    all_dead_within(&job, &pids, LEASE + KILL_SLACK);
    assert!(start_time.elapsed() >= LEASE, "not a moment before: {:?}", start_time.elapsed());
    assert!(!job.path("went").exists());
    // A new connection gets the reports.
    let state = job.connect();
    assert!(state.is_lease_expired);
    for subtask in 0..5 {
        let (_, outcome, stopped) = job.wait_for_end(subtask, 1);
        assert_eq!((outcome, stopped), (Outcome::Signalled(9), true), "subtask {subtask}");
    }
    job.notice("the lease of this node has expired");
    // Without a lease nothing is launched, and that is reported too.
    job.run(7, "touch seven");
    assert_eq!(job.wait_for_end(7, 1).1, Outcome::Signalled(9));
    // With a new lease launches work again.
    job.lease(LONG_LEASE);
    job.run(8, "exit 8");
    let (seq, outcome, stopped) = job.wait_for_end(8, 1);
    assert_eq!((outcome, stopped), (Outcome::Exited(8), false));
    assert!(!job.path("seven").exists());
    job.ack(seq);
    job.disconnect();
    assert!(!job.connect().is_lease_expired);
    assert_eq!(job.phase(0), None);
}

/// Killed attempts are run again elsewhere: a starter with nothing else to report ends without being asked.
#[test]
fn starter_with_nothing_to_report_exits_at_lease_expiry() {
    let mut job = ServingStarterHarness::start();
    job.run(1, "exit 0");
    let (seq, ..) = job.wait_for_end(1, 1);
    job.ack(seq);
    job.run(0, "echo half; exec sleep 600");
    let pid = job.wait_for_start(0);
    // Ten such leases are longer than any wait here.
    job.lease(DEADLINE / 5);
    job.send_hello();
    job.disconnect();
    job.wait_gone();
    assert!(!process::is_alive(pid));
}

#[test]
fn starter_without_a_first_lease_exits() {
    let mut job = ServingStarterHarness::with(LEASE, |_| {});
    job.run(0, "trap '' TERM; exec sleep 600");
    let pid = job.wait_for_start(0);
    let (_, outcome, stopped) = job.wait_for_end(0, 1);
    assert_eq!((outcome, stopped), (Outcome::Signalled(9), true));
    assert!(!process::is_alive(pid));
    // Nobody acknowledges: the starter drops its reports after ten leases, and removes its files.
    assert_eq!(lost(&mut job), StarterDisconnect::Ended);
    job.wait_gone();
}

fn lost(job: &mut ServingStarterHarness) -> StarterDisconnect {
    loop {
        if let Err(lost) = job.read_event() {
            return lost;
        }
    }
}

#[test]
fn renewed_lease_keeps_ranks_alive_and_never_shrinks() {
    let mut job = ServingStarterHarness::with(Duration::from_millis(1500), |_| {});
    job.run(0, "while ! test -e go; do sleep 0.01; done; exit 3");
    job.wait_for_start(0);
    for _ in 0..30 {
        job.lease(Duration::from_millis(1500));
        std::thread::sleep(Duration::from_millis(100));
    }
    job.lease(LONG_LEASE);
    // A lease from an earlier message arrives late; one that is already over; and the largest possible time.
    job.lease(Duration::from_millis(1));
    job.send(&ToStarter::Lease { until_boottime_ns: 0 });
    job.send(&ToStarter::Lease { until_boottime_ns: u64::MAX });
    std::thread::sleep(Duration::from_millis(100));
    std::fs::write(job.path("go"), "").unwrap();
    let (_, outcome, stopped) = job.wait_for_end(0, 1);
    assert_eq!((outcome, stopped), (Outcome::Exited(3), false));
}

/// A starter that was suspended wakes after the end of its lease, and finds a launch.
#[test]
fn launch_read_after_lease_expiry_does_not_run() {
    let mut job = ServingStarterHarness::start();
    job.run(0, "trap '' TERM; exec sleep 600");
    job.wait_for_start(0);
    job.lease(LEASE);
    job.send_hello();
    signal_process(Pid::from_raw(job.pid), nix::libc::SIGSTOP as u8).unwrap();
    let mut newer = shell_launch(0, "touch newer");
    newer.attempt = Attempt(2);
    job.launch(newer);
    std::thread::sleep(LEASE * 2);
    signal_process(Pid::from_raw(job.pid), nix::libc::SIGCONT as u8).unwrap();
    for attempt in [1, 2] {
        let (_, outcome, stopped) = job.wait_for_end(0, attempt);
        assert_eq!((outcome, stopped), (Outcome::Signalled(9), true), "attempt {attempt}");
    }
    assert!(!job.path("newer").exists());
}

/// The event loop hangs: a debugger holds its thread, as an unresponsive file system would. The watchdog
/// thread kills the ranks all the same.
#[test]
fn watchdog_kills_ranks_when_the_event_loop_hangs() {
    use nix::sys::ptrace;
    use nix::sys::wait::{WaitPidFlag, waitpid};
    let mut job = ServingStarterHarness::start();
    let pids = run_stubborn_ranks(&mut job);
    let loop_thread = Pid::from_raw(job.pid);
    if let Err(errno) = ptrace::seize(loop_thread, ptrace::Options::empty()) {
        dc_test_support::skip!("no process can be traced here: {errno}");
        return;
    }
    job.lease(LEASE);
    job.send_hello();
    ptrace::interrupt(loop_thread).unwrap();
    waitpid(loop_thread, Some(WaitPidFlag::__WALL)).unwrap();
    holds_within(LEASE + KILL_SLACK, "all of them to be dead", || {
        !pids.iter().any(|pid| process::is_alive(*pid))
    });
    assert_eq!(client::starter_liveness(&job.dir).unwrap(), StarterLiveness::Alive);
    ptrace::detach(loop_thread, None).unwrap();
    // The event loop continues, and reports the ends of the killed ranks.
    for subtask in 0..5 {
        let (_, outcome, stopped) = job.wait_for_end(subtask, 1);
        assert_eq!((outcome, stopped), (Outcome::Signalled(9), true), "subtask {subtask}");
    }
    job.notice("the lease of this node has expired");
}

/// The lease ends while a new rank hangs in a system call, and the event loop waits for that rank's exec.
#[test]
fn watchdog_does_not_pause_a_rank_before_its_exec() {
    let mut job = ServingStarterHarness::start();
    let mut strace = std::process::Command::new("strace");
    strace.args([
        "-fq",
        "-o/dev/null",
        "-einject=setpgid,setsid:delay_exit=4s:when=1",
        &format!("-p{}", job.pid),
    ]);
    let mut strace = strace.spawn().unwrap();
    let is_traced = |thread: std::fs::DirEntry| {
        let status = std::fs::read_to_string(thread.path().join("status")).unwrap_or_default();
        !status.contains("TracerPid:\t0")
    };
    proc::until("strace", || {
        std::fs::read_dir(format!("/proc/{}/task", job.pid)).unwrap().flatten().all(is_traced)
    });
    let outage_max_ns = LONG_LEASE.as_nanos() as u64;
    job.send(&ToStarter::LeaseTerms(LeaseTerms { on_expiry: LeaseExpiryAction::Pause, outage_max_ns }));
    let lease = Duration::from_secs(3);
    let began = Instant::now();
    job.lease(lease);
    job.run(0, "exec sleep 600");
    assert!(process::is_alive(job.wait_for_start(0)));
    assert!(began.elapsed() > lease, "the rank has not hung");
    strace.kill().unwrap();
    strace.wait().unwrap();
}

#[test]
fn reports_are_retained_for_ten_leases() {
    let mut job = ServingStarterHarness::start();
    job.run(0, "exit 3");
    job.wait_for_start(0);
    let start_time = Instant::now();
    job.lease(LEASE);
    job.disconnect();
    job.last_report = None;
    // A connection arrives within ten leases.
    std::thread::sleep(LEASE * 3);
    let state = job.connect();
    assert!(state.is_lease_expired && job.phase(0) == Some(StarterAttemptPhase::Ended));
    assert_eq!(job.wait_for_end(0, 1).1, Outcome::Exited(3));
    assert_eq!(lost(&mut job), StarterDisconnect::Ended);
    job.wait_gone();
    // The starter measures the lease's length when it reads it.
    let (least, most) = (LEASE * 6, LEASE * 11 + KILL_SLACK);
    assert!((least..most).contains(&start_time.elapsed()), "{:?}", start_time.elapsed());
    assert!(matches!(
        client::StarterControlClient::connect(&job.dir, None),
        Err(client::StarterConnectError::Dead { .. })
    ));
}

/// The first lease was already over when it arrived: there never was a valid lease.
#[test]
fn already_expired_first_lease_kills_the_ranks() {
    let mut job = ServingStarterHarness::start();
    job.run(0, "exec sleep 600");
    let pid = job.wait_for_start(0);
    job.send(&ToStarter::Lease { until_boottime_ns: 1 });
    assert_eq!(job.wait_for_end(0, 1).1, Outcome::Signalled(9));
    assert!(!process::is_alive(pid));
}

/// An end reported together with the lease's end is the starter's own knowledge, not a guess of the reader.
#[test]
fn rank_that_exited_before_expiry_keeps_its_outcome() {
    let mut job = ServingStarterHarness::start();
    job.run(0, "exit 6");
    let pid = job.wait_for_start(0);
    proc::until("its end", || !process::is_alive(pid));
    job.lease(Duration::from_millis(1));
    let reported = job.wait_for(|event| match event {
        client::StarterControlEvent::Report {
            report: FromStarter::Ended(EndReport { outcome, stopped, .. }),
            ..
        } => Some((*outcome, *stopped)),
        _ => None,
    });
    assert_eq!(reported, (Outcome::Exited(6), false));
}

fn terminate(pid: i32) {
    signal_process(Pid::from_raw(pid), nix::libc::SIGTERM as u8).unwrap();
}

/// A starter without a client, whose rank is paused for a long outage.
fn paused() -> (ServingStarterHarness, i32) {
    let mut job = ServingStarterHarness::start();
    job.send(&ToStarter::LeaseTerms(LeaseTerms {
        on_expiry: LeaseExpiryAction::Pause,
        outage_max_ns: LONG_LEASE.as_nanos() as u64,
    }));
    job.run(0, "exec sleep 600");
    let pid = job.wait_for_start(0);
    // The pause ends the attempts that have not started.
    job.launch(AttemptLaunch { predecessor: Some((SubtaskId(0), Attempt(1))), ..shell_launch(1, "true") });
    job.lease(LEASE);
    job.wait_for_end(1, 1);
    assert!(process::is_alive(pid));
    job.disconnect();
    (job, pid)
}

/// If the starter were gone, the next dcd would report it as lost, and a job whose launch never arrived would count as
/// interrupted.
#[test]
fn an_idle_starter_stays_for_the_longest_outage() {
    const OUTAGE_MAX: Duration = Duration::from_secs(2);
    let mut job = ServingStarterHarness::start();
    let outage_max_ns = OUTAGE_MAX.as_nanos() as u64;
    job.send(&ToStarter::LeaseTerms(LeaseTerms { on_expiry: LeaseExpiryAction::Pause, outage_max_ns }));
    let began = Instant::now();
    job.lease(LEASE);
    job.disconnect();
    job.wait_gone();
    assert!(began.elapsed() >= OUTAGE_MAX, "{:?}", began.elapsed());
}

#[test]
fn output_waits_for_a_late_reader_when_the_job_has_ended_without_the_node() {
    for has_reader in [true, false] {
        let mut job = ServingStarterHarness::start();
        let outage_max_ns = LONG_LEASE.as_nanos() as u64;
        job.send(&ToStarter::LeaseTerms(LeaseTerms { on_expiry: LeaseExpiryAction::Pause, outage_max_ns }));
        job.run(0, "echo said");
        job.wait_for_end(0, 1);
        job.lease(LEASE);
        job.send_hello();
        proc::until("the end of the lease", || job.connect().is_lease_expired);
        job.send_hello();
        job.ack(job.last_report.unwrap().seq);
        job.send(&ToStarter::Bye);
        job.send_hello();
        if has_reader {
            let mut reader = client::StarterOutputReader::connect(&job.dir, None).unwrap();
            let mut frames = std::iter::repeat_with(|| output_frame(&mut reader).0);
            assert_eq!(frames.find(|frame| !frame.bytes.is_empty()).unwrap().bytes, b"said\n");
        }
        while let Ok(event) = job.read_event() {
            if let client::StarterControlEvent::Report { seq, .. } = event {
                job.ack(seq);
            }
        }
        job.wait_gone();
    }
}

#[test]
fn paused_ranks_are_not_kept_after_sigterm_or_without_their_directory() {
    let ends: [fn(&ServingStarterHarness); 2] =
        [|job| terminate(job.pid), |job| std::fs::remove_dir_all(&job.dir).unwrap()];
    for end in ends {
        let (job, rank) = paused();
        end(&job);
        let has_ended = within(DEADLINE, || (!process::is_alive(job.pid)).then_some(())).is_some();
        if !has_ended {
            job.kill_starter();
        }
        assert!(has_ended && !process::is_alive(rank));
    }
}

#[test]
fn sigterm_stops_the_ranks_and_ends_a_starter_without_a_client() {
    let mut job = ServingStarterHarness::start();
    for subtask in [0, 1] {
        let trap = format!("trap 'touch saved{subtask}; exit 5' TERM");
        job.run(subtask, &format!("{trap}; touch ready{subtask}; while :; do sleep 0.01; done"));
        proc::until("the trap", || job.path(&format!("ready{subtask}")).exists());
        if subtask == 0 {
            terminate(job.pid);
            assert!(matches!(job.wait_for_end(0, 1), (_, Outcome::Exited(5), true)));
        }
    }
    job.disconnect();
    terminate(job.pid);
    job.wait_gone();
    assert!(job.path("saved1").exists());
}

/// Where Slurm tracks processes by parentage, it signals the rank, then the starter, then dcd.
#[test]
fn in_slurm_terminated_rank_is_reported_after_dcds_stop() {
    let mut job = ServingStarterHarness::in_slurm();
    job.run(0, "exec sleep 600");
    let rank = job.wait_for_start(0);
    terminate(rank);
    proc::until("the rank's end", || !process::is_alive(rank));
    job.send_hello();
    terminate(job.pid);
    job.send_hello();
    job.connect();
    assert!(job.phase(0).is_some_and(|phase| phase != StarterAttemptPhase::Ended), "{:?}", job.state);
    assert!(std::path::Path::new(&format!("/proc/{rank}")).exists(), "the rank is not reaped yet");
    job.send(&ToStarter::Stop { subtask: SubtaskId(0), attempt: Attempt(1), signal: 15 });
    assert!(matches!(job.wait_for_end(0, 1), (_, Outcome::Signalled(15), true)));
}
