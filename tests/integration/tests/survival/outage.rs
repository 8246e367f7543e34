//! The scheduler is down for ten leases.

use crate::work::{CORES, Work};
use dc_integration::{Cluster, Plan};
use std::thread::sleep;
use std::time::Duration;

/// `setting` is a line of dc.toml. Halfway through the outage the jobs may end; `ends` says how many processes do.
fn outage(what: &str, setting: &str, ends: fn(&Work) -> usize) {
    let plan = Plan { scheduler: setting.to_owned(), ..Plan::new(3, CORES) };
    let lease = Duration::from_millis(plan.lease_ms);
    let Some(mut cluster) = Cluster::start(what, plan) else { return };
    let work = Work::begin(&cluster, "outage");

    cluster.kill_dcsched();
    work.begin_step(&cluster);
    sleep(5 * lease);
    work.let_end(&cluster);
    sleep(5 * lease);
    let ended = || work.entries(&cluster).iter().filter(|entry| entry.has_ended).count();
    work.until(&cluster, &format!("exactly {} ends", ends(&work)), || ended() == ends(&work));
    cluster.start_dcsched();

    let running = work.running;
    work.finish(&cluster);
    cluster.ends_clean();
    println!("trust: {what} through an outage of ten leases: {running} processes");
}

#[test]
fn jobs_pause_and_go_on_in_the_same_processes() {
    outage("ranks that pause", "", |_| 0);
}

#[test]
fn jobs_that_may_run_end_meanwhile_and_are_not_repeated() {
    // The script waits for its steps.
    outage("ranks that run", "on_lease_end = \"run\"", |work| work.running - 1);
}
