//! The hashes of the actions that the scheduler's core takes in each kind of simulated cluster.

use super::seeds;
use dc_sim::{FaultRates, PlantedClusterBug, run_simulation};

const KINDS: [(&str, FaultRates); 11] = [
    ("no-faults", FaultRates::NONE),
    ("outages", FaultRates::OUTAGES),
    ("restarts", FaultRates::RESTARTS),
    ("bad-node", FaultRates::BAD_NODE),
    ("all-faults", FaultRates::ALL),
    ("clocks-outages", FaultRates { wrong_clocks: 500, ..FaultRates::OUTAGES }),
    ("clocks-all", FaultRates { wrong_clocks: 500, ..FaultRates::ALL }),
    ("preemption-outages", FaultRates { preempts: true, ..FaultRates::OUTAGES }),
    ("preemption-all", FaultRates { preempts: true, ..FaultRates::ALL }),
    ("operators-outages", FaultRates { operated: 200, ..FaultRates::OUTAGES }),
    ("operators-all", FaultRates { operated: 200, ..FaultRates::ALL }),
];

/// Prints `kind seed hash` for each seed, of the kind in `DC_KIND` or of all kinds.
#[test]
fn print_hashes() {
    let wanted = std::env::var("DC_KIND").ok();
    for (kind, faults) in KINDS {
        if wanted.is_some() && wanted.as_deref() != Some(kind) {
            continue;
        }
        for seed in seeds(1) {
            let report = run_simulation(seed, faults, PlantedClusterBug::Nothing);
            println!("{kind} {seed} {:016x}", report.action_hash);
        }
    }
}
