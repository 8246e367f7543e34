//! The programs of the last release, in the directory `DC_RELEASED`, are replaced under running jobs.

use crate::submit;
use crate::work::{CORES, JobsOfEachKind};
use dc_integration::cluster::rows;
use dc_integration::{ClusterSpec, DEADLINE, TestCluster, built_path, until};
use std::fs;
use std::path::{Path, PathBuf};

const HOSTS: [usize; 3] = [0, 1, 2];

fn is_running_program(pid: i32, program: &Path) -> bool {
    fs::read(format!("/proc/{pid}/exe")).unwrap() == fs::read(program).unwrap()
}

fn upgrade_scheduler(cluster: &mut TestCluster) {
    assert!(!is_running_program(cluster.dcsched_pid(), &built_path("dcsched")));
    cluster.install(0, &built_path("dcsched"));
    cluster.restart_dcsched();
    assert!(is_running_program(cluster.dcsched_pid(), &built_path("dcsched")));
    cluster.wait_until_up(&HOSTS);
}

fn upgrade_nodes(cluster: &mut TestCluster) {
    for host in HOSTS {
        assert!(!is_running_program(cluster.dcd(host).pid().unwrap(), &built_path("dcd")));
        cluster.install(host, &built_path("dcd"));
        cluster.install(host, &built_path("dc-starter"));
        cluster.restart_dcd(host);
        assert!(is_running_program(cluster.dcd(host).pid().unwrap(), &built_path("dcd")));
        cluster.wait_until_up(&HOSTS);
    }
}

/// Old commands cancel a job, and list it beside one whose node was lost.
fn old_commands_see_other_ends(cluster: &TestCluster, old: &Path) {
    let cancelled = submit(cluster, "cancelled", "-H", "true");
    cluster.command(1, old.join("dccancel")).arg(cancelled.to_string()).run().assert_status(0);
    submit(cluster, "lost", "--no-requeue -w n3", "begin lost; work_until never");
    until("the script", || cluster.ledger.entries().into_iter().find(|entry| entry.job == "lost"));
    cluster.host(2).power_off();
    let ended = cluster.wait_for_all_jobs(0, DEADLINE);
    assert_eq!(ended.len(), 2, "{ended:?}");
    for (program, options) in [("dcqueue", "--all --json"), ("dcacct", "-S now-1days --json")] {
        let listed =
            rows(&cluster.command(1, old.join(program)).args(options).run().assert_status(0).stdout, "jobs");
        for (name, state) in [("cancelled", "cancelled"), ("lost", "node-failed")] {
            assert_eq!(listed.iter().find(|row| row["name"] == name).unwrap()["state"], state, "{program}");
        }
    }
}

fn upgrade(what: &str, first: fn(&mut TestCluster), second: fn(&mut TestCluster)) {
    let old = PathBuf::from(std::env::var_os("DC_RELEASED").expect("DC_RELEASED, which tools/trust sets"));
    let plan =
        ClusterSpec { release_dir: Some(old.clone()), ..ClusterSpec::new(3, 2 * CORES).lease_ms(15_000) };
    let Some(mut cluster) = TestCluster::start(what, plan) else { return };
    let throughout = JobsOfEachKind::start(&cluster, "throughout");
    let before = JobsOfEachKind::start(&cluster, "before");
    first(&mut cluster);
    let mut processes = before.finish(&cluster);
    let between = JobsOfEachKind::start(&cluster, "between");
    second(&mut cluster);
    processes += between.finish(&cluster);
    processes += JobsOfEachKind::start(&cluster, "old-commands").finish(&cluster);
    for command in ["dcrun", "dcbatch", "dcqueue", "dcinfo", "dccancel", "dcctl", "dcacct"] {
        HOSTS.into_iter().for_each(|host| cluster.install(host, &built_path(command)));
    }
    processes += throughout.finish(&cluster);
    old_commands_see_other_ends(&cluster, &old);
    cluster.power_on(2);
    cluster.wait_until_up(&HOSTS);
    cluster.assert_clean_shutdown();
    println!("trust: {what}: {processes} processes, none repeated");
}

#[test]
#[ignore = "needs a build of the last release; a part of tools/trust"]
fn jobs_survive_upgrade_with_scheduler_first() {
    upgrade("an upgrade, the scheduler first", upgrade_scheduler, upgrade_nodes);
}

#[test]
#[ignore = "needs a build of the last release; a part of tools/trust"]
fn jobs_survive_upgrade_with_nodes_first() {
    upgrade("an upgrade, the nodes first", upgrade_nodes, upgrade_scheduler);
}
