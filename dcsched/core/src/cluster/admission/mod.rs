//! Submission and change of jobs: admission checks, dependencies and holds.

pub(super) mod admit;
pub(super) mod aftercorr;
pub(super) mod change;
pub(super) mod dependencies;
pub(super) mod feasibility;
pub(super) mod multi_queue;
pub(super) mod resize;
pub(super) mod submit;
pub(super) mod transfer;
pub(super) mod undecoded;
