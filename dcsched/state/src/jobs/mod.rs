//! The state of jobs.

pub(crate) mod checkpoints;
pub(crate) mod ended;
pub(crate) mod entry;
pub(crate) mod incidents;
pub(crate) mod interruptions;
pub(crate) mod live;
pub(crate) mod moves;
pub(crate) mod node_shares;
pub(crate) mod phase;
pub(crate) mod records;
pub(crate) mod request;
pub(crate) mod script_steps;
pub(crate) mod stops;
pub(crate) mod table;
pub(crate) mod task_numbers;
pub(crate) mod task_state;
pub(crate) mod tasks;
pub(crate) mod view;
