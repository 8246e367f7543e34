//! The scheduler is down for ten leases.

use crate::work::{CORES, JobsOfEachKind};
use dc_integration::{ClusterSpec, TestCluster};
use std::thread::sleep;
use std::time::Duration;

/// `setting` is a line of dc.toml. Halfway through the outage the jobs may end; `ends` says how many processes do.
fn check_outage(what: &str, setting: &str, ends: fn(&JobsOfEachKind) -> usize) {
    let plan = ClusterSpec { scheduler: setting.to_owned(), ..ClusterSpec::new(3, CORES) };
    let lease = Duration::from_millis(plan.lease_ms);
    let Some(mut cluster) = TestCluster::start(what, plan) else { return };
    let work = JobsOfEachKind::start(&cluster, "outage");

    cluster.kill_dcsched();
    work.start_step(&cluster);
    sleep(5 * lease);
    work.let_end(&cluster);
    sleep(5 * lease);
    let ended = || work.entries(&cluster).iter().filter(|entry| entry.has_ended).count();
    work.wait_for(&cluster, &format!("exactly {} ends", ends(&work)), || ended() == ends(&work));
    cluster.start_dcsched();

    let running = work.running;
    work.finish(&cluster);
    cluster.assert_clean_shutdown();
    println!("trust: {what} through an outage of ten leases: {running} processes");
}

#[test]
fn jobs_pause_in_outage_and_resume_in_the_same_processes() {
    check_outage("ranks that pause", "", |_| 0);
}

#[test]
#[ignore = "slow; a part of tools/trust"]
fn jobs_that_finish_during_outage_are_not_repeated() {
    // The script waits for its steps.
    check_outage("ranks that run", "on_lease_end = \"run\"", |work| work.running - 1);
}
