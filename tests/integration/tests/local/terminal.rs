//! dcrun on a terminal, with a user's keys: Ctrl-C once, twice, three times, Ctrl-Z, Ctrl-\, a closed window.

use dc_integration::process::{self, ProcessSnapshot};
use dc_integration::{PtySession, TestDir, fixture, until};
use std::time::Instant;

/// Starts two ranks that log every signal and keep running.
fn start_stubborn_ranks(test_dir: &TestDir, grace_s: &str) -> PtySession {
    let ask = test_dir.dcrun("-n 2 --oversubscribe").env("DC_GRACE", grace_s).arg(fixture("stubborn"));
    let terminal = PtySession::start(&ask);
    let _ = test_dir.wait_for_logged("start", 2);
    terminal
}

fn received_signals(test_dir: &TestDir) -> Vec<String> {
    let mut received_signals: Vec<_> =
        test_dir.logged("got").into_iter().map(|line| line[4].clone()).collect();
    received_signals.sort();
    received_signals
}

/// Ranks that run until the file `go` exists.
// The subshell avoids vfork: a shell whose vforked child is stopped never shows as stopped itself.
const WAIT: &str = r#"echo "start $$" >>"$NOTES"; until [ -e go ]; do (sleep 0.01); done"#;

#[test]
fn first_ctrl_c_prints_the_job_state() {
    let test_dir = TestDir::new();
    let mut terminal = PtySession::start(&test_dir.dcrun("-n 2 --oversubscribe").shell_kernel(WAIT));
    let _ = test_dir.wait_for_logged("start", 2);
    terminal.type_keys("\x03");
    terminal.wait_for_text("2 running");
    terminal.wait_for_text("Ctrl-C");
    test_dir.write("go", "");
    assert_eq!(terminal.wait_for_exit(), 0);
    test_dir.assert_no_leftovers();
}

#[test]
fn second_ctrl_c_within_a_second_stops_the_job() {
    let test_dir = TestDir::new();
    let mut terminal = start_stubborn_ranks(&test_dir, "0.6");
    terminal.type_keys("\x03");
    terminal.wait_for_text("Ctrl-C");
    assert_eq!(received_signals(&test_dir), Vec::<String>::new(), "the first one does not reach the ranks");
    terminal.type_keys("\x03");
    assert_eq!(terminal.wait_for_exit(), 130);
    assert_eq!(
        received_signals(&test_dir),
        ["15", "15", "2", "2"],
        "INT, TERM after half of the grace, then KILL"
    );
    terminal.wait_for_text("--resume");
    test_dir.assert_no_processes();
    assert_eq!(test_dir.job_dirs().len(), 1);
}

#[test]
fn late_second_ctrl_c_counts_as_the_first() {
    let test_dir = TestDir::new();
    let mut terminal = PtySession::start(&test_dir.dcrun("-n 1").shell_kernel(WAIT));
    let _ = test_dir.wait_for_logged("start", 1);
    for count in 1..=2 {
        terminal.type_keys("\x03");
        let told = || terminal.screen.text().matches("Ctrl-C").count() >= count;
        until("the state to be told", || told().then_some(()));
        // More than a second, so that the next Ctrl-C counts as a first one.
        test_dir.command("sleep").args("1.2").run().assert_status(0);
    }
    test_dir.write("go", "");
    assert_eq!(terminal.wait_for_exit(), 0);
}

#[test]
fn third_ctrl_c_kills_at_once() {
    let test_dir = TestDir::new();
    let mut terminal = start_stubborn_ranks(&test_dir, "600");
    terminal.type_keys("\x03");
    terminal.wait_for_text("Ctrl-C");
    terminal.type_keys("\x03");
    until("SIGINT at the ranks", || (received_signals(&test_dir).len() == 2).then_some(()));
    terminal.type_keys("\x03");
    assert_eq!(terminal.wait_for_exit(), 130);
    test_dir.assert_no_processes();
}

#[test]
fn ctrl_backslash_sends_sigquit() {
    let test_dir = TestDir::new();
    let mut terminal = start_stubborn_ranks(&test_dir, "0.2");
    terminal.type_keys("\x1c");
    assert_eq!(terminal.wait_for_exit(), 131);
    assert_eq!(received_signals(&test_dir), ["3", "3"]);
    test_dir.assert_no_processes();
}

