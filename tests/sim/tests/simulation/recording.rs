//! The recorded actions of the scheduler's core. A change that is to keep the core's behaviour must reproduce them.
//!
//! `DC_RECORDING=all` checks all seeds instead of a sample, and `DC_RECORDING=rewrite` records them anew.

use super::cluster_features::{CLIENTS, EVERYTHING, GAPS, HOOKS, MEMORY, MOVES};
use super::seeds;
use dc_sim::{FaultRates, PlantedClusterBug, SimFeatures, run_simulation};
use std::fmt::Write;

const RECORDING_PATH: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/recorded-actions.txt");
const HEADER: &str = "# kind of cluster, first seed, hashes of ten seeds. See docs/fault-tests.md.\n";
const SEEDS_OF_A_KIND: u64 = 80;
const SEEDS_OF_A_LINE: u64 = 10;
const SAMPLED_SEEDS_OF_A_KIND: u64 = 1;

const PLAIN: SimFeatures = SimFeatures::NONE;

const KINDS: [(&str, FaultRates); 26] = [
    ("no-faults", FaultRates::NONE.with(PLAIN)),
    ("outages", FaultRates::OUTAGES.with(PLAIN)),
    ("restarts", FaultRates::RESTARTS.with(PLAIN)),
    ("bad-node", FaultRates::BAD_NODE.with(PLAIN)),
    ("all-faults", FaultRates::ALL.with(PLAIN)),
    ("clocks-outages", FaultRates { wrong_clocks: 500, ..FaultRates::OUTAGES.with(PLAIN) }),
    ("clocks-faults", FaultRates { wrong_clocks: 500, ..FaultRates::ALL.with(PLAIN) }),
    ("preemption-outages", FaultRates { preempts: true, ..FaultRates::OUTAGES.with(PLAIN) }),
    ("preemption-faults", FaultRates { preempts: true, ..FaultRates::ALL.with(PLAIN) }),
    ("operators-outages", FaultRates { operated: 200, ..FaultRates::OUTAGES.with(PLAIN) }),
    ("operators-faults", FaultRates { operated: 200, ..FaultRates::ALL.with(PLAIN) }),
    ("hooks", FaultRates::NONE.with(HOOKS)),
    ("hooks-restarts", FaultRates::RESTARTS.with(HOOKS)),
    ("hooks-faults", FaultRates::ALL.with(HOOKS)),
    ("moves", FaultRates::NONE.with(MOVES)),
    ("moves-faults", FaultRates::ALL.with(MOVES)),
    ("gaps", FaultRates::NONE.with(GAPS)),
    ("gaps-faults", FaultRates::ALL.with(GAPS)),
    ("memory-restarts", FaultRates::RESTARTS.with(MEMORY)),
    ("memory-faults", FaultRates::ALL.with(MEMORY)),
    ("clients", FaultRates::NONE.with(CLIENTS)),
    ("clients-faults", FaultRates::ALL.with(CLIENTS)),
    ("features", FaultRates::NONE.with(SimFeatures::ALL)),
    ("features-outages", FaultRates::OUTAGES.with(SimFeatures::ALL)),
    ("features-restarts", FaultRates::RESTARTS.with(SimFeatures::ALL)),
    ("everything", EVERYTHING),
];

/// The hash of a seed's actions as it is recorded, or what has gone wrong.
fn run_seed(faults: FaultRates, seed: u64) -> Result<String, String> {
    let Ok(report) = std::panic::catch_unwind(|| run_simulation(seed, faults, PlantedClusterBug::Nothing))
    else {
        return Err("a panic".to_owned());
    };
    match report.violation {
        Some(violation) => Err(format!("{violation:?}")),
        None => Ok(format!("{:08x}", report.action_hash as u32)),
    }
}

