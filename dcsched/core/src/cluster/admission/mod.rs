//! Submission and change of jobs: admission checks, dependencies and holds.

pub(super) mod admit;
pub(super) mod aftercorr;
pub(super) mod change;
pub(super) mod delay_starts;
pub(super) mod dependencies;
mod dependency_checks;
mod epilog_waits;
mod feasibility;
mod idle_limits;
mod idle_nodes;
mod job_size;
pub(super) mod multi_queue;
mod resize;
pub(super) mod submit;
mod time_limit;
pub(super) mod transfer;
pub(super) mod undecoded;
