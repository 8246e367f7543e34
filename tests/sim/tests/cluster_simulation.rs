//! Many seeds of the simulated cluster, with and without planted bugs. `DC_SEED=n` runs that seed,
//! `DC_SEEDS=n` runs n seeds from DC_SEED or 0 on; `DC_TRACE=1` prints every event.

#![allow(clippy::unwrap_used, clippy::expect_used)]

use dc_sim::{Faults, Plant, failover, run};
use std::collections::BTreeMap;
use std::ops::Range;

fn number(name: &str) -> Option<u64> {
    std::env::var(name).ok().and_then(|text| text.parse().ok())
}

fn seeds(usual: u64) -> Range<u64> {
    match number("DC_SEED") {
        Some(seed) => seed..seed + number("DC_SEEDS").unwrap_or(1),
        None => 0..number("DC_SEEDS").unwrap_or(usual),
    }
}

/// Runs the seeds, and requires that each of `expected` has occurred.
fn check(name: &str, seeds: Range<u64>, faults: Faults, expected: &[&str]) {
    let (mut counts, mut failures) = (BTreeMap::<_, u32>::new(), Vec::new());
    for seed in seeds.clone() {
        let Ok(report) = std::panic::catch_unwind(|| run(seed, faults, Plant::Nothing)) else {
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
    for what in expected {
        assert!(runs < 30 || counts.contains_key(what), "no {what}");
    }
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
    check("without faults", seeds(40), Faults::NONE, &kinds);
}

#[test]
fn an_outage_of_the_scheduler_loses_no_attempt() {
    let expected = ["outages of up to 12 leases", "schedulers isolated", "ranks resumed"];
    check("with outages", seeds(40), Faults::OUTAGES, &expected);
}

#[test]
fn a_restart_of_any_daemon_fails_no_step() {
    check(
        "with restarts",
        seeds(40),
        Faults::RESTARTS,
        &["handovers", "dcds killed", "lost launches repeated", "srun steps", "mpirun steps"],
    );
}

#[test]
fn a_wrong_clock_times_out_no_job() {
    let expected = ["clocks ahead", "clocks behind", "clocks corrected"];
    let outages = Faults { wrong_clocks: 500, ..Faults::OUTAGES };
    check("with wrong clocks and outages", seeds(30), outages, &expected);
    check(
        "with wrong clocks and all faults",
        seeds(40),
        Faults { wrong_clocks: 500, ..Faults::ALL },
        &expected,
    );
    let is_early = |it| matches!(it, dc_sim::Violation::TimedOutEarly(_));
    assert!((0..200).any(|seed| run(seed, outages, Plant::ClockTrusted).violation.is_some_and(is_early)));
}

#[test]
fn jobs_leave_a_node_where_starts_fail() {
    check(
        "with a bad node",
        seeds(40),
        Faults::BAD_NODE,
        &["starts failed", "opens failed", "bad nodes drained"],
    );
}

#[test]
fn every_promise_holds_whatever_dies() {
    let expected = [
        "schedulers killed",
        "dcds killed",
        "starters killed",
        "starters' sockets broken",
        "nodes killed",
        "nodes suspended",
        "nodes forgotten",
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
    check("with all faults", seeds(60), Faults::ALL, &expected);
}

#[test]
fn preemption_is_no_failure_and_keeps_every_promise_whatever_dies() {
    let expected = ["jobs preempted", "subtasks preempted", "scripts ended before their signal"];
    check("with preemption and outages", seeds(30), Faults { preempts: true, ..Faults::OUTAGES }, &expected);
    check("with preemption and all faults", seeds(30), Faults { preempts: true, ..Faults::ALL }, &expected);
}

#[test]
fn a_seed_repeats_its_run() {
    assert_eq!(run(1, Faults::ALL, Plant::Nothing), run(1, Faults::ALL, Plant::Nothing));
}

/// Each planted bug is found by some seed.
#[test]
fn planted_bugs_are_found() {
    let plants = [
        Plant::EarlyAcknowledgement,
        Plant::LostRecord,
        Plant::NoLeaseKill,
        Plant::LeaseFromReceipt,
        Plant::NoMargin,
        Plant::KilledEndedWell,
        Plant::SilentNode,
        Plant::LateEndAccepted,
        Plant::LateLaunch,
        Plant::TwinTaken,
        Plant::LostHold,
        Plant::ResumeByLease,
        Plant::TermsIgnored,
        Plant::ByeIgnored,
        Plant::NoRequeueDropped,
    ];
    for plant in plants {
        let found = (0..400).find_map(|seed| Some((seed, run(seed, Faults::ALL, plant).violation?)));
        let (seed, violation) = found.unwrap_or_else(|| panic!("{plant:?} is never found"));
        assert_eq!(
            run(seed, Faults::ALL, Plant::Nothing).violation,
            None,
            "seed {seed} fails without {plant:?}"
        );
        println!("{plant:?}: seed {seed}: {violation:?}");
    }
}

#[test]
fn one_member_leads_and_nothing_acknowledged_is_lost() {
    let (mut takeovers, mut hand_overs, mut deletions, mut acknowledged) = (0, 0, 0, 0);
    let seeds = seeds(60);
    for seed in seeds.clone() {
        let counts = failover::run(seed, failover::Plant::Nothing);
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
    use failover::{Plant, Violation};
    type IsExpected = fn(&Violation) -> bool;
    let expected: [(Plant, IsExpected); 6] = [
        (Plant::LeaseFromAnswer, |it| *it == Violation::TwoLeaders),
        (Plant::IgnoresLease, |it| *it == Violation::TwoLeaders),
        (Plant::AcknowledgesEarly, |it| matches!(it, Violation::Lost(_))),
        (Plant::NoCompare, |it| matches!(it, Violation::TwoLeaders | Violation::Stopped(_))),
        (Plant::IgnoresReports, |it| matches!(it, Violation::Stopped(_))),
        (Plant::NeverHandsOver, |it| *it == Violation::NoLeader),
    ];
    for (plant, is_expected) in expected {
        assert!(
            (0..200).any(|seed| failover::run(seed, plant).is_err_and(|it| is_expected(&it))),
            "{plant:?}"
        );
    }
}
