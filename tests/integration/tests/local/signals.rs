//! Signals to dcrun without a terminal; ranks that ignore signals, or cannot handle them.

use dc_integration::command::RunningCommand;
use dc_integration::terminal::in_own_session;
use dc_integration::{SLOWDOWN, TestDir, fixture, process, until};
use nix::sys::signal::Signal;
use std::time::{Duration, Instant};

/// Starts two ranks that log every signal and keep running.
fn start_stubborn_ranks(test_dir: &TestDir, grace_s: &str) -> RunningCommand {
    let ask = test_dir.dcrun("-n 2 --oversubscribe").env("DC_GRACE", grace_s).arg(fixture("stubborn"));
    let run = in_own_session(&ask, "").start();
    let _ = test_dir.wait_for_logged("start", 2);
    run
}

fn received_signals(test_dir: &TestDir) -> Vec<String> {
    test_dir.logged("got").into_iter().map(|line| line[4].clone()).collect()
}

/// Without a terminal a single SIGINT stops the job: there is no second Ctrl-C.
#[test]
fn without_a_terminal_one_sigint_stops() {
    let test_dir = TestDir::new();
    let run = start_stubborn_ranks(&test_dir, "0.6");
    run.signal(Signal::SIGINT);
    let done = run.finish().assert_status(130);
    let mut got = received_signals(&test_dir);
    got.sort();
    assert_eq!(got, ["15", "15", "2", "2"], "INT, TERM after half of the grace, then KILL: {done}");
    assert!(done.stderr_text().contains("--resume"), "the message says how to resume: {done}");
    test_dir.assert_no_processes();
    let test_dir = TestDir::new();
    let run = start_stubborn_ranks(&test_dir, "600");
    run.signal(Signal::SIGINT);
    let _ = test_dir.wait_for_logged("got", 2);
    run.signal(Signal::SIGINT);
    run.finish().assert_status(130);
    test_dir.assert_no_processes();
}

/// Forwarded signals affect neither dcrun nor the job's state.
#[test]
fn application_signals_are_forwarded_to_ranks() {
    let test_dir = TestDir::new();
    let script = r#"for s in USR1 USR2 ALRM; do trap "echo got $DC_SUBTASK $DC_ATTEMPT $$ $s >>"$NOTES"" $s; done
        echo "start" >>"$NOTES"; until [ -e go ]; do sleep 0.01; done"#;
    let run = test_dir.dcrun("-n 2 --oversubscribe --json").shell_kernel(script).start();
    let _ = test_dir.wait_for_logged("start", 2);
    let signals = [Signal::SIGUSR1, Signal::SIGUSR2, Signal::SIGALRM, Signal::SIGCONT];
    for (nth, signal) in signals.into_iter().enumerate() {
        run.signal(signal);
        let _ = test_dir.wait_for_logged("got", (2 * (nth + 1)).min(6));
    }
    test_dir.write("go", "");
    let done = run.finish().assert_status(0).assert_stderr_line(&["\"event\":\"signal\"", "\"signal\":12"]);
    let mut got = received_signals(&test_dir);
    got.sort();
    assert_eq!(got, ["ALRM", "ALRM", "USR1", "USR1", "USR2", "USR2"], "{done}");
}

/// Every process of a rank's group gets the signal; with B: only the first one.
#[test]
fn a_warning_comes_before_the_time_limit() {
    for (signal, wanted) in [("USR1@4", 2), ("B:10@4", 1)] {
        let test_dir = TestDir::new();
        let child = r#"trap "echo got 0 1 $$ child >>\"$NOTES\"" USR1; echo child >>"$NOTES"
            until [ -e go ]; do sleep 0.01; done"#;
        let script = format!(
            r#"trap "echo got 0 1 $$ first >>\"$NOTES\"" USR1; sh -c '{child}' & echo start >>"$NOTES"
            until [ -e go ]; do sleep 0.01; done; wait"#
        );
        let run = test_dir
            .dcrun(&format!("-n 1 -t {}s --signal", 4 + 2 * SLOWDOWN))
            .arg(signal)
            .shell_kernel(&script)
            .start();
        let _ = test_dir.wait_for_logged("child", 1);
        let _ = test_dir.wait_for_logged("got", wanted);
        test_dir.write("go", "");
        run.finish().assert_status(0).assert_stderr(&["the time limit is reached in 4", "SIGUSR1"]);
        assert_eq!(test_dir.logged("got").len(), wanted, "{:?}", test_dir.log());
    }
}

/// Without a time limit there is no warning; a resume can set its own.
#[test]
fn warning_signal_requires_a_time_limit() {
    let test_dir = TestDir::new();
    test_dir.dcrun("-n 1 --signal USR1 true").run().assert_status(125).assert_stderr(&["-t"]);
    test_dir
        .dcrun("-n 1 --spool job --restart-on none --keep-going")
        .shell_kernel("exit 3")
        .run()
        .assert_status(3);
    test_dir.dcrun("--resume job --signal USR1@1").run().assert_status(125).assert_stderr(&["-t"]);
    test_dir.dcrun("--resume job --signal USR1@1 -t 1").run().assert_status(3);
}

