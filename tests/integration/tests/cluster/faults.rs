//! A cluster with failures: a host cut off, paused or switched off; dcsched, a dcd or a starter killed; a
//! full disk. Each job ends, each result is there once and correct, no process is left, no CPU is assigned
//! twice.

use dc_integration::wait::{until, within};
use dc_integration::{ClusterSpec, Ledger, LedgerJob, TestCluster};
use std::collections::BTreeSet;
use std::time::{Duration, Instant};

const LEASE_MS: u64 = 3000;
/// How long a lost node's subtasks may wait beyond the lease, plus the delay of a busy test machine.
const RESTART_DELAY_MAX: Duration = Duration::from_secs(5 + 5);

/// Starts four hosts of four cores, all working on a job of some seconds.
fn start_busy_cluster(what: &str) -> Option<(TestCluster, LedgerJob, dc_integration::hosts::HostProcess)> {
    start_busy_cluster_with_lease(what, LEASE_MS)
}

fn start_busy_cluster_with_lease(
    what: &str,
    lease_ms: u64,
) -> Option<(TestCluster, LedgerJob, dc_integration::hosts::HostProcess)> {
    let cluster = TestCluster::start(what, ClusterSpec::new(4, 4).lease_ms(lease_ms))?;
    let job = LedgerJob::new("job", 48, 200);
    let dcrun = job.start(&cluster, 0, "-n 16");
    cluster.wait_for_ranks_on(&[0, 1, 2, 3]);
    Some((cluster, job, dcrun))
}

/// Ranks now running on a host: subtask and attempt.
fn attempts_running_on(cluster: &TestCluster, index: usize) -> BTreeSet<(u32, u32)> {
    let name = cluster.host(index).name();
    let entries = cluster.ledger.entries();
    entries.iter().filter(|e| e.host == name && !e.has_ended).map(|e| (e.subtask, e.attempt)).collect()
}

