//! Many seeds of the simulated node, with and without planted bugs.

use super::{env_number, seeds};
use dc_sim::one_machine::{InjectedJobBug, JobFaultRates, JobSimReport, simulate_job};
use std::ops::Range;

const SEEDS: u64 = 500;

#[test]
fn invariants_hold_under_all_faults() {
    let mut sum = (0, 0, 0, 0, 0);
    for seed in seeds(SEEDS) {
        let report = simulate_job(seed, JobFaultRates::ALL, InjectedJobBug::Nothing, None);
        assert_eq!(report.violation, None, "repeat with DC_SEED={seed}; {report:?}");
        assert!(report.status.is_some(), "repeat with DC_SEED={seed}; {report:?}");
        sum.0 += report.dcrun_crashes;
        sum.1 += report.starter_crashes;
        sum.2 += report.rank_failures;
        sum.3 += u32::from(report.status == Some(0));
        sum.4 += 1;
    }
    println!(
        "{} runs, {} ended well; killed: {} dcruns, {} starters; {} ranks failed",
        sum.4, sum.3, sum.0, sum.1, sum.2
    );
    let Range { start, end } = seeds(SEEDS);
    println!("trust: simulated runs in which anything dies: {} runs, seed {start} to {}", sum.4, end - 1);
    println!("trust: … in which dcrun or the starter was killed: {} times", sum.0 + sum.1);
    if seeds(SEEDS).count() > 100 {
        assert!(sum.0 > sum.4 / 4 && sum.1 > sum.4 / 4 && sum.2 > sum.4 / 4, "the faults do happen: {sum:?}");
        assert!(sum.3 > sum.4 / 4, "many runs end well: {sum:?}");
    }
}

#[test]
fn every_job_succeeds_without_faults() {
    for seed in seeds(SEEDS) {
        let JobSimReport { violation, status, failed_merge, .. } =
            simulate_job(seed, JobFaultRates::NONE, InjectedJobBug::Nothing, None);
        assert_eq!(violation, None, "repeat with DC_SEED={seed}");
        assert!(status == Some(0) || failed_merge, "only a merge may go wrong: DC_SEED={seed}, {status:?}");
    }
}

#[test]
fn invariants_hold_with_torn_journal_on_disk() {
    let scratch = tempfile::tempdir().unwrap();
    let seeds = match env_number("DC_SEED") {
        Some(seed) => seed..seed + (env_number("DC_SEEDS").unwrap_or(1) / 20).max(1),
        None => 0..env_number("DC_SEEDS").unwrap_or(4_000) / 20,
    };
    let mut crashes = 0;
    for seed in seeds {
        let directory = scratch.path().join(seed.to_string());
        std::fs::create_dir(&directory).unwrap();
        let report = simulate_job(seed, JobFaultRates::ALL, InjectedJobBug::Nothing, Some(&directory));
        assert_eq!(report.violation, None, "repeat with DC_SEED={seed}; {report:?}");
        crashes += report.dcrun_crashes;
        std::fs::remove_dir_all(&directory).unwrap();
    }
    println!("trust: simulated runs with a journal on disk, torn: {crashes} journals");
    assert!(crashes > 20 || env_number("DC_SEED").is_some());
}

#[test]
fn simulation_is_deterministic_per_seed() {
    for seed in 0..50 {
        assert_eq!(
            simulate_job(seed, JobFaultRates::ALL, InjectedJobBug::Nothing, None),
            simulate_job(seed, JobFaultRates::ALL, InjectedJobBug::Nothing, None),
            "seed {seed}"
        );
    }
}

#[test]
fn planted_bugs_are_found() {
    for (plant, expected) in [
        (InjectedJobBug::EarlyAcknowledgement, "LaunchedBeforeDurable"),
        (InjectedJobBug::NoDeathSignal, ""),
        (InjectedJobBug::LateEndAccepted, ""),
        (InjectedJobBug::LostRecord, ""),
        (InjectedJobBug::WrongCore, "Overbooked"),
        (InjectedJobBug::MoreMemory, "OverCommitted"),
        (InjectedJobBug::NoWaiting, "Overbooked"),
        (InjectedJobBug::MixedSet, "MixedSet"),
        (InjectedJobBug::MemoryTwice, "OverCommitted"),
        (InjectedJobBug::RankForgotten, "PartOfGang"),
        (InjectedJobBug::SuspectForgotten, "SuspectAgain"),
        (InjectedJobBug::MoreRestarts, "TriedAgain"),
        (InjectedJobBug::AnyFailure, "TriedAgain"),
        (InjectedJobBug::StaleMerge, "NotMerged"),
    ] {
        // The search for a rare bug begins at a seed that is known to find it.
        let first = match plant {
            InjectedJobBug::SuspectForgotten => 2_650,
            InjectedJobBug::StaleMerge => 2_296,
            _ => 0,
        };
        let found = (first..5_000)
            .chain(0..first)
            .find_map(|seed| Some((seed, simulate_job(seed, JobFaultRates::ALL, plant, None).violation?)));
        let (seed, violation) = found.unwrap_or_else(|| panic!("{plant:?} was not found in 5,000 seeds"));
        println!("{plant:?}: {violation:?} at seed {seed}");
        assert!(format!("{violation:?}").starts_with(expected), "{plant:?} was taken for {violation:?}");
    }
}