#[test]
fn signals_that_end_the_job_reach_the_ranks() {
    for (signal, status) in [(Signal::SIGTERM, 143), (Signal::SIGHUP, 129), (Signal::SIGQUIT, 131)] {
        let test_dir = TestDir::new();
        let run = start_stubborn_ranks(&test_dir, "0.2");
        run.signal(signal);
        run.finish().assert_status(status);
        let number = (signal as i32).to_string();
        assert_eq!(received_signals(&test_dir), [number.as_str(), number.as_str()]);
        test_dir.assert_no_processes();
    }
}

/// Started by nohup or in the background, dcrun has signals ignored: the job continues.
#[test]
fn signals_ignored_by_the_caller_stay_ignored() {
    let test_dir = TestDir::new();
    let script = r#"trap '' HUP INT; exec dcrun -n 1 sh -c 'echo start >>"$NOTES"; until [ -e go ]; do sleep 0.01; done'"#;
    let run = test_dir.command("sh").arg("-c").arg(script).start();
    let _ = test_dir.wait_for_logged("start", 1);
    for signal in [Signal::SIGHUP, Signal::SIGINT, Signal::SIGINT] {
        run.signal(signal);
    }
    test_dir.write("go", "");
    run.finish().assert_status(0);
}

/// A stopped process handles TERM only when it is continued: dc sends SIGCONT too.
#[test]
fn a_stopped_rank_is_ended_within_the_grace() {
    let test_dir = TestDir::new();
    let run = test_dir.dcrun("-n 1").env("DC_GRACE", "600").arg(fixture("hang")).start();
    let pid: i32 = test_dir.wait_for_logged("start", 1)[0][3].parse().unwrap();
    process::signal(pid, Signal::SIGSTOP);
    until("it to stop", || (process::ProcessSnapshot::from_pid(pid)?.state == 'T').then_some(()));
    let start = Instant::now();
    run.signal(Signal::SIGTERM);
    run.finish().assert_status(143);
    assert!(start.elapsed() < Duration::from_secs(60));
    test_dir.assert_no_processes();
}

/// A kernel that exits with 0 after dc's signal has not completed its subtask.
#[test]
fn a_rank_that_dc_stopped_is_not_done() {
    let test_dir = TestDir::new();
    let script = r#"trap 'exit 0' TERM; echo "start $DC_SUBTASK" >>"$NOTES"; while :; do sleep 0.02; done"#;
    let run = test_dir.dcrun("-n 1").shell_kernel(script).start();
    let _ = test_dir.wait_for_logged("start", 1);
    run.signal(Signal::SIGTERM);
    run.finish().assert_status(143);
    let job = test_dir.wait_for_job_dir();
    let run = test_dir.dcrun("--resume").arg(&job).start();
    let _ = test_dir.wait_for_logged("start", 2);
    run.signal(Signal::SIGTERM);
    run.finish().assert_status(143);
}

/// Processes left when a rank ends, in its group or detached, are killed, and do not delay the job.
#[test]
fn leftover_processes_of_a_rank_are_killed() {
    for how in ["end", "end hold", "end move"] {
        let test_dir = TestDir::new();
        test_dir.dcrun("-n 3").arg(fixture("detach")).args(how).run().assert_status(0);
        test_dir.assert_no_processes();
        assert!(test_dir.logged("detached").len() >= 3);
    }
    let test_dir = TestDir::new();
    test_dir
        .dcrun("-n 2")
        .shell_kernel(r#"sleep 1000 & trap "" TERM; (sleep 1000) & exit 0"#)
        .run()
        .assert_status(0);
    test_dir.assert_no_processes();
}

/// strace slows each open, so that the leftover process forks and exits faster than the starter reaps.
#[test]
fn a_flood_of_orphans_does_not_hold_up_the_starter() {
    if dc_test_support::skip::lacks_programs(&["strace"]) {
        return;
    }
    let test_dir = TestDir::new();
    let slowly = "-f --seccomp-bpf -o /dev/null -e trace=openat -e inject=openat:delay_enter=300 dcrun -n 1";
    test_dir.command("strace").args(slowly).arg(fixture("detach")).args("end move").run().assert_status(0);
    test_dir.assert_no_processes();
}

/// Processes left by an ended rank are killed while other ranks still run.
#[test]
fn leftover_processes_are_killed_when_their_rank_ends() {
    let test_dir = TestDir::new();
    let script = r#"if [ "$DC_SUBTASK" = 0 ]; then exec "$DETACH" end; fi
        until [ -e go ]; do sleep 0.01; done"#;
    let ask = test_dir.dcrun("-n 2 --oversubscribe").env("DETACH", fixture("detach"));
    let run = ask.shell_kernel(script).start();
    let pid: i32 = test_dir.wait_for_logged("detached", 1)[0][3].parse().unwrap();
    until("the detached one to be killed", || (!process::is_alive(pid)).then_some(()));
    test_dir.write("go", "");
    run.finish().assert_status(0);
}