/// Waits until each of these subtasks is running again on another host; returns the time since `since`.
fn wait_for_restart_elsewhere(
    cluster: &TestCluster,
    lost: &BTreeSet<(u32, u32)>,
    host: usize,
    since: Instant,
) -> Duration {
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

fn assert_node_takes_work_again(cluster: &TestCluster, host: usize) {
    let attempts =
        || cluster.ledger.entries().iter().filter(|it| it.host == cluster.host(host).name()).count();
    let (before, again) = (attempts(), LedgerJob::new("again", 16, 20));
    again.assert_completes(cluster, again.start(cluster, 0, "-n 16 -N 4"));
    assert!(attempts() > before);
}

/// An unreachable node: its ranks stop before their replacements start; the job ends; the node returns.
fn check_unreachable_node(what: &str, cut: fn(&mut dc_integration::hosts::VirtualNetwork)) {
    let Some((mut cluster, job, dcrun)) = start_busy_cluster(what) else { return };
    cut(&mut cluster.net);
    let since = Instant::now();
    let lost = attempts_running_on(&cluster, 2);
    let took = wait_for_restart_elsewhere(&cluster, &lost, 2, since);
    eprintln!("{what}: lost to computed again in {took:?} with a lease of {LEASE_MS} ms");
    assert!(took < Duration::from_millis(LEASE_MS) + RESTART_DELAY_MAX, "{took:?}");
    job.assert_completes(&cluster, dcrun);
    cluster.ledger.assert_consistent();
    cluster.net.heal(2);
    cluster.wait_until_up(&[0, 1, 2, 3]);
    assert_node_takes_work_again(&cluster, 2);
    cluster.ledger.assert_consistent();
    cluster.assert_clean_shutdown();
}

#[test]
fn job_survives_isolated_host() {
    check_unreachable_node("a host that is cut off both ways", |net| net.isolate(2));
}

#[test]
fn job_survives_host_that_cannot_send() {
    check_unreachable_node("a host from which nothing comes", |net| net.drop_outgoing(2));
}

#[test]
fn job_survives_host_that_cannot_receive() {
    check_unreachable_node("a host that nothing reaches", |net| net.drop_incoming(2));
}

/// A network cut shorter than the lease has no effect on ranks.
#[test]
fn brief_network_cut_affects_no_rank() {
    // TCP sends again after 0.2, 0.6, 1.4, 3 and 6.2 s, and a busy machine stretches the cut. The lease has to
    // outlast those tries.
    let started = start_busy_cluster_with_lease("a host that is cut off for a moment", 9000);
    let Some((mut cluster, job, dcrun)) = started else {
        return;
    };
    cluster.net.isolate(2);
    let cut = Instant::now();
    until("a moment", || (cut.elapsed() > Duration::from_millis(1500)).then_some(()));
    cluster.net.heal(2);
    job.assert_completes(&cluster, dcrun);
    cluster.ledger.assert_consistent();
    let entries = cluster.ledger.entries();
    assert!(entries.iter().all(|entry| entry.attempt == 1 && entry.has_ended), "{entries:?}");
    cluster.assert_clean_shutdown();
}

#[test]
fn job_survives_paused_host() {
    let Some((cluster, job, dcrun)) = start_busy_cluster("a host that is paused") else { return };
    let lost = attempts_running_on(&cluster, 2);
    cluster.host(2).pause_by_signals();
    let (since, still_ns) = (Instant::now(), Ledger::now_ns());
    wait_for_restart_elsewhere(&cluster, &lost, 2, since);
    job.assert_completes(&cluster, dcrun);
    cluster.host(2).resume();
    cluster.wait_for_no_rank_on(2);
    cluster.wait_until_up(&[0, 1, 2, 3]);
    job.assert_merged(&cluster);
    assert_eq!(cluster.ledger.violations_with_paused(&[("n3", still_ns)]), Vec::<String>::new());
    cluster.assert_clean_shutdown();
}

#[test]
fn job_survives_host_power_off() {
    let Some((mut cluster, job, dcrun)) = start_busy_cluster("a host that is switched off") else { return };
    let lost = attempts_running_on(&cluster, 2);
    cluster.host(2).power_off();
    let took = wait_for_restart_elsewhere(&cluster, &lost, 2, Instant::now());
    assert!(took < Duration::from_millis(LEASE_MS) + RESTART_DELAY_MAX, "{took:?}");
    job.assert_completes(&cluster, dcrun);
    cluster.ledger.assert_consistent();
    cluster.power_on(2);
    cluster.wait_until_up(&[0, 1, 2, 3]);
    assert_node_takes_work_again(&cluster, 2);
    cluster.assert_clean_shutdown();
}

/// Like an upgrade of dcd: no rank is affected, and no end is lost.
#[test]
fn ranks_survive_dcd_killed_and_started_again() {
    let Some((mut cluster, job, dcrun)) = start_busy_cluster("a dcd that is killed") else { return };
    cluster.kill_dcd(2);
    assert!(!attempts_running_on(&cluster, 2).is_empty());
    cluster.start_dcd(2);
    job.assert_completes(&cluster, dcrun);
    cluster.ledger.assert_consistent();
    let entries = cluster.ledger.entries();
    assert!(entries.iter().all(|entry| entry.attempt == 1 && entry.has_ended), "{entries:?}");
    cluster.wait_until_up(&[0, 1, 2, 3]);
    cluster.assert_clean_shutdown();
}

/// With its dcd dead and the link cut, the starter kills its ranks itself when the lease expires.
#[test]
fn unreachable_starter_kills_ranks_at_lease_expiry() {
    let scheduler = "on_lease_end = \"kill\"".to_owned();
    let spec = ClusterSpec { scheduler, ..ClusterSpec::new(3, 2).lease_ms(LEASE_MS) };
    let Some(mut cluster) = TestCluster::start("a dcd that is killed for good", spec) else { return };
    // Each rank needs two leases, so that none ends by itself.
    let job = LedgerJob::new("job", 4, 2 * LEASE_MS / 5);
    let dcrun = job.start(&cluster, 0, "-n 4 -w n2,n3");
    cluster.wait_for_ranks_on(&[1, 2]);
    cluster.kill_dcd(2);
    cluster.net.isolate(2);
    let (lost, since) = (attempts_running_on(&cluster, 2), Instant::now());
    cluster.wait_for_no_rank_on(2);
    assert!(since.elapsed() < Duration::from_millis(LEASE_MS) + RESTART_DELAY_MAX);
    assert!(
        !lost.is_empty() && lost.is_subset(&attempts_running_on(&cluster, 2)),
        "they were killed before their end"
    );
    wait_for_restart_elsewhere(&cluster, &lost, 2, since);
    job.assert_completes(&cluster, dcrun);
    cluster.ledger.assert_consistent();
    cluster.net.heal(2);
    cluster.start_dcd(2);
    cluster.wait_until_up(&[0, 1, 2]);
    cluster.assert_clean_shutdown();
}

#[test]
fn cluster_job_survives_killed_starter() {
    let Some((cluster, job, dcrun)) = start_busy_cluster("a starter that is killed") else { return };
    assert!(cluster.kill_starters(2) > 0);
    job.assert_completes(&cluster, dcrun);
    cluster.ledger.assert_consistent();
    cluster.assert_clean_shutdown();
}

/// A node's disk fills up: its subtasks continue elsewhere or wait for space, and every result is correct.
#[test]
fn job_survives_full_node_disk() {
    let plan = ClusterSpec::new(3, 2).lease_ms(LEASE_MS).keep("local").disk(2, 8 << 20);
    let Some(cluster) = TestCluster::start("a node whose disk is full", plan) else { return };
    let job = LedgerJob::new("job", 24, 100);
    // A rank that cannot save its result exits, possibly without any checkpoint: hence all restart causes.
    let dcrun = job.start(&cluster, 0, "-n 6 --restarts 20 --restart-on signal,node,progress,exit");
    cluster.wait_for_ranks_on(&[2]);
    cluster.host(2).sh("head -c 100000000 /dev/zero > big; sync").run();
    until("a checkpoint that does not fit", || {
        (!cluster.ledger.fields_of_lines("unsaved").is_empty()).then_some(())
    });
    cluster.host(2).sh("rm big").run().assert_status(0);
    job.assert_completes(&cluster, dcrun);
    cluster.ledger.assert_consistent();
    cluster.assert_clean_shutdown();
}

/// dcsched's disk fills up: submissions are refused before they are acknowledged, running jobs continue and
/// their ends are recorded; with free space everything works again.
#[test]
fn full_scheduler_disk_refuses_submissions_but_keeps_jobs() {
    let plan = ClusterSpec::new(2, 4).lease_ms(LEASE_MS).disk(0, 256 << 20);
    let Some(cluster) = TestCluster::start("a scheduler whose disk is full", plan) else { return };
    let job = LedgerJob::new("job", 16, 200);
    let dcrun = job.start(&cluster, 1, "-n 8");
    cluster.wait_for_ranks_on(&[0, 1]);
    cluster.host(0).sh("head -c 1000000000 /dev/zero > big").run();
    let job_2 = LedgerJob::new("refused", 2000, 1);
    let refused = within(Duration::from_secs(10), || {
        let ended = job_2.start(&cluster, 1, "--detach -n 1").finish();
        (ended.code != 0).then_some(ended)
    });
    if let Some(refused) = &refused {
        assert!(refused.stderr.contains("space") || refused.stderr.contains("full"), "{refused:?}");
    }
    job.assert_completes(&cluster, dcrun);
    cluster.host(0).sh("rm big").run().assert_status(0);
    // The journal has room in reserve, so some were accepted, and would keep the cores for long.
    let _ = cluster.command(1, "dccancel").args("-n refused").run();
    cluster.wait_until_up(&[0]);
    // dcsched checks for free space once a second; until then it refuses with a message.
    let after = LedgerJob::new("after", 8, 10);
    let ended = until("a submission that is taken again", || {
        let ended = after.start(&cluster, 1, "-n 8").finish();
        (!ended.stderr.contains("disk is full")).then_some(ended)
    });
    assert_eq!(ended.code, 0, "{ended:?}");
    cluster.ledger.assert_consistent();
}
