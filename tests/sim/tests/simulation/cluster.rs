//! Many seeds of the simulated cluster, with and without planted bugs. `DC_TRACE=1` prints every event.

use super::seeds;
use dc_sim::{FaultRates, PlantedClusterBug, failover, run_simulation};
use std::collections::BTreeMap;
use std::ops::Range;

/// Runs the seeds, and requires that each of `expected` has occurred.
fn check_seeds(name: &str, seeds: Range<u64>, faults: FaultRates, expected: &[&str]) {
    let counts = run_seeds(name, seeds.clone(), faults);
    let runs = seeds.count();
    for what in expected {
        assert!(runs < 30 || counts.contains_key(what), "no {what}");
    }
}

/// Requires that no seed violates an invariant. Returns how often each kind of job, fault and recovery has occurred.
pub fn run_seeds(name: &str, seeds: Range<u64>, faults: FaultRates) -> BTreeMap<&'static str, u32> {
    let (mut counts, mut failures) = (BTreeMap::<_, u32>::new(), Vec::new());
    for seed in seeds.clone() {
        let Ok(report) =
            std::panic::catch_unwind(|| run_simulation(seed, faults, PlantedClusterBug::Nothing))
        else {
            failures.push(format!("DC_SEED={seed}: a panic"));
            continue;
        };
        failures.extend(report.violation.map(|violation| format!("DC_SEED={seed}: {violation:?}")));
        report.counts.into_iter().for_each(|(what, count)| *counts.entry(what).or_default() += count);
    }
    let runs = seeds.count();
    let seen: Vec<_> = counts.iter().map(|(what, count)| format!("{count} {what}")).collect();
    println!("trust: {runs} simulated clusters {name}: {}", seen.join(", "));
    assert!(failures.is_empty(), "clusters {name}:\n{}", failures.join("\n"));
    counts
}

#[test]
fn without_faults_nothing_runs_twice() {
    let kinds = [
        "plain jobs",
        "MPI jobs",
        "scripts",
        "steps",
        "srun steps",
        "mpirun steps",
        "arrays",
        "launches after a dependency",
    ];
    check_seeds("without faults", seeds(40), FaultRates::NONE, &kinds);
}

#[test]
fn an_outage_of_the_scheduler_loses_no_attempt() {
    let expected = ["outages of up to 12 leases", "schedulers isolated", "ranks resumed"];
    check_seeds("with outages", seeds(40), FaultRates::OUTAGES, &expected);
}

#[test]
fn a_restart_of_any_daemon_fails_no_step() {
    check_seeds(
        "with restarts",
        seeds(40),
        FaultRates::RESTARTS,
        &["handovers", "dcds killed", "lost launches repeated", "srun steps", "mpirun steps"],
    );
}

#[test]
fn a_wrong_clock_times_out_no_job() {
    let expected = ["clocks ahead", "clocks behind", "clocks corrected"];
    let outages = FaultRates { wrong_clocks: 500, ..FaultRates::OUTAGES };
    check_seeds("with wrong clocks and outages", seeds(30), outages, &expected);
    check_seeds(
        "with wrong clocks and all faults",
        seeds(40),
        FaultRates { wrong_clocks: 500, ..FaultRates::ALL },
        &expected,
    );
    let is_early = |it| matches!(it, dc_sim::ClusterViolation::TimedOutEarly(_));
    assert!((0..200).any(|seed| {
        run_simulation(seed, outages, PlantedClusterBug::ClockTrusted).violation.is_some_and(is_early)
    }));
}

#[test]
fn jobs_leave_a_node_where_starts_fail() {
    check_seeds(
        "with a bad node",
        seeds(40),
        FaultRates::BAD_NODE,
        &["starts failed", "opens failed", "bad nodes drained"],
    );
}

#[test]
fn invariants_hold_under_all_faults() {
    let expected = [
        "schedulers killed",
        "dcds killed",
        "starters killed",
        "starters' sockets broken",
        "nodes killed",
        "nodes suspended",
        "links cut",
        "twins turned away",
        "ranks resumed",
        "ranks killed at a lease's end",
        "saved ends reported",
        "scripts rerun",
        "scripts stopped for a lost step",
        "jobs held",
        "jobs requeued",
    ];
    check_seeds("with all faults", seeds(60), FaultRates::ALL, &expected);
}

/// About one seed in forty forgets a node, because the operator must pick one that is lost.
#[test]
fn invariants_hold_when_a_node_is_forgotten() {
    let counts = run_seeds("that forget a node", 133..134, FaultRates::ALL);
    assert!(counts.contains_key("nodes forgotten"));
}

#[test]
fn invariants_hold_with_preemption_under_all_faults() {
    let expected = ["jobs preempted", "subtasks preempted", "scripts ended before their signal"];
    check_seeds(
        "with preemption and outages",
        seeds(30),
        FaultRates { preempts: true, ..FaultRates::OUTAGES },
        &expected,
    );
    check_seeds(
        "with preemption and all faults",
        seeds(30),
        FaultRates { preempts: true, ..FaultRates::ALL },
        &expected,
    );
}

