//! A job's in-memory state: the subtask queue and the running attempts.

mod declines;
pub(super) mod live;
pub(super) mod queue;
pub(super) mod running;
pub(super) mod unreported;
