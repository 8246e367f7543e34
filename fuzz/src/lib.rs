//! Shared by the libFuzzer programs: finds a target by name, and runs it within its limits.

use std::path::Path;
use std::sync::OnceLock;

/// Writes the target's own seeds to the directory in `DC_FUZZ_SEEDS`, before libFuzzer reads it.
pub fn init(name: &str) {
    let Some(dir) = std::env::var_os("DC_FUZZ_SEEDS") else { return };
    for (index, seed) in (target(name).seeds)().iter().enumerate() {
        std::fs::write(Path::new(&dir).join(format!("seed-{index}")), seed).expect("a seed can be written");
    }
}

/// Runs one input.
///
/// # Panics
/// If the target fails, which is what libFuzzer looks for.
pub fn run(name: &str, data: &[u8]) {
    static TARGET: OnceLock<&dc_fuzz::FuzzTarget> = OnceLock::new();
    dc_fuzz::run_guarded(TARGET.get_or_init(|| target(name)), data);
}

fn target(name: &str) -> &'static dc_fuzz::FuzzTarget {
    dc_fuzz::target(name).expect("a target of that name")
}
