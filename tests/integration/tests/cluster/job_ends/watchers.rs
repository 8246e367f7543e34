//! `dcrun --attach`: a watcher can exit without affecting the job, and a dcrun fails if it missed output.

use super::{job_row, submit_detached, wait_for_job_end};
use dc_integration::process::{self, signal};
use dc_integration::{OneHostCluster, PtySession, TestCommand, built_path, until};
use nix::sys::signal::Signal;
use std::fs::{self, File};
use std::os::unix::process::CommandExt;
use std::process::{Child, Stdio};

const WAITS: &str = "touch begun; while [ ! -e go ]; do sleep 0.05; done";

fn text(cluster: &OneHostCluster, name: &str) -> String {
    fs::read_to_string(cluster.path(name)).unwrap_or_default()
}

/// Starts a dcrun whose streams go into `NAME.out` and `NAME.err`.
fn start(cluster: &OneHostCluster, name: &str, args: &[&str]) -> Child {
    let file = |ending| File::create(cluster.path(&format!("{name}.{ending}"))).unwrap();
    cluster.command("dcrun", args).process_group(0).stdout(file("out")).stderr(file("err")).spawn().unwrap()
}

fn attach(cluster: &OneHostCluster, id: &str) -> Child {
    let watcher = start(cluster, "watcher", &["--attach", id]);
    until("its first line", || text(cluster, "watcher.err").contains('\n').then_some(()));
    watcher
}

fn wait_for_status(mut child: Child) -> Option<i32> {
    until("dcrun's end", || child.try_wait().unwrap()).code()
}

fn send(child: &Child, what: Signal) {
    assert!(signal(child.id() as i32, what));
}

fn wait_for_file(cluster: &OneHostCluster, name: &str) {
    until(name, || cluster.path(name).exists().then_some(()));
}

#[test]
fn only_ctrl_c_of_a_watcher_stops_a_script() {
    let cluster = OneHostCluster::start();
    // bash continues after SIGINT if the program that it waits for has caught the signal.
    fs::write(cluster.path("job"), format!("#!/bin/bash\nsh -c 'trap exit INT; {WAITS}'\ntouch next\n"))
        .unwrap();
    assert_eq!(cluster.run_captured("dcbatch", &["--parsable", "job"]).1, "1\n");
    wait_for_file(&cluster, "begun");
    for what in [Signal::SIGHUP, Signal::SIGTERM, Signal::SIGQUIT] {
        let watcher = attach(&cluster, "1");
        send(&watcher, what);
        assert_eq!(wait_for_status(watcher), Some(128 + what as i32));
        assert!(text(&cluster, "watcher.err").contains("job 1 goes on: dcrun --attach 1"));
    }
    let watch = || PtySession::start(&TestCommand { command: cluster.command("dcrun", &["--attach", "1"]) });
    let first = "dcrun: watching job 1: Ctrl-C twice stops the job; Ctrl-\\ or closing the terminal leaves it running";
    let mut terminal = watch();
    terminal.wait_for_text(first);
    assert!(terminal.screen.text().starts_with(first));
    terminal.close();
    assert_eq!(terminal.wait_for_exit(), 129);
    assert_eq!(job_row(&cluster, "1")["state"], "running");

    let mut terminal = watch();
    terminal.wait_for_text(first);
    until("Ctrl-C", || {
        terminal.type_keys("\x03");
        (job_row(&cluster, "1")["state"] != "running").then_some(())
    });
    assert_eq!(wait_for_job_end(&cluster, "1")["status"], 130);
    assert!(!cluster.path("next").exists());
}

#[test]
fn watcher_neither_steals_step_output_nor_ends_the_step() {
    let cluster = OneHostCluster::start();
    std::os::unix::fs::symlink(built_path("dcrun"), cluster.path("srun")).unwrap();
    fs::write(cluster.path("task"), format!("{WAITS}; rm go begun; echo output")).unwrap();
    let script = format!("{} sh task; echo $?; ./srun sh task; echo $?", built_path("dcrun").display());
    assert_eq!(cluster.run_captured("dcbatch", &["--parsable", "--wrap", &script]).1, "1\n");
    for step in ["2", "3"] {
        until("the step", || (cluster.run_captured("dcqueue", &["-j", step]).0 == 0).then_some(()));
        wait_for_file(&cluster, "begun");
        let ended = attach(&cluster, step);
        send(&ended, Signal::SIGTERM);
        assert_eq!(wait_for_status(ended), Some(143));
        let stays = attach(&cluster, step);
        fs::write(cluster.path("go"), "").unwrap();
        assert_eq!((wait_for_status(stays), &*text(&cluster, "watcher.out")), (Some(0), ""));
    }
    assert_eq!(wait_for_job_end(&cluster, "1")["status"], 0);
    assert_eq!(text(&cluster, "dc-1.out"), "output\n0\noutput\n0\n");
}

#[test]
fn watcher_does_not_end_a_job_of_srun() {
    let cluster = OneHostCluster::start();
    let srun = cluster.command("dcrun", &["sh", "-c", WAITS]).arg0("srun").spawn().unwrap();
    wait_for_file(&cluster, "begun");
    let watcher = attach(&cluster, "1");
    send(&watcher, Signal::SIGTERM);
    assert_eq!(wait_for_status(watcher), Some(143));
    fs::write(cluster.path("go"), "").unwrap();
    assert_eq!(wait_for_status(srun), Some(0));
}

