//! The fault simulators. `DC_SEED=n` runs that seed, and `DC_SEEDS=n` runs n seeds from DC_SEED or 0 on.
#![allow(clippy::unwrap_used, clippy::expect_used)] // A test fails by a panic.

mod cluster;
mod cluster_features;
mod one_machine;
mod recording;

use std::ops::Range;

fn env_number(name: &str) -> Option<u64> {
    std::env::var(name).ok().and_then(|text| text.parse().ok())
}

fn seeds(usual: u64) -> Range<u64> {
    match env_number("DC_SEED") {
        Some(seed) => seed..seed + env_number("DC_SEEDS").unwrap_or(1),
        None => 0..env_number("DC_SEEDS").unwrap_or(usual),
    }
}
