//! The kernel that sleeps in proportion to its cells.

use std::process::ExitCode;
use std::time::Duration;

/// Sleeps `ns` for each cell; the number of cells is the argument, else DC_CELLS.
pub fn run(ns: u64, cells: Option<u64>) -> ExitCode {
    let from_env = || std::env::var("DC_CELLS").ok()?.parse().ok();
    match cells.or_else(from_env).and_then(|cells| cells.checked_mul(ns)) {
        Some(total_ns) => {
            std::thread::sleep(Duration::from_nanos(total_ns));
            ExitCode::SUCCESS
        }
        None => {
            eprintln!("dc-bench sleep: how many cells? DC_CELLS is not set, or the product is too large");
            ExitCode::FAILURE
        }
    }
}
