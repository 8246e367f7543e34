//! Signals, Ctrl-Z and the processes of a worker under restarts of the daemons.

use crate::{read, script, submit};
use dc_integration::cluster::field;
use dc_integration::hosts::HostProcess;
use dc_integration::{ClusterSpec, DEADLINE, TestCluster, until};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use std::fs;

/// A rank that writes to `NAME.notes` when it begins and when it gets SIGUSR1, and ends after the file `go` appears.
const RANK: &str = "trap 'echo signal >>$1.notes' USR1; echo begun >>$1.notes
                    until [ -e go ]; do sleep 0.1 || :; done";

fn start(cluster: &TestCluster, launcher: &str, name: &str) -> HostProcess {
    let rank = script(cluster, name, RANK);
    // The shell gives the launcher its name, and a process group in which SIGTSTP takes effect. It waits without job
    // control, because `wait -f` loops for ever if a stopped job goes on and ends at once.
    let line = format!("set -m; exec -a {launcher} dcrun -J {name} sh {rank} {name} & set +m; wait $!");
    let shell = cluster.command(0, "bash").arg("-c").arg(line).start();
    wait_for_notes(cluster, name, "begun\n");
    shell
}

/// The launcher that a shell of [`start`] runs.
fn launcher_of(cluster: &TestCluster, shell: &HostProcess) -> Pid {
    let processes = cluster.host(0).processes();
    let launcher = processes.iter().find(|process| Some(process.parent) == shell.pid()).unwrap();
    Pid::from_raw(launcher.pid)
}

fn count_stopped(cluster: &TestCluster, name: &str) -> usize {
    let processes = cluster.host(0).processes();
    processes.iter().filter(|process| process.name == name && process.state == 'T').count()
}

fn wait_for_notes(cluster: &TestCluster, name: &str, notes: &str) {
    until(notes, || (read(cluster, &format!("{name}.notes")) == notes).then_some(()));
}

fn end_ranks(cluster: &TestCluster) {
    fs::write(cluster.net.shared_dir().join("go"), "").unwrap();
}

fn send(cluster: &TestCluster, signal: &str) {
    cluster.command(0, "dccancel").args(&format!("--signal {signal} 1")).run().assert_status(0);
}

#[test]
fn a_signal_reaches_a_node_that_is_away_or_hangs() {
    let spec = ClusterSpec::new(1, 1).lease_ms(60_000);
    let Some(mut cluster) = TestCluster::start("signals in an outage", spec) else { return };
    let shell = start(&cluster, "dcrun", "job");
    let mut notes = "begun\n".to_owned();
    for outage in [
        "kill signal",
        "kill restart signal",
        "kill signal restart",
        "hang signal kill",
        "hang signal kill restart restart",
    ] {
        for event in outage.split(' ') {
            match event {
                "hang" => cluster.dcd(0).signal(Signal::SIGSTOP),
                "kill" => cluster.kill_dcd(0),
                "restart" => cluster.restart_dcsched(),
                _ => send(&cluster, "USR1"),
            }
        }
        cluster.start_dcd(0);
        notes += "signal\n";
        wait_for_notes(&cluster, "job", &notes);
    }
    end_ranks(&cluster);
    shell.finish().assert_status(0);
    assert_eq!(read(&cluster, "job.notes"), notes);
    cluster.assert_clean_shutdown();
}

#[test]
fn a_stop_or_continue_for_a_node_that_is_away_outlasts_the_scheduler() {
    let spec = ClusterSpec::new(1, 1).lease_ms(60_000);
    let Some(mut cluster) = TestCluster::start("SIGSTOP in an outage", spec) else { return };
    let shell = start(&cluster, "dcrun", "job");
    for (signal, is_stopped) in [("STOP", true), ("CONT", false)] {
        cluster.kill_dcd(0);
        send(&cluster, signal);
        cluster.restart_dcsched();
        cluster.start_dcd(0);
        until(signal, || ((count_stopped(&cluster, "sh") > 0) == is_stopped).then_some(()));
    }
    end_ranks(&cluster);
    shell.finish().assert_status(0);
    cluster.assert_clean_shutdown();
}

