//! Running jobs: their actions, scripts, steps and ends.

pub(super) mod apply;
pub(super) mod deadlines;
pub(super) mod early_gather;
pub(super) mod ended;
pub(super) mod ended_requeue;
pub(super) mod file_protection;
pub(super) mod gather;
pub(super) mod interactive;
pub(super) mod killed_steps;
mod live_state;
pub(super) mod memory_retry;
mod resume;
pub(super) mod script;
mod start;
pub(super) mod starters;
pub(super) mod step;
mod step_admission;
mod step_cores;
mod step_demand;
pub(super) mod step_failure;