#[test]
fn closing_the_terminal_sends_sighup() {
    let test_dir = TestDir::new();
    let mut terminal = start_stubborn_ranks(&test_dir, "0.2");
    terminal.close();
    assert_eq!(terminal.wait_for_exit(), 129);
    assert_eq!(received_signals(&test_dir), ["1", "1"]);
    test_dir.assert_no_processes();
    assert_eq!(test_dir.job_dirs().len(), 1, "it can be gone on with");
}

/// Typical use: a shell with job control, Ctrl-Z, other commands, fg.
#[test]
fn ctrl_z_suspends_ranks_and_fg_resumes_them() {
    let test_dir = TestDir::new();
    test_dir.write_script("kernel", WAIT);
    let mut terminal = PtySession::start(&test_dir.command("bash").args("--norc --noprofile -i"));
    terminal.type_keys("PS1='ready> '\n");
    terminal.type_keys("dcrun -n 2 --oversubscribe ./kernel; echo status $?.\n");
    let ranks: Vec<i32> =
        test_dir.wait_for_logged("start", 2).iter().map(|line| line[1].parse().unwrap()).collect();
    let dcrun = process::children(terminal.pid()).into_iter().find(|p| p.name == "dcrun").unwrap().pid;
    for round in 0..2 {
        terminal.type_keys("\x1a");
        PtySession::wait_for_process_state(dcrun, 'T');
        for rank in &ranks {
            PtySession::wait_for_process_state(*rank, 'T');
        }
        terminal.wait_for_text("Stopped");
        // Long enough for any unwanted kill to happen.
        test_dir.command("sleep").args("0.5").run().assert_status(0);
        assert!(ranks.iter().all(|rank| process::is_alive(*rank)), "nothing is killed, round {round}");
        terminal.type_keys(if round == 0 { "fg\n" } else { "bg\n" });
        for rank in &ranks {
            until("a rank to go on", || (ProcessSnapshot::from_pid(*rank)?.state != 'T').then_some(()));
        }
        until("dcrun to go on", || (ProcessSnapshot::from_pid(dcrun)?.state != 'T').then_some(()));
        if round == 0 {
            until("fg", || (ProcessSnapshot::from_pid(dcrun)?.state == 'S').then_some(()));
        }
    }
    test_dir.write("go", "");
    until("the job to end", || (!process::is_alive(dcrun)).then_some(()));
    assert_eq!(test_dir.logged("start").len(), 2, "no rank was started again");
    test_dir.assert_no_leftovers();
    terminal.type_keys("exit\n");
    let _ = terminal.wait_for_exit();
}

/// The time limit continues to run while dcrun is stopped, and takes effect when it is continued.
#[test]
fn time_limit_keeps_running_while_suspended() {
    let test_dir = TestDir::new();
    test_dir.write_script("kernel", WAIT);
    let mut terminal = PtySession::start(&test_dir.command("bash").args("--norc --noprofile -i"));
    terminal.type_keys("dcrun -n 1 -t 2s ./kernel\n");
    let rank: i32 = test_dir.wait_for_logged("start", 1)[0][1].parse().unwrap();
    terminal.type_keys("\x1a");
    PtySession::wait_for_process_state(rank, 'T');
    test_dir.command("sleep").args("2.5").run().assert_status(0);
    assert!(process::is_alive(rank), "a stopped dcrun kills nothing");
    let start = Instant::now();
    terminal.type_keys("fg\n");
    terminal.wait_for_text("time limit is reached");
    until("the rank to end", || (!process::is_alive(rank)).then_some(()));
    assert!(start.elapsed().as_secs() < 25, "by SIGTERM, not after the grace");
    terminal.type_keys("exit\n");
    let _ = terminal.wait_for_exit();
    test_dir.assert_no_processes();
}

/// A terminal gets a bar that is redrawn; otherwise progress is printed as lines.
#[test]
fn the_bar_is_drawn_on_a_terminal_only() {
    let test_dir = TestDir::new();
    let mut terminal = PtySession::start(&test_dir.dcrun("-n 1").shell_kernel(WAIT));
    terminal.wait_for_text("[");
    terminal.wait_for_text("\x1b[");
    test_dir.write("go", "");
    assert_eq!(terminal.wait_for_exit(), 0);
    std::fs::remove_file(test_dir.path("go")).unwrap();
    let run = test_dir.dcrun("-n 1").shell_kernel(WAIT).start();
    let _ = test_dir.wait_for_logged("start", 2);
    test_dir.command("sleep").args("1.5").run().assert_status(0);
    test_dir.write("go", "");
    let done = run.finish().assert_status(0);
    assert!(!done.stderr_text().contains('\x1b'), "{done}");
}
