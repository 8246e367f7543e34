//! Simulated clusters with hooks, moves, gaps, `--retry-mem`, gathers and interactive jobs.

use super::cluster::run_seeds;
use super::seeds;
use dc_sim::{ClusterViolation, FaultRates, PlantedClusterBug, SimFeatures, run_simulation};
use std::collections::BTreeMap;

pub const HOOKS: SimFeatures = SimFeatures { hooks: true, task_steps: true, ..SimFeatures::NONE };
pub const MOVES: SimFeatures = SimFeatures { moves: true, ..SimFeatures::NONE };
pub const GAPS: SimFeatures = SimFeatures { gaps: true, ..SimFeatures::NONE };
pub const MEMORY: SimFeatures = SimFeatures { memory_retries: true, task_steps: true, ..SimFeatures::NONE };
pub const CLIENTS: SimFeatures = SimFeatures { gathers: true, interactive_jobs: true, ..SimFeatures::NONE };
pub const EVERYTHING: FaultRates =
    FaultRates { preempts: true, operated: 50, ..FaultRates::ALL.with(SimFeatures::ALL) };

/// Requires that each of `expected` has occurred. A few other seeds than the `usual` ones may miss what is rare.
fn require_counts(usual: u64, counts: &BTreeMap<&str, u32>, expected: &[&str]) {
    if seeds(usual) == (0..usual) || seeds(usual).count() >= 100 {
        for what in expected {
            assert!(counts.contains_key(what), "no {what}");
        }
    }
}

/// Runs `usual` seeds without faults and as many with all faults.
fn check_feature(name: &str, features: SimFeatures, usual: u64, expected: &[&str]) {
    let mut counts = run_seeds(&format!("with {name}"), seeds(usual), FaultRates::NONE.with(features));
    let name = format!("with {name} and all faults");
    counts.extend(run_seeds(&name, seeds(usual), FaultRates::ALL.with(features)));
    require_counts(usual, &counts, expected);
}

#[test]
fn jobs_run_between_their_prologs_and_epilogs() {
    let expected = [
        "starts after a prolog",
        "prologs longer than a lease",
        "prologs failed",
        "epilogs failed",
        "statuses for epilogs",
        "nodes drained for a hook",
        "registrations with occupancies",
        "schedulers killed",
        "nodes killed",
        "steps of tasks",
    ];
    check_feature("hooks", HOOKS, 6, &expected);
}

#[test]
fn work_that_saves_leaves_a_drained_node() {
    check_feature("moves", MOVES, 8, &["subtasks moved", "MPI jobs moved", "scripts moved", "tasks moved"]);
}

#[test]
fn jobs_take_gaps_and_leave_them_in_time() {
    let expected = ["gaps before maintenances", "jobs requeued at a gap's end", "jobs ended by a gap's end"];
    check_feature("gaps", GAPS, 8, &expected);
}

#[test]
fn work_that_is_out_of_memory_runs_again_with_more() {
    let expected = [
        "subtasks rerun with more memory",
        "scripts rerun with more memory",
        "tasks rerun with more memory",
        "steps' tasks out of memory",
        "scripts out of memory",
        "scripts out of memory on the largest nodes",
    ];
    check_feature("--retry-mem", MEMORY, 9, &expected);
}

#[test]
fn gathers_and_interactive_jobs_follow_their_commands() {
    let expected = [
        "gathers",
        "early gathers",
        "gathers completed",
        "gathers stopped",
        "gathers refused",
        "jobs merged",
        "interactive jobs",
        "interactive jobs cancelled without their command",
    ];
    check_feature("gathers and interactive jobs", CLIENTS, 8, &expected);
}

#[test]
fn invariants_hold_with_all_features_together() {
    let restarts = FaultRates::RESTARTS.with(SimFeatures::ALL);
    let mut counts = run_seeds("with all features and restarts", seeds(9), restarts);
    // Few seeds have a gap before a reservation.
    counts.extend(run_seeds("with a gap before a reservation", 14..15, restarts));
    counts.extend(run_seeds("with all features and all faults", seeds(2), EVERYTHING));
    require_counts(2, &counts, &["gaps before reservations"]);
}

#[test]
fn a_crash_after_the_last_raise_of_memory_fails_no_script() {
    run_seeds("with a crash after a raise", 270_364..270_365, FaultRates::RESTARTS.with(SimFeatures::ALL));
}

#[test]
fn a_lost_launch_is_not_repeated_after_a_failed_prolog() {
    run_seeds("with a failed prolog", 271_726..271_727, FaultRates::RESTARTS.with(SimFeatures::ALL));
}

#[test]
fn a_crash_at_the_end_of_a_gap_takes_its_time_off_the_limit_once() {
    let restarts = FaultRates::RESTARTS.with(SimFeatures::ALL);
    run_seeds("with a crash at a gap's end", 7_901_404..7_901_405, restarts);
}

#[test]
fn planted_bugs_of_features_are_found() {
    use ClusterViolation as Violation;
    type IsExpected = fn(&Violation) -> bool;
    let plants: [(PlantedClusterBug, SimFeatures, IsExpected); 6] = [
        (PlantedClusterBug::PrologNotAwaited, HOOKS, |found| {
            matches!(found, Violation::LaunchedBeforePrologs(_) | Violation::StartedWithoutProlog(_))
        }),
        (PlantedClusterBug::EpilogNotAwaited, HOOKS, |found| {
            matches!(found, Violation::EpilogSkipped { .. })
        }),
        (PlantedClusterBug::MovesAlwaysAllowed, MOVES, |found| matches!(found, Violation::WronglyMoved(_))),
        (PlantedClusterBug::TimeMinShortened, GAPS, |found| matches!(found, Violation::WrongGap(_))),
        (PlantedClusterBug::RetryMemDropped, MEMORY, |found| {
            matches!(found, Violation::WronglyOutOfMemory(_))
        }),
        (PlantedClusterBug::MergeNotAwaited, CLIENTS, |found| matches!(found, Violation::WrongMerge(_))),
    ];
    for (planted_bug, features, is_expected) in plants {
        let faults = FaultRates::NONE.with(features);
        let found =
            (0..200).find_map(|seed| Some((seed, run_simulation(seed, faults, planted_bug).violation?)));
        let (seed, violation) = found.unwrap_or_else(|| panic!("{planted_bug:?} is never found"));
        println!("{planted_bug:?}: seed {seed}: {violation:?}");
        assert!(is_expected(&violation), "{planted_bug:?}: seed {seed}: {violation:?}");
    }
}
