//! Properties that every decoder of dc must keep for any input. A target is a function of bytes that panics
//! on a violation: the decoder must not panic, decoded values must survive encoding and decoding, memory is
//! limited to a stated multiple of the input, and no data may appear that were not written.
//!
//! `tests/targets.rs` runs the targets over the stored corpus and seeded mutations of it, libFuzzer does in
//! `fuzz/` (`make fuzz`).

mod allocation;
mod checksums;
mod mutate;
mod random;
mod run;
mod scratch;
mod targets;

pub use run::{FuzzPanicGuard, FuzzSummary, corpus_dir, run_for, run_guarded};
pub use targets::{FUZZ_TARGETS, FuzzTarget, target};
