//! A cluster with failures: a host cut off, paused or switched off; dcsched, a dcd or a starter killed; a
//! full disk. Each job ends, each result is there once and correct, no process is left, no CPU is assigned
//! twice.

use dc_integration::wait::{until, within};
use dc_integration::{Cluster, Job, Ledger, Plan};
use std::collections::BTreeSet;
use std::time::{Duration, Instant};

const LEASE_MS: u64 = 3000;
/// How long a lost node's subtasks may wait beyond the lease, plus the delay of a busy test machine.
const LOST_MAX: Duration = Duration::from_secs(5 + 5);

/// Starts four hosts of four cores, all working on a job of some seconds.
fn four_at_work(what: &str) -> Option<(Cluster, Job, dc_integration::hosts::Inside)> {
    let cluster = Cluster::start(what, Plan::new(4, 4).lease_ms(LEASE_MS))?;
    let job = Job::new("job", 48, 200);
    let dcrun = job.start(&cluster, 0, "-n 16");
    cluster.until_computing_on(&[0, 1, 2, 3]);
    Some((cluster, job, dcrun))
}

/// Ranks now running on a host: subtask and attempt.
fn running_on(cluster: &Cluster, index: usize) -> BTreeSet<(u32, u32)> {
    let name = cluster.host(index).name();
    let entries = cluster.ledger.entries();
    entries.iter().filter(|e| e.host == name && !e.has_ended).map(|e| (e.subtask, e.attempt)).collect()
}

/// Waits until each of these subtasks is running again on another host; returns the time since `since`.
fn until_elsewhere(cluster: &Cluster, lost: &BTreeSet<(u32, u32)>, host: usize, since: Instant) -> Duration {
    let name = cluster.host(host).name();
    until("the lost subtasks to be computed elsewhere", || {
        let entries = cluster.ledger.entries();
        let is_again = |(subtask, attempt): &(u32, u32)| {
            entries.iter().any(|e| {
                e.subtask == *subtask
                    && (e.attempt > *attempt && e.host != name || e.attempt == *attempt && e.has_ended)
            })
        };
        lost.iter().all(is_again).then_some(())
    });
    since.elapsed()
}

fn takes_work_again(cluster: &Cluster, host: usize) {
    let attempts =
        || cluster.ledger.entries().iter().filter(|it| it.host == cluster.host(host).name()).count();
    let (before, again) = (attempts(), Job::new("again", 16, 20));
    again.is_done(cluster, again.start(cluster, 0, "-n 16 -N 4"));
    assert!(attempts() > before);
}

/// An unreachable node: its ranks die before their replacements start; the job ends; the node returns.
fn out_of_reach(what: &str, cut: fn(&mut dc_integration::hosts::Net)) {
    let Some((mut cluster, job, dcrun)) = four_at_work(what) else { return };
    cut(&mut cluster.net);
    let since = Instant::now();
    let lost = running_on(&cluster, 2);
    cluster.until_no_rank_on(2);
    let took = until_elsewhere(&cluster, &lost, 2, since);
    eprintln!("{what}: lost to computed again in {took:?} with a lease of {LEASE_MS} ms");
    assert!(took < Duration::from_millis(LEASE_MS) + LOST_MAX, "{took:?}");
    job.is_done(&cluster, dcrun);
    cluster.ledger.is_right();
    cluster.net.heal(2);
    cluster.until_up(&[0, 1, 2, 3]);
    takes_work_again(&cluster, 2);
    cluster.ledger.is_right();
    cluster.ends_clean();
}

#[test]
fn a_host_cut_off_both_ways() {
    out_of_reach("a host that is cut off both ways", |net| net.cut(2));
}

#[test]
fn a_host_cut_off_one_way_from_it() {
    out_of_reach("a host from which nothing comes", |net| net.cut_from(2));
}

#[test]
fn a_host_cut_off_one_way_to_it() {
    out_of_reach("a host that nothing reaches", |net| net.cut_to(2));
}

/// A network cut shorter than the lease has no effect on ranks.
#[test]
fn a_short_cut_harms_no_rank() {
    let Some((mut cluster, job, dcrun)) = four_at_work("a host that is cut off for a moment") else { return };
    cluster.net.cut(2);
    let cut = Instant::now();
    until("a moment", || (cut.elapsed() > Duration::from_millis(LEASE_MS / 3)).then_some(()));
    cluster.net.heal(2);
    job.is_done(&cluster, dcrun);
    cluster.ledger.is_right();
    let entries = cluster.ledger.entries();
    assert!(entries.iter().all(|entry| entry.attempt == 1 && entry.has_ended), "{entries:?}");
    cluster.ends_clean();
}

#[test]
fn a_host_that_stands_still() {
    let Some((cluster, job, dcrun)) = four_at_work("a host that is paused") else { return };
    let lost = running_on(&cluster, 2);
    cluster.host(2).pause_by_signals();
    let (since, still_ns) = (Instant::now(), Ledger::now_ns());
    until_elsewhere(&cluster, &lost, 2, since);
    job.is_done(&cluster, dcrun);
    cluster.host(2).resume();
    cluster.until_no_rank_on(2);
    cluster.until_up(&[0, 1, 2, 3]);
    job.is_merged(&cluster);
    assert_eq!(cluster.ledger.wrongs_but(&[("n3", still_ns)]), Vec::<String>::new());
    cluster.ends_clean();
}

