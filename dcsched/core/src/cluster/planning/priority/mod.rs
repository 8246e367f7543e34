//! The order of pending jobs: keeps the queue index in step with jobs, time and usage.

pub(crate) mod fair_share;
pub(crate) mod multifactor;
pub(crate) mod queue_choice;
pub(crate) mod refresh;
pub(crate) mod reindex;
pub(crate) mod stopped_queues;
