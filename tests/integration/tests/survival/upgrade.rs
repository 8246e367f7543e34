//! The programs of the last release, in the directory `DC_RELEASED`, are replaced under running jobs.

use crate::submit;
use crate::work::{CORES, Work};
use dc_integration::cluster::rows;
use dc_integration::{Cluster, DEADLINE, Plan, built, until};
use std::fs;
use std::path::{Path, PathBuf};

const HOSTS: [usize; 3] = [0, 1, 2];

fn runs(pid: i32, program: &Path) -> bool {
    fs::read(format!("/proc/{pid}/exe")).unwrap() == fs::read(program).unwrap()
}

fn scheduler(cluster: &mut Cluster) {
    assert!(!runs(cluster.dcsched_pid(), &built("dcsched")));
    cluster.install(0, &built("dcsched"));
    cluster.restart_dcsched();
    assert!(runs(cluster.dcsched_pid(), &built("dcsched")));
    cluster.until_up(&HOSTS);
}

fn nodes(cluster: &mut Cluster) {
    for host in HOSTS {
        assert!(!runs(cluster.dcd(host).pid().unwrap(), &built("dcd")));
        cluster.install(host, &built("dcd"));
        cluster.install(host, &built("dc-starter"));
        cluster.restart_dcd(host);
        assert!(runs(cluster.dcd(host).pid().unwrap(), &built("dcd")));
        cluster.until_up(&HOSTS);
    }
}

/// Old commands cancel a job, and list it beside one whose node was lost.
fn old_commands_see_other_ends(cluster: &Cluster, old: &Path) {
    let cancelled = submit(cluster, "cancelled", "-H", "true");
    cluster.ask(1, old.join("dccancel")).arg(cancelled.to_string()).run().ends_with(0);
    submit(cluster, "lost", "--no-requeue -w n3", "begin lost; work_until never");
    until("the script", || cluster.ledger.entries().into_iter().find(|entry| entry.job == "lost"));
    cluster.host(2).power_off();
    let ended = cluster.all_end(0, DEADLINE);
    assert_eq!(ended.len(), 2, "{ended:?}");
    for (program, options) in [("dcqueue", "--all --json"), ("dcacct", "-S now-1days --json")] {
        let listed = rows(&cluster.ask(1, old.join(program)).words(options).run().ends_with(0).out, "jobs");
        for (name, state) in [("cancelled", "cancelled"), ("lost", "node-failed")] {
            assert_eq!(listed.iter().find(|row| row["name"] == name).unwrap()["state"], state, "{program}");
        }
    }
}

fn upgrade(what: &str, first: fn(&mut Cluster), second: fn(&mut Cluster)) {
    let old = PathBuf::from(std::env::var_os("DC_RELEASED").expect("DC_RELEASED, which tools/trust sets"));
    let plan = Plan { release: Some(old.clone()), ..Plan::new(3, 2 * CORES).lease_ms(15_000) };
    let Some(mut cluster) = Cluster::start(what, plan) else { return };
    let throughout = Work::begin(&cluster, "throughout");
    let before = Work::begin(&cluster, "before");
    first(&mut cluster);
    let mut processes = before.finish(&cluster);
    let between = Work::begin(&cluster, "between");
    second(&mut cluster);
    processes += between.finish(&cluster);
    processes += Work::begin(&cluster, "old-commands").finish(&cluster);
    for command in ["dcrun", "dcbatch", "dcqueue", "dcinfo", "dccancel", "dcctl", "dcacct"] {
        HOSTS.into_iter().for_each(|host| cluster.install(host, &built(command)));
    }
    processes += throughout.finish(&cluster);
    old_commands_see_other_ends(&cluster, &old);
    cluster.power_on(2);
    cluster.until_up(&HOSTS);
    cluster.ends_clean();
    println!("trust: {what}: {processes} processes, none repeated");
}

#[test]
#[ignore = "needs a build of the last release; a part of tools/trust"]
fn the_scheduler_first() {
    upgrade("an upgrade, the scheduler first", scheduler, nodes);
}

#[test]
#[ignore = "needs a build of the last release; a part of tools/trust"]
fn the_nodes_first() {
    upgrade("an upgrade, the nodes first", nodes, scheduler);
}
