//! What dcrun shows: plans, reports, and the messages and events of a running job.

pub mod reporter;
pub(crate) mod show;
