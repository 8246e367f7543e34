//! Looks up and prunes the files of checkpoints, in helper threads.

pub(super) mod lookups;
pub(super) mod pruner;
