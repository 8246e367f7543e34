//! Retries of failed attempts, and recovery after a restart or a hand-over.

pub(super) mod adopt;
pub(super) mod file_protection;
pub(super) mod hand_over;
pub(super) mod lost_outputs;
pub(super) mod resize;
pub(super) mod restart;
