//! Checkpoints and results outlive a node without any setting; what is lost all the same is named, and computed again.

use dc_integration::hosts::{HostCommand, HostProcess, VirtualNetwork};
use dc_integration::wait::until;
use dc_integration::{ClusterSpec, TestCluster, TestDir, built_path};
use std::fs;
use std::os::unix::fs::PermissionsExt;

const NOT_COPIED: &str = "are not copied to another node";
/// A kernel in which every subtask logs its host, and has its number and attempt as its result.
const RESULTS: &str = "hostname >on.$DC_SUBTASK; echo $DC_SUBTASK $DC_ATTEMPT";
const MERGED: &str = "--result=stdout --merge concat:merged";

/// A login host, which has the scheduler, and three nodes of one core.
fn start(what: &str, keep: &'static str) -> Option<TestCluster> {
    TestCluster::start(
        what,
        ClusterSpec { first_node: 1, ..ClusterSpec::new(4, 1).lease_ms(2500).keep(keep) },
    )
}

fn dcrun<'a>(cluster: &'a TestCluster, options: &str, script: &str) -> HostCommand<'a> {
    cluster.command(0, "dcrun").args(options).args("sh -c").arg(script)
}

fn read(cluster: &TestCluster, name: &str) -> String {
    fs::read_to_string(cluster.net.shared_dir().join(name)).unwrap_or_default()
}

/// Returns the index of the host that a subtask has logged.
fn host_of(cluster: &TestCluster, subtask: u32) -> usize {
    let noted = || read(cluster, &format!("on.{subtask}")).trim().strip_prefix('n')?.parse::<usize>().ok();
    until("the subtask's host", noted) - 1
}

/// Waits until some node has a copy whose path below the job's directory matches a pattern.
fn wait_for_copy(cluster: &TestCluster, pattern: &str) {
    let list = format!("ls {}/copies/*/{pattern}", ClusterSpec::node_state_dir(&cluster.net).display());
    until("a copy", || (1..4).any(|index| cluster.host(index).sh(&list).run().code == 0).then_some(()));
}

/// Runs a detached job until it waits for its merge, and returns its id.
fn run_until_merge_pending(cluster: &TestCluster) -> String {
    // No node merges into a stream.
    let options = format!("--detach -n 2 -N 2 -e /dev/null --merge concat:- {MERGED}");
    let id = dcrun(cluster, &options, RESULTS).run().assert_status(0).stdout;
    let waits = |job: &serde_json::Value| job["reason"].as_str().is_some_and(|it| it.contains("merge"));
    until("the results", || cluster.jobs()?.iter().any(waits).then_some(()));
    id.trim().to_owned()
}

fn attach(cluster: &TestCluster, id: &str) -> HostProcess {
    cluster.command(0, "dcrun").args("-v --attach").arg(id).start()
}

/// Subtask 0 is many checkpoints ahead of the copies of subtask 1.
#[test]
fn mpi_job_resumes_from_last_copied_checkpoint_set() {
    let Some(cluster) = start("copies of an MPI job's checkpoints", "") else { return };
    let script = "if step=$(dcspool restore); then echo from $step; exit; fi
        for step in $(seq $((DC_SUBTASK ? 2 : 6))); do echo $step | dcspool save --step $step; done
        hostname >on.$DC_SUBTASK; exec sleep 1000";
    let running = dcrun(&cluster, "--mpi=native -n 2", script).start();
    let [_, victim] = [0, 1].map(|subtask| host_of(&cluster, subtask));
    wait_for_copy(&cluster, "ckpt/00000001/*002.ckpt");
    cluster.host(victim).power_off();
    let ended = running.finish().assert_status(0);
    assert_eq!(ended.stdout, "from 2\nfrom 2\n", "{}", ended.stderr);
    let line = format!("the job goes on from step 2: its checkpoint of step 6 is lost with n{}", victim + 1);
    assert!(ended.stderr.contains(&line) && !ended.stderr.contains(NOT_COPIED), "{}", ended.stderr);
}

