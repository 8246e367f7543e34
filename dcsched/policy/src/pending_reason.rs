//! Why a job waits, as a code and as a text.

use dc_model::TimeSpec;
use dcsched_fit::SECOND_NS;

/// A duration for display, rounded up to whole seconds.
pub fn display_duration(ns: u64) -> TimeSpec {
    TimeSpec { ms: ns.div_ceil(SECOND_NS) * 1000 }
}

/// A rule of dc.toml that keeps a job from getting cores.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct PendingReason {
    /// The closest of Slurm's reason codes.
    pub code: &'static str,
    pub text: String,
}