fn rewrite_recording() {
    let mut text = HEADER.to_owned();
    for (kind, faults) in KINDS {
        for first in (0..SEEDS_OF_A_KIND).step_by(SEEDS_OF_A_LINE as usize) {
            write!(text, "{kind} {first}").unwrap();
            for seed in first..first + SEEDS_OF_A_LINE {
                match run_seed(faults, seed) {
                    Ok(hash) => write!(text, " {hash}").unwrap(),
                    Err(why) => panic!("DC_KIND={kind} DC_SEED={seed}: {why}"),
                }
            }
            text.push('\n');
        }
    }
    std::fs::write(RECORDING_PATH, text).unwrap();
}

/// The recorded hashes of a kind, by seed.
fn recorded_hashes<'a>(recording: &'a str, kind: &str) -> Vec<&'a str> {
    let mut hashes = Vec::new();
    for line in recording.lines() {
        let words: Vec<&str> = line.split(' ').collect();
        if words[0] == kind {
            assert_eq!(words[1], hashes.len().to_string(), "the lines of {kind} are out of order");
            hashes.extend(&words[2..]);
        }
    }
    assert_eq!(hashes.len() as u64, SEEDS_OF_A_KIND, "the recording lacks seeds of {kind}");
    hashes
}

#[test]
fn seeds_give_the_recorded_actions() {
    let seed_count = match std::env::var("DC_RECORDING").as_deref() {
        Ok("rewrite") => return rewrite_recording(),
        Ok("all") => SEEDS_OF_A_KIND,
        Ok(other) => panic!("DC_RECORDING is all or rewrite, not {other}"),
        Err(_) => SAMPLED_SEEDS_OF_A_KIND,
    };
    let recording = std::fs::read_to_string(RECORDING_PATH).unwrap();
    let mut differences = Vec::new();
    for (kind, faults) in KINDS {
        let hashes = recorded_hashes(&recording, kind);
        for seed in 0..seed_count {
            match run_seed(faults, seed) {
                Ok(hash) if hash == hashes[seed as usize] => {}
                Ok(_) => differences.push(format!("DC_KIND={kind} DC_SEED={seed}: other actions")),
                Err(why) => differences.push(format!("DC_KIND={kind} DC_SEED={seed}: {why}")),
            }
        }
    }
    let runs = seed_count * KINDS.len() as u64;
    println!("trust: recorded actions of the core: {runs} simulated clusters, {} differ", differences.len());
    assert!(
        differences.is_empty(),
        "{}\nTo see where a seed departs, run this with its two variables, here and at the last good commit:\n    \
         DC_TRACE=1 cargo test -p dc-sim --test simulation -- --ignored --nocapture print_hashes\n\
         If the change is intended, run this test with DC_RECORDING=rewrite.",
        differences.join("\n")
    );
}

