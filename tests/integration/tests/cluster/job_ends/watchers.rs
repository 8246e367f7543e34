//! `dcrun --attach`: a watcher can exit without affecting the job, and a dcrun fails if it missed output.

use super::{ended, row, submitted};
use dc_integration::process::{self, signal};
use dc_integration::{Ask, Small, Terminal, built, until};
use nix::sys::signal::Signal;
use std::fs::{self, File};
use std::os::unix::process::CommandExt;
use std::process::{Child, Stdio};

const WAITS: &str = "touch begun; while [ ! -e go ]; do sleep 0.05; done";

fn text(small: &Small, name: &str) -> String {
    fs::read_to_string(small.path(name)).unwrap_or_default()
}

/// Starts a dcrun whose streams go into `NAME.out` and `NAME.err`.
fn start(small: &Small, name: &str, args: &[&str]) -> Child {
    let file = |ending| File::create(small.path(&format!("{name}.{ending}"))).unwrap();
    small.command("dcrun", args).process_group(0).stdout(file("out")).stderr(file("err")).spawn().unwrap()
}

fn attach(small: &Small, id: &str) -> Child {
    let watcher = start(small, "watcher", &["--attach", id]);
    until("its first line", || text(small, "watcher.err").contains('\n').then_some(()));
    watcher
}

fn status(mut child: Child) -> Option<i32> {
    until("dcrun's end", || child.try_wait().unwrap()).code()
}

fn send(child: &Child, what: Signal) {
    assert!(signal(child.id() as i32, what));
}

fn until_exists(small: &Small, name: &str) {
    until(name, || small.path(name).exists().then_some(()));
}

#[test]
fn only_ctrl_c_of_a_watcher_stops_a_script() {
    let small = Small::start();
    // bash continues after SIGINT if the program that it waits for has caught the signal.
    fs::write(small.path("job"), format!("#!/bin/bash\nsh -c 'trap exit INT; {WAITS}'\ntouch next\n"))
        .unwrap();
    assert_eq!(small.said("dcbatch", &["--parsable", "job"]).1, "1\n");
    until_exists(&small, "begun");
    for what in [Signal::SIGHUP, Signal::SIGTERM, Signal::SIGQUIT] {
        let watcher = attach(&small, "1");
        send(&watcher, what);
        assert_eq!(status(watcher), Some(128 + what as i32));
        assert!(text(&small, "watcher.err").contains("job 1 goes on: dcrun --attach 1"));
    }
    let watch = || Terminal::start(&Ask { command: small.command("dcrun", &["--attach", "1"]) });
    let first = "dcrun: watching job 1: Ctrl-C twice stops the job; Ctrl-\\ or closing the terminal leaves it running";
    let mut terminal = watch();
    terminal.shows(first);
    assert!(terminal.screen.text().starts_with(first));
    terminal.close();
    assert_eq!(terminal.status(), 129);
    assert_eq!(row(&small, "1")["state"], "running");

    let mut terminal = watch();
    terminal.shows(first);
    until("Ctrl-C", || {
        terminal.types("\x03");
        (row(&small, "1")["state"] != "running").then_some(())
    });
    assert_eq!(ended(&small, "1")["status"], 130);
    assert!(!small.path("next").exists());
}

#[test]
fn a_watcher_of_a_step_takes_neither_its_output_nor_its_life() {
    let small = Small::start();
    std::os::unix::fs::symlink(built("dcrun"), small.path("srun")).unwrap();
    fs::write(small.path("task"), format!("{WAITS}; rm go begun; echo output")).unwrap();
    let script = format!("{} sh task; echo $?; ./srun sh task; echo $?", built("dcrun").display());
    assert_eq!(small.said("dcbatch", &["--parsable", "--wrap", &script]).1, "1\n");
    for step in ["2", "3"] {
        until("the step", || (small.said("dcqueue", &["-j", step]).0 == 0).then_some(()));
        until_exists(&small, "begun");
        let ended = attach(&small, step);
        send(&ended, Signal::SIGTERM);
        assert_eq!(status(ended), Some(143));
        let stays = attach(&small, step);
        fs::write(small.path("go"), "").unwrap();
        assert_eq!((status(stays), &*text(&small, "watcher.out")), (Some(0), ""));
    }
    assert_eq!(ended(&small, "1")["status"], 0);
    assert_eq!(text(&small, "dc-1.out"), "output\n0\noutput\n0\n");
}

#[test]
fn srun_says_that_its_step_was_cancelled_although_its_task_succeeds() {
    let small = Small::start();
    std::os::unix::fs::symlink(built("dcrun"), small.path("srun")).unwrap();
    let script = format!("./srun sh -c 'trap \"exit 0\" TERM; {WAITS}'");
    assert_eq!(small.said("dcbatch", &["--parsable", "--wrap", &script]).1, "1\n");
    until_exists(&small, "begun");
    assert_eq!(small.said("dccancel", &["2"]).0, 0);
    ended(&small, "1");
    assert!(text(&small, "dc-1.out").contains("srun: error: *** STEP OF JOB 1 CANCELLED ***"));
}