#[test]
fn a_launch_that_a_hung_dcd_has_not_read_takes_no_signal_and_is_no_run() {
    let spec = ClusterSpec::new(1, 1).lease_ms(60_000);
    let Some(mut cluster) = TestCluster::start("a lost launch", spec) else { return };
    cluster.dcd(0).signal(Signal::SIGSTOP);
    submit(&cluster, "task", "-a 1", "echo begun >>task.notes");
    until("the refusal", || {
        let sent = cluster.command(0, "dccancel").args("--signal WINCH 1").run();
        sent.stderr.contains("has not answered the launch").then_some(())
    });
    cluster.kill_dcd(0);
    cluster.start_dcd(0);
    assert!(cluster.wait_for_all_jobs(1, DEADLINE).is_empty());
    assert_eq!(read(&cluster, "task.notes"), "begun\n");
    let sacct = cluster.command(0, "bash").arg("-c").arg("exec -a sacct dcrun -DXnP -o state").run();
    assert_eq!(sacct.stdout, "COMPLETED\n");
    cluster.assert_clean_shutdown();
}

#[test]
fn jobs_that_ctrl_z_has_stopped_survive_a_restart_of_the_scheduler() {
    let mut spec = ClusterSpec::new(1, 4).lease_ms(60_000);
    spec.scheduler = "client_lost = '5s'\n".to_owned();
    let Some(mut cluster) = TestCluster::start("Ctrl-Z in an outage", spec) else { return };
    let shells = ["dcrun", "srun"].map(|launcher| start(&cluster, launcher, launcher));
    let witness = start(&cluster, "dcrun", "witness");
    let batch = submit(&cluster, "batch", "", &format!("srun sh {} step", script(&cluster, "step", RANK)));
    wait_for_notes(&cluster, "step", "begun\n");
    for shell in &shells {
        kill(launcher_of(&cluster, shell), Signal::SIGTSTP).unwrap();
    }
    until("the launchers' stop", || (count_stopped(&cluster, "dcrun") == 2).then_some(()));
    until("the ranks' stop", || (count_stopped(&cluster, "sh") >= 2).then_some(()));
    cluster.command(0, "dccancel").args(&format!("--full --signal STOP {batch}")).run().assert_status(0);
    until("the script's stop", || (count_stopped(&cluster, "srun") == 1).then_some(()));

    cluster.kill_dcsched();
    // The job of this dcrun ends when the time for lost clients is over.
    kill(launcher_of(&cluster, &witness), Signal::SIGKILL).unwrap();
    cluster.start_dcsched();
    let has_ended = |job: &serde_json::Value| field(job, "name") == "witness" && !job["status"].is_null();
    until("the end of the witness", || cluster.jobs()?.iter().any(has_ended).then_some(()));

    end_ranks(&cluster);
    for shell in shells {
        kill(launcher_of(&cluster, &shell), Signal::SIGCONT).unwrap();
        shell.finish().assert_status(0);
    }
    cluster.command(0, "dccancel").args(&format!("--full --signal CONT {batch}")).run().assert_status(0);
    let failed = cluster.wait_for_all_jobs(4, DEADLINE);
    assert!(failed.iter().all(|job| field(job, "name") == "witness"), "{failed:?}");
    cluster.assert_clean_shutdown();
}

#[test]
fn the_children_of_a_worker_end_before_its_item_is_dealt_again() {
    let spec = ClusterSpec::new(1, 1).lease_ms(60_000);
    let Some(mut cluster) = TestCluster::start("a worker's children", spec) else { return };
    // The first worker's child holds a lock for ever, and the second one needs it.
    let item = "[ -e notes ] || { echo >notes; sleep 1000; }";
    let worker =
        script(&cluster, "worker", &format!("while read x; do flock lock sh -c '{item}'; echo $x; done"));
    fs::write(cluster.net.shared_dir().join("items"), "one\n").unwrap();
    let dcrun = cluster.command(0, "dcrun").args(&format!("-n 1 --items items sh {worker}")).start();
    until("the worker", || (!read(&cluster, "notes").is_empty()).then_some(()));
    cluster.restart_dcd(0);
    assert_eq!(dcrun.finish().assert_status(0).stdout, "one\n");
    cluster.assert_clean_shutdown();
}
