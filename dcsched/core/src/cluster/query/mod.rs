//! Read-only views of the cluster, and explanations for users.

pub(super) mod explain;
pub(super) mod node_jobs;
pub(super) mod reason_code;
pub(super) mod status;
pub(super) mod stuck;
pub(super) mod view;
pub(crate) mod wording;