/// Each of these seeds has found a bug in the core.
#[test]
fn seeds_of_mended_bugs_pass() {
    let mended = [
        ("memory-restarts", 13, "a restart stops no dcrun in the task of an array"),
        ("memory-restarts", 0, "an attempt that ran out of memory during an outage gets more"),
        ("memory-restarts", 3, "each rerun of a script gets more memory"),
        ("features-outages", 2, "a task that began before a raise of memory runs again after a restart"),
        ("gaps", 22, "a job that is launched as it gets its gap is stopped at the gap's end"),
        ("hooks-restarts", 3, "a gang waits for the prologs of all its nodes"),
        ("hooks-faults", 25, "a task that loses a node during its prologs is not launched"),
        ("hooks-faults", 50, "a prolog whose order was lost runs, though the node has an earlier starter"),
        ("hooks-faults", 28, "a directory is removed although its starter was closed before the job's end"),
        ("hooks-faults", 271_739, "the CPUs of a task that is requeued in its prolog wait for its epilog"),
        ("hooks-faults", 271_455, "a requeued task waits for the dcrun of its last run"),
        ("hooks-faults", 15_100_932, "the prolog of a task's new node waits for no epilog of the same run"),
        ("features", 28, "a task whose step was stopped for its move does not count as done"),
        (
            "features-outages",
            64,
            "a task that was stopped during an outage has a new prolog for its next run",
        ),
        ("everything", 39, "that task gets another allocation"),
        ("everything", 271_303, "a task's launch outlives the close of its array's last starter"),
        ("everything", 66, "an interactive job ends if its node cannot start it"),
        ("moves-faults", 62, "a task is not launched in an allocation that has lost a node"),
        ("hooks-faults", 281_536, "a launch that has crossed the end of an idle starter does not run"),
        ("gaps-faults", 281_111, "a starter that a gang's launch has not reached is closed at the job's end"),
        (
            "preemption-faults",
            303_219,
            "a gang's launch is not repeated on a node with another state directory",
        ),
        ("everything", 311_662, "a task does not keep a further node whose prolog has failed"),
        ("preemption-outages", 292_198, "a crash does not lose the credit for a script's late launch"),
        ("everything", 280_683, "a script does not complete if a lease's end has killed a task of its step"),
        ("everything", 304_471, "a gang ends although a crash has lost the stop after its last failure"),
        ("memory-faults", 4_100_381, "a restart does not let a requeued task run beside its earlier step"),
        ("hooks-faults", 4_100_298, "the CPUs that a step keeps for an ended array wait for the epilog"),
        ("hooks-faults", 310_558, "a script whose launch and starter are lost leaves no dcrun behind"),
        ("operators-outages", 28, "a node is not rebooted while it keeps the ends of a gang's ranks"),
        ("preemption-faults", 19_701_612, "a rank whose core a crash has given back displaces no other rank"),
        ("all-faults", 20_100_305, "a rank that never started is not lost when its node registers again"),
        (
            "memory-faults",
            20_101_820,
            "a script has lost its step whichever node reports first after a restart",
        ),
        ("features-restarts", 19_901_984, "cores wait for an epilog although a crash has lost the requeue"),
        ("everything", 30_001_368, "a gather does not start on a node that has been ordered to reboot"),
        ("everything", 31_001_321, "a gather does not start again on such a node"),
        ("hooks-faults", 33_005_756, "the repeated launch of a step waits for a prolog that has not begun"),
        ("moves-faults", 33_003_121, "a lost launch is not repeated for a job that has been held"),
        (
            "features-outages",
            35_003_706,
            "a step does not run again after a crash has kept a part of its end",
        ),
        ("clients-faults", 34_000_204, "a gather that waits for a forgotten node reaches its time limit"),
        (
            "hooks-faults",
            34_001_193,
            "a dcrun in a task does not start on a new node whose prolog has failed",
        ),
        (
            "moves-faults",
            32_004_464,
            "another machine does not take a lost node's name while its gang is unreported",
        ),
    ];
    for (kind, seed, promise) in mended {
        let (_, faults) = KINDS.into_iter().find(|(name, _)| *name == kind).unwrap();
        if let Err(why) = run_seed(faults, seed) {
            panic!("{promise}: DC_KIND={kind} DC_SEED={seed}: {why}");
        }
    }
}

/// Prints `kind seed hash` for each seed, of the kind in `DC_KIND` or of all kinds.
#[test]
#[ignore = "a tool to compare and trace seeds"]
fn print_hashes() {
    let wanted = std::env::var("DC_KIND").ok();
    let mut kinds = KINDS.to_vec();
    if let Some(wanted) = &wanted {
        kinds.retain(|(kind, _)| kind == wanted);
        assert!(!kinds.is_empty(), "there is no kind {wanted}");
    }
    for (kind, faults) in kinds {
        for seed in seeds(1) {
            match run_seed(faults, seed) {
                Ok(hash) => println!("{kind} {seed} {hash}"),
                Err(why) => println!("{kind} {seed} FAILED: {why}"),
            }
        }
    }
}