#[test]
fn operators_orders_lose_no_work() {
    let expected = ["nodes rebooted", "tasks held", "throttles changed"];
    check_seeds(
        "with operators and outages",
        seeds(30),
        FaultRates { operated: 200, ..FaultRates::OUTAGES },
        &expected,
    );
    check_seeds(
        "with operators and all faults",
        seeds(30),
        FaultRates { operated: 200, ..FaultRates::ALL },
        &expected,
    );
}

/// In this seed an array's throttle is lowered, the scheduler restarts, and the throttle is raised while a task runs.
#[test]
fn a_throttle_can_be_raised_after_a_restart() {
    let faults = FaultRates { operated: 200, ..FaultRates::OUTAGES };
    let counts = run_seeds("with a raised throttle", 19_501_009..19_501_010, faults);
    assert!(counts.contains_key("throttles changed"));
}

#[test]
fn same_seed_gives_same_run() {
    assert_eq!(
        run_simulation(1, FaultRates::ALL, PlantedClusterBug::Nothing),
        run_simulation(1, FaultRates::ALL, PlantedClusterBug::Nothing)
    );
}

/// Each planted bug is found by some seed.
#[test]
fn planted_bugs_are_found() {
    let plants = [
        PlantedClusterBug::EarlyAcknowledgement,
        PlantedClusterBug::LostRecord,
        PlantedClusterBug::NoLeaseKill,
        PlantedClusterBug::LeaseFromReceipt,
        PlantedClusterBug::NoMargin,
        PlantedClusterBug::KilledReportedAsSuccess,
        PlantedClusterBug::SilentNode,
        PlantedClusterBug::LateEndAccepted,
        PlantedClusterBug::LateLaunch,
        PlantedClusterBug::DuplicateNodeAccepted,
        PlantedClusterBug::AllocationCpusLost,
        PlantedClusterBug::ResumeByLease,
        PlantedClusterBug::TermsIgnored,
        PlantedClusterBug::ByeIgnored,
        PlantedClusterBug::NoRequeueDropped,
    ];
    for planted_bug in plants {
        let found = (0..400)
            .find_map(|seed| Some((seed, run_simulation(seed, FaultRates::ALL, planted_bug).violation?)));
        let (seed, violation) = found.unwrap_or_else(|| panic!("{planted_bug:?} is never found"));
        assert_eq!(
            run_simulation(seed, FaultRates::ALL, PlantedClusterBug::Nothing).violation,
            None,
            "seed {seed} fails without {planted_bug:?}"
        );
        println!("{planted_bug:?}: seed {seed}: {violation:?}");
    }
}

#[test]
fn failover_has_one_leader_and_loses_no_acknowledged_job() {
    let (mut takeovers, mut hand_overs, mut deletions, mut acknowledged) = (0, 0, 0, 0);
    let seeds = seeds(60);
    for seed in seeds.clone() {
        let counts = failover::run(seed, failover::PlantedFailoverBug::Nothing);
        let counts = counts.unwrap_or_else(|violation| panic!("DC_SEED={seed}: {violation:?}"));
        takeovers += counts.takeovers;
        hand_overs += counts.hand_overs;
        deletions += counts.deletions;
        acknowledged += counts.acknowledged;
    }
    let runs = seeds.count() as u64;
    println!(
        "trust: {runs} simulated fail-over clusters: {takeovers} takeovers, {hand_overs} by a leader without nodes, \
         {acknowledged} submissions"
    );
    assert!(
        runs < 30 || (takeovers > 3 * runs && hand_overs > runs / 2 && deletions > runs),
        "the faults do happen"
    );
}

#[test]
fn planted_bugs_of_fail_over_are_found() {
    use failover::{FailoverViolation, PlantedFailoverBug};
    type IsExpected = fn(&FailoverViolation) -> bool;
    let expected: [(PlantedFailoverBug, IsExpected); 6] = [
        (PlantedFailoverBug::LeaseFromAnswer, |it| *it == FailoverViolation::TwoLeaders),
        (PlantedFailoverBug::IgnoresLease, |it| *it == FailoverViolation::TwoLeaders),
        (PlantedFailoverBug::AcknowledgesEarly, |it| matches!(it, FailoverViolation::SubmissionLost(_))),
        (PlantedFailoverBug::NoCompare, |it| {
            matches!(it, FailoverViolation::TwoLeaders | FailoverViolation::Stopped(_))
        }),
        (PlantedFailoverBug::IgnoresReports, |it| matches!(it, FailoverViolation::Stopped(_))),
        (PlantedFailoverBug::NeverHandsOver, |it| *it == FailoverViolation::NoLeader),
    ];
    for (planted_bug, is_expected) in expected {
        assert!(
            (0..200).any(|seed| failover::run(seed, planted_bug).is_err_and(|it| is_expected(&it))),
            "{planted_bug:?}"
        );
    }
}