#[test]
fn srun_reports_cancelled_step_even_if_task_succeeds() {
    let cluster = OneHostCluster::start();
    std::os::unix::fs::symlink(built_path("dcrun"), cluster.path("srun")).unwrap();
    let script = format!("./srun sh -c 'trap \"exit 0\" TERM; {WAITS}'");
    assert_eq!(cluster.run_captured("dcbatch", &["--parsable", "--wrap", &script]).1, "1\n");
    wait_for_file(&cluster, "begun");
    assert_eq!(cluster.run_captured("dccancel", &["2"]).0, 0);
    wait_for_job_end(&cluster, "1");
    assert!(text(&cluster, "dc-1.out").contains("srun: error: *** STEP OF JOB 1 CANCELLED ***"));
}

#[test]
fn a_merge_waits_for_a_watcher_that_can_write_it() {
    let cluster = OneHostCluster::start();
    let kernel = format!("{WAITS}; seq 100000");
    let options = ["-n", "1", "--result", "stdout", "--merge", "concat:/dev/stdout", "sh", "-c", &kernel];
    let id = submit_detached(&cluster, &options);
    wait_for_file(&cluster, "begun");
    // Ctrl-Z stops neither the ranks nor another watcher's merge.
    let stopped = attach(&cluster, &id);
    send(&stopped, Signal::SIGTSTP);
    PtySession::wait_for_process_state(stopped.id() as i32, 'T');
    fs::write(cluster.path("go"), "").unwrap();

    let watch = |stdout: Stdio| {
        cluster.command("dcrun", &["--attach", &id]).stdout(stdout).stderr(Stdio::null()).spawn().unwrap()
    };
    let mut closed = watch(Stdio::piped());
    drop(closed.stdout.take());
    assert_eq!(wait_for_status(closed), Some(141));
    assert_eq!(wait_for_status(watch(File::create("/dev/full").unwrap().into())), Some(125));
    let mut unread = watch(Stdio::piped());
    std::io::Read::read_exact(unread.stdout.as_mut().unwrap(), &mut [0]).unwrap();
    send(&unread, Signal::SIGTERM);
    assert_eq!(wait_for_status(unread), Some(143));

    let (merged, out, err) = cluster.run_captured("dcrun", &["--attach", &id]);
    assert_eq!((merged, out.lines().count()), (0, 100_000), "{err}");
    send(&stopped, Signal::SIGCONT);
    assert_eq!(wait_for_status(stopped), Some(0));
}

#[test]
fn a_watcher_that_cannot_write_the_merged_file_leaves_the_job_waiting() {
    let cluster = OneHostCluster::start();
    fs::create_dir(cluster.path("sub")).unwrap();
    let id = submit_detached(
        &cluster,
        &["-n", "1", "--result", "stdout", "--merge", "concat:sub/all", "echo", "a"],
    );
    fs::remove_dir(cluster.path("sub")).unwrap();
    let (status, _, err) = cluster.run_captured("dcrun", &["--attach", &id]);
    assert!(status == 125 && err.contains("cannot merge") && err.contains("goes on"), "{err}");
    fs::create_dir(cluster.path("sub")).unwrap();
    assert_eq!(
        (cluster.run_captured("dcrun", &["--attach", &id]).0, &*text(&cluster, "sub/all")),
        (0, "a\n")
    );
}

#[test]
fn the_hang_up_of_a_second_dcrun_leaves_the_job_to_the_first() {
    let cluster = OneHostCluster::start();
    let first = start(&cluster, "first", &["-n", "1", "sh", "-c", &format!("{WAITS}; echo done")]);
    wait_for_file(&cluster, "begun");
    let second = attach(&cluster, "1");
    until("the takeover", || text(&cluster, "first.err").contains("another dcrun").then_some(()));
    send(&second, Signal::SIGHUP);
    assert_eq!(wait_for_status(second), Some(129));
    fs::write(cluster.path("go"), "").unwrap();
    assert_eq!((wait_for_status(first), &*text(&cluster, "first.out")), (Some(0), "done\n"));
}

/// Starts a dcrun, and stops it while its job waits. The job then prints `answer` on n1, and ends.
fn run_unseen(cluster: &mut OneHostCluster, id: &str) -> Child {
    cluster.run("dcctl", &["drain", "n1"]);
    let dcrun =
        start(cluster, "away", &["-n", "1", "-w", "n1", "sh", "-c", "echo $PPID > starter; echo answer"]);
    until("the job", || text(cluster, "away.err").contains("waits").then_some(()));
    send(&dcrun, Signal::SIGSTOP);
    cluster.kill_dcsched();
    cluster.start_dcsched();
    until("n1", || (cluster.json_rows("dcinfo", &["-t", "drained"], "nodes").len() == 1).then_some(()));
    cluster.run("dcctl", &["resume", "n1"]);
    assert_eq!(wait_for_job_end(cluster, id)["status"], 0);
    dcrun
}

#[test]
fn output_while_dcrun_was_stopped_is_shown_or_reported_lost() {
    let mut cluster = OneHostCluster::start();
    let dcrun = run_unseen(&mut cluster, "1");
    send(&dcrun, Signal::SIGCONT);
    assert_eq!((wait_for_status(dcrun), &*text(&cluster, "away.out")), (Some(0), "answer\n"));
    let (late, out, err) = cluster.run_captured("dcrun", &["--attach", "1"]);
    assert_eq!((late, &*out), (0, ""), "it was shown: {err}");

    let dcrun = run_unseen(&mut cluster, "2");
    let starter = text(&cluster, "starter").trim().parse().unwrap();
    assert!(signal(starter, Signal::SIGKILL));
    until("the starter's end", || (!process::is_alive(starter)).then_some(()));
    send(&dcrun, Signal::SIGCONT);
    assert_eq!(wait_for_status(dcrun), Some(125));
    let err = text(&cluster, "away.err");
    assert!(err.contains("output of ranks on n1") && err.contains("is missing"), "{err}");
    let (late, _, err) = cluster.run_captured("dcrun", &["--attach", "2"]);
    assert!(late == 125 && err.contains("may be missing"), "{err}");
}