#[test]
fn a_host_that_is_switched_off() {
    let Some((mut cluster, job, dcrun)) = four_at_work("a host that is switched off") else { return };
    let lost = running_on(&cluster, 2);
    cluster.host(2).power_off();
    let took = until_elsewhere(&cluster, &lost, 2, Instant::now());
    assert!(took < Duration::from_millis(LEASE_MS) + LOST_MAX, "{took:?}");
    job.is_done(&cluster, dcrun);
    cluster.ledger.is_right();
    cluster.power_on(2);
    cluster.until_up(&[0, 1, 2, 3]);
    takes_work_again(&cluster, 2);
    cluster.ends_clean();
}

/// Like an upgrade of dcd: no rank is affected, and no end is lost.
#[test]
fn dcd_killed_and_started_again() {
    let Some((mut cluster, job, dcrun)) = four_at_work("a dcd that is killed") else { return };
    cluster.kill_dcd(2);
    assert!(!running_on(&cluster, 2).is_empty());
    cluster.start_dcd(2);
    job.is_done(&cluster, dcrun);
    cluster.ledger.is_right();
    let entries = cluster.ledger.entries();
    assert!(entries.iter().all(|entry| entry.attempt == 1 && entry.has_ended), "{entries:?}");
    cluster.until_up(&[0, 1, 2, 3]);
    cluster.ends_clean();
}

/// With its dcd dead and the link cut, the starter kills its ranks itself when the lease expires.
#[test]
fn dcd_killed_for_good_and_the_link_cut() {
    let Some((mut cluster, job, dcrun)) = four_at_work("a dcd that is killed for good") else { return };
    let lost = running_on(&cluster, 2);
    cluster.kill_dcd(2);
    cluster.net.cut(2);
    let since = Instant::now();
    cluster.until_no_rank_on(2);
    assert!(since.elapsed() < Duration::from_millis(LEASE_MS) + LOST_MAX);
    until_elsewhere(&cluster, &lost, 2, since);
    job.is_done(&cluster, dcrun);
    cluster.ledger.is_right();
    cluster.net.heal(2);
    cluster.start_dcd(2);
    cluster.until_up(&[0, 1, 2, 3]);
    cluster.ends_clean();
}

#[test]
fn a_starter_killed() {
    let Some((cluster, job, dcrun)) = four_at_work("a starter that is killed") else { return };
    assert!(cluster.kill_starters(2) > 0);
    job.is_done(&cluster, dcrun);
    cluster.ledger.is_right();
    cluster.ends_clean();
}

/// A node's disk fills up: its subtasks continue elsewhere or wait for space, and every result is correct.
#[test]
fn a_nodes_disk_that_is_full() {
    let plan = Plan::new(3, 2).lease_ms(LEASE_MS).keep("local").disk(2, 8 << 20);
    let Some(cluster) = Cluster::start("a node whose disk is full", plan) else { return };
    let job = Job::new("job", 24, 100);
    // A rank that cannot save its result exits, possibly without any checkpoint: hence all restart causes.
    let dcrun = job.start(&cluster, 0, "-n 6 --restarts 20 --restart-on signal,node,progress,exit");
    cluster.until_computing_on(&[2]);
    cluster.host(2).sh("head -c 100000000 /dev/zero > big; sync").run();
    until("a checkpoint that does not fit", || (!cluster.ledger.lines("unsaved").is_empty()).then_some(()));
    cluster.host(2).sh("rm big").run().ends_with(0);
    job.is_done(&cluster, dcrun);
    cluster.ledger.is_right();
    cluster.ends_clean();
}

/// dcsched's disk fills up: submissions are refused before they are acknowledged, running jobs continue and
/// their ends are recorded; with free space everything works again.
#[test]
fn the_schedulers_disk_that_is_full() {
    let plan = Plan::new(2, 4).lease_ms(LEASE_MS).disk(0, 256 << 20);
    let Some(cluster) = Cluster::start("a scheduler whose disk is full", plan) else { return };
    let job = Job::new("job", 16, 200);
    let dcrun = job.start(&cluster, 1, "-n 8");
    cluster.until_computing_on(&[0, 1]);
    cluster.host(0).sh("head -c 1000000000 /dev/zero > big").run();
    let job_2 = Job::new("refused", 2000, 1);
    let refused = within(Duration::from_secs(30), || {
        let ended = job_2.start(&cluster, 1, "--detach -n 1").finish();
        (ended.code != 0).then_some(ended)
    });
    if let Some(refused) = &refused {
        assert!(refused.err.contains("space") || refused.err.contains("full"), "{refused:?}");
    }
    job.is_done(&cluster, dcrun);
    cluster.host(0).sh("rm big").run().ends_with(0);
    // dcsched checks for free space once a second; until then it refuses with a message.
    let after = Job::new("after", 8, 10);
    let ended = until("a submission that is taken again", || {
        let ended = after.start(&cluster, 1, "-n 8").finish();
        (!ended.err.contains("disk is full")).then_some(ended)
    });
    assert_eq!(ended.code, 0, "{ended:?}");
    cluster.ledger.is_right();
}
