//! Running jobs: their actions, scripts, steps and ends.

pub(super) mod apply;
pub(super) mod array_lanes;
pub(super) mod early_gather;
pub(super) mod ended;
pub(super) mod file_protection;
pub(super) mod gather;
pub(super) mod interactive;
pub(super) mod memory_retry;
pub(super) mod resume;
pub(super) mod script;
pub(super) mod step;
mod step_demand;
pub(super) mod step_failure;