#[test]
fn a_merge_waits_for_a_watcher_that_can_write_it() {
    let small = Small::start();
    let kernel = format!("{WAITS}; seq 100000");
    let options = ["-n", "1", "--result", "stdout", "--merge", "concat:/dev/stdout", "sh", "-c", &kernel];
    let id = submitted(&small, &options);
    until_exists(&small, "begun");
    // Ctrl-Z stops neither the ranks nor another watcher's merge.
    let stopped = attach(&small, &id);
    send(&stopped, Signal::SIGTSTP);
    Terminal::until_state(stopped.id() as i32, 'T');
    fs::write(small.path("go"), "").unwrap();

    let watch = |stdout: Stdio| {
        small.command("dcrun", &["--attach", &id]).stdout(stdout).stderr(Stdio::null()).spawn().unwrap()
    };
    let mut closed = watch(Stdio::piped());
    drop(closed.stdout.take());
    assert_eq!(status(closed), Some(141));
    assert_eq!(status(watch(File::create("/dev/full").unwrap().into())), Some(125));
    let mut unread = watch(Stdio::piped());
    std::io::Read::read_exact(unread.stdout.as_mut().unwrap(), &mut [0]).unwrap();
    send(&unread, Signal::SIGTERM);
    assert_eq!(status(unread), Some(143));

    let (merged, out, err) = small.said("dcrun", &["--attach", &id]);
    assert_eq!((merged, out.lines().count()), (0, 100_000), "{err}");
    send(&stopped, Signal::SIGCONT);
    assert_eq!(status(stopped), Some(0));
}

#[test]
fn a_watcher_that_cannot_write_the_merged_file_leaves_the_job_waiting() {
    let small = Small::start();
    fs::create_dir(small.path("sub")).unwrap();
    let id = submitted(&small, &["-n", "1", "--result", "stdout", "--merge", "concat:sub/all", "echo", "a"]);
    fs::remove_dir(small.path("sub")).unwrap();
    let (status, _, err) = small.said("dcrun", &["--attach", &id]);
    assert!(status == 125 && err.contains("cannot merge") && err.contains("goes on"), "{err}");
    fs::create_dir(small.path("sub")).unwrap();
    assert_eq!((small.said("dcrun", &["--attach", &id]).0, &*text(&small, "sub/all")), (0, "a\n"));
}

#[test]
fn the_hang_up_of_a_second_dcrun_leaves_the_job_to_the_first() {
    let small = Small::start();
    let first = start(&small, "first", &["-n", "1", "sh", "-c", &format!("{WAITS}; echo done")]);
    until_exists(&small, "begun");
    let second = attach(&small, "1");
    until("the takeover", || text(&small, "first.err").contains("another dcrun").then_some(()));
    send(&second, Signal::SIGHUP);
    assert_eq!(status(second), Some(129));
    fs::write(small.path("go"), "").unwrap();
    assert_eq!((status(first), &*text(&small, "first.out")), (Some(0), "done\n"));
}

/// Starts a dcrun, and stops it while its job waits. The job then prints `answer` on n1, and ends.
fn run_unseen(small: &mut Small, id: &str) -> Child {
    small.run("dcctl", &["drain", "n1"]);
    let dcrun =
        start(small, "away", &["-n", "1", "-w", "n1", "sh", "-c", "echo $PPID > starter; echo answer"]);
    until("the job", || text(small, "away.err").contains("waits").then_some(()));
    send(&dcrun, Signal::SIGSTOP);
    small.kill_dcsched();
    small.start_dcsched();
    until("n1", || (small.rows("dcinfo", &["-t", "drained"], "nodes").len() == 1).then_some(()));
    small.run("dcctl", &["resume", "n1"]);
    assert_eq!(ended(small, id)["status"], 0);
    dcrun
}

#[test]
fn output_from_the_time_that_dcrun_was_away_is_shown_or_missed() {
    let mut small = Small::start();
    let dcrun = run_unseen(&mut small, "1");
    send(&dcrun, Signal::SIGCONT);
    assert_eq!((status(dcrun), &*text(&small, "away.out")), (Some(0), "answer\n"));
    let (late, out, err) = small.said("dcrun", &["--attach", "1"]);
    assert_eq!((late, &*out), (0, ""), "it was shown: {err}");

    let dcrun = run_unseen(&mut small, "2");
    let starter = text(&small, "starter").trim().parse().unwrap();
    assert!(signal(starter, Signal::SIGKILL));
    until("the starter's end", || (!process::lives(starter)).then_some(()));
    send(&dcrun, Signal::SIGCONT);
    assert_eq!(status(dcrun), Some(125));
    let err = text(&small, "away.err");
    assert!(err.contains("output of ranks on n1") && err.contains("is missing"), "{err}");
    let (late, _, err) = small.said("dcrun", &["--attach", "2"]);
    assert!(late == 125 && err.contains("may be missing"), "{err}");
}