/// Both ranks save until the first set is pruned. After `go`, subtask 0 runs further ahead than recent sets are kept.
const DRIFTS: &str = r#"if step=$(dcspool restore); then echo from $step; exit; fi
    [ $DC_ATTEMPT = 1 ] || exit 0
    own=$DC_SPOOL/ckpt/0000000$DC_SUBTASK; step=0
    save() { step=$((step + 1)); echo $step | dcspool save --step $step; }
    save; first=$(ls $own/*.ckpt)
    while [ -e $first ]; do save; sleep 0.1; done
    echo $step >last.$DC_SUBTASK; hostname >on.$DC_SUBTASK
    until [ -e go ]; do sleep 0.05; done
    while [ $DC_SUBTASK = 0 -a $step -lt $(($(cat last.1) + 12)) ]; do save; done
    until [ $(ls $own | wc -l) -le 8 ]; do sleep 0.05; done
    touch ahead.$DC_SUBTASK; exec sleep 1000"#;

fn check_resume_after_drift(keep: &'static str, lost_subtask: usize, loses_only_dcd: bool) {
    let Some(mut cluster) = start("an MPI job whose ranks drift apart", keep) else { return };
    let running = dcrun(&cluster, "--mpi=native -n 2", DRIFTS).start();
    let victim = [0, 1].map(|subtask| host_of(&cluster, subtask))[lost_subtask];
    if loses_only_dcd {
        cluster.kill_dcd(victim);
    }
    fs::write(cluster.net.shared_dir().join("go"), "").unwrap();
    if !loses_only_dcd {
        until("the drift", || cluster.net.shared_dir().join("ahead.0").exists().then_some(()));
        cluster.host(victim).power_off();
    }
    let ended = running.finish().assert_status(0);
    let steps: Vec<u32> =
        ended.stdout.lines().filter_map(|line| line.strip_prefix("from ")?.parse().ok()).collect();
    assert!(matches!(steps[..], [one, other] if one == other && one > 1), "{}{}", ended.stdout, ended.stderr);
}

#[test]
fn the_safe_set_stays_while_ranks_run_on_after_the_loss_of_a_dcd() {
    check_resume_after_drift("", 1, true);
}

#[test]
fn the_safe_set_stays_among_the_copies_of_a_node_that_runs_ahead() {
    check_resume_after_drift("", 0, false);
}

#[test]
fn the_safe_set_stays_in_a_shared_directory() {
    check_resume_after_drift("shared", 1, false);
}

fn lose_the_only_node(keep: &'static str, out: &str, line: &str) {
    let Some(cluster) = start("a job that loses its only node", keep) else { return };
    let script = "[ $DC_ATTEMPT = 1 ] || { echo from $(dcspool restore); exit; }
            echo 7 | dcspool save --step 7; hostname >on.0; exec sleep 1000";
    let running = dcrun(&cluster, "-n 1", script).start();
    let victim = host_of(&cluster, 0);
    match keep {
        "local" => drop(running.wait_for_stderr(NOT_COPIED)),
        _ => wait_for_copy(&cluster, "ckpt/*/*.ckpt"),
    }
    cluster.host(victim).power_off();
    let ended = running.finish().assert_status(0);
    assert!(ended.stdout == out && ended.stderr.contains(line), "{}{}", ended.stdout, ended.stderr);
}

/// The node comes back on the same boot, as after the restart of a container. Without its state it is lost first.
#[test]
fn a_node_that_returns_without_its_spool_gets_its_checkpoints_back() {
    for (options, lost, lease_ms) in
        [("-n 1", "jobs/* home start", 2500), ("--mpi=native -n 1", "jobs/*", 30_000)]
    {
        let plan = ClusterSpec { first_node: 1, ..ClusterSpec::new(3, 1).lease_ms(lease_ms).keep("") };
        let Some(mut cluster) = TestCluster::start("a node that returns empty", plan) else { return };
        let script = "[ ! -e on.0 ] || { echo $DC_ATTEMPT from $(dcspool restore); exit; }
            echo 7 | dcspool save --step 7; hostname >on.0; exec sleep 1000";
        let running = dcrun(&cluster, &format!("{options} -w n2"), script).start();
        let state = ClusterSpec::node_state_dir(&cluster.net).display().to_string();
        let list = format!("ls {state}/copies/*/ckpt/*/*.ckpt");
        until("the copy", || (cluster.host(2).sh(&list).run().code == 0).then_some(()));
        assert_eq!(host_of(&cluster, 0), 1);
        cluster.kill_dcd(1);
        cluster.kill_starters(1);
        cluster.host(1).sh(&format!("cd {state} && rm -r {lost}")).run().assert_status(0);
        cluster.start_dcd(1);
        let ended = running.finish().assert_status(0);
        assert_eq!(ended.stdout, "2 from 7\n", "{options}: {}", ended.stderr);
        assert!(ended.stderr.contains("goes on from step 7"), "{options}: {}", ended.stderr);
    }
}

#[test]
fn single_node_job_resumes_on_another_node() {
    lose_the_only_node("", "from 7\n", "subtask 0 goes on from step 7");
}

#[test]
fn job_without_copies_reports_restart_from_scratch() {
    lose_the_only_node(
        "local",
        "from\n",
        "subtask 0 starts from its beginning: no checkpoint of it has outlived",
    );
}

#[test]
fn result_copy_outlives_its_node_and_is_removed_with_job() {
    let Some(cluster) = start("copies of results", "") else { return };
    let id = run_until_merge_pending(&cluster);
    let victim = host_of(&cluster, 1);
    wait_for_copy(&cluster, "result/00000001*");
    cluster.host(victim).power_off();
    let said = attach(&cluster, &id).finish().assert_status(0).stderr;
    assert_eq!(read(&cluster, "merged"), "0 1\n1 1\n", "{said}");
    let list =
        format!("ls {}/copies/*/result/00000000*", ClusterSpec::node_state_dir(&cluster.net).display());
    let has_copy = |index: usize| index != victim && cluster.host(index).sh(&list).run().code == 0;
    until("the removal of copies", || (!(1..4).any(has_copy)).then_some(()));
}

