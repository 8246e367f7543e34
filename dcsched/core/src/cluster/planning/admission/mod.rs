//! The checks of submissions and changes, and what held-back jobs wait for.

pub(crate) mod admit;
pub(crate) mod aftercorr;
pub(crate) mod change;
pub(crate) mod dependencies;
pub(crate) mod dependency_checks;
pub(crate) mod ended_requeue;
pub(crate) mod epilog_waits;
pub(crate) mod feasibility;
pub(crate) mod gather;
pub(crate) mod idle_limits;
pub(crate) mod idle_nodes;
pub(crate) mod job_size;
pub(crate) mod multi_queue;
pub(crate) mod resize;
pub(crate) mod shape;
pub(crate) mod step;
pub(crate) mod submit;
pub(crate) mod time_limit;
pub(crate) mod transfer;