#[test]
fn a_lost_result_is_computed_again_at_a_later_merge() {
    let Some(cluster) = start("results without copies", "local") else { return };
    let id = run_until_merge_pending(&cluster);
    cluster.host(host_of(&cluster, 1)).power_off();
    let said = attach(&cluster, &id).finish().assert_status(0).stderr;
    assert_eq!(read(&cluster, "merged"), "0 1\n1 2\n", "{said}");
    assert!(said.contains("1 result is lost and computed again") && said.contains("work lost"), "{said}");
}

#[test]
fn a_result_that_is_lost_in_the_gather_is_computed_again() {
    let Some(cluster) = start("a node that is lost in the gather", "local") else { return };
    let hangs = cluster.net.shared_dir().join("hangs");
    // The first gather hangs. The second fails, so that dcrun fetches the results itself.
    let lost = cluster.net.shared_dir().join("lost");
    fs::write(&hangs, format!("#!/bin/sh\n[ ! -e '{}' ] && exec sleep 1000\n", lost.display())).unwrap();
    fs::set_permissions(&hangs, fs::Permissions::from_mode(0o755)).unwrap();
    let options = format!("--mpi=native --gather=mpi -n 2 {MERGED}");
    let running = dcrun(&cluster, &options, RESULTS).env("DC_GATHER", &hangs).start();
    let victim = host_of(&cluster, 1);
    until("the gather", || (!cluster.host(victim).processes_named("sleep").is_empty()).then_some(()));
    cluster.host(victim).power_off();
    fs::write(lost, "").unwrap();
    let said = running.finish().assert_status(0).stderr;
    assert_eq!(read(&cluster, "merged"), "0 2\n1 2\n", "{said}");
    assert_eq!(said.matches(NOT_COPIED).count(), 1, "{said}");
}

#[test]
fn missing_partner_is_reported_only_to_jobs_with_data() {
    let plan = ClusterSpec { first_node: 1, ..ClusterSpec::new(3, 1).lease_ms(60_000).keep("") };
    let Some(mut cluster) = TestCluster::start("nodes that cannot reach each other", plan) else { return };
    cluster.net.cut_between(1, 2);
    let waits = "until [ -e go ]; do sleep 0.1; done";
    let other = dcrun(&cluster, "-n 1 -w n3", waits).start();
    let running = dcrun(&cluster, &format!("-n 1 -w n2 {MERGED}"), waits).start();
    let _ = running.wait_for_stderr(&format!("n2: checkpoints and results {NOT_COPIED}"));
    fs::write(cluster.net.shared_dir().join("go"), "").unwrap();
    running.finish().assert_status(0);
    assert!(!other.finish().assert_status(0).stderr.contains(NOT_COPIED));
}

#[test]
fn job_in_requeued_script_reports_restart_from_scratch() {
    let test_dir = TestDir::new();
    let says = |options: &str| {
        let ended = test_dir.dcrun(options).env("SLURM_RESTART_COUNT", "1").run().assert_status(0);
        ended.stderr_text().contains("starts from its beginning")
    };
    assert!(says(&format!("-n 1 {MERGED} true")));
    assert!(!says("-n 1 true") && !says(&format!("--continue job -n 1 {MERGED} true")));
}

#[test]
#[ignore = "waits for a lease of 15 s; a part of tools/trust"]
fn checkpoints_and_results_outlive_a_host_of_a_host_file() {
    let Some(net) = VirtualNetwork::with_host_count("copies with a host file", 3) else { return };
    let agent = built_path("dc-host");
    let servers: Vec<_> = net.hosts().iter().map(|host| host.command(&agent).args("serve").start()).collect();
    servers.iter().for_each(|server| drop(server.wait_for_stdout("listening")));
    fs::write(net.shared_dir().join("hosts"), "n2 slots=1\nn3 slots=1\n").unwrap();
    fs::write(net.shared_dir().join("list"), "a 2\nb 1\n").unwrap();
    // Subtask 0 ends, and then subtask 1 saves, both on one host.
    let script =
        "if [ $DC_ATTEMPT$DC_SUBTASK = 11 ]; then echo 7 | dcspool save --step 7; exec sleep 1000; fi
        echo $DC_ATTEMPT $(dcspool restore)";
    let dcrun =
        net.host(0).command(built_path("dcrun")).env("DC_AGENT", format!("{} reach", agent.display()));
    let options = format!("--hostfile hosts -n 1 --subtasks list {MERGED} sh -c");
    let running = dcrun.dir(net.shared_dir()).args(&options).arg(script).start();
    let list = "find $TMPDIR $XDG_STATE_HOME -path '*/copies/*' | grep -c -e '[.]ckpt$' -e '[.]result$'";
    let partner =
        until("the copies", || (1..3).find(|index| net.host(*index).sh(list).run().stdout == "2\n"));
    net.host(3 - partner).power_off();
    let said = running.finish().assert_status(0).stderr;
    assert_eq!(fs::read_to_string(net.shared_dir().join("merged")).unwrap(), "1\n2 7\n", "{said}");
    println!("trust: a host of a host file lost with a checkpoint and a result: 1 time");
}
