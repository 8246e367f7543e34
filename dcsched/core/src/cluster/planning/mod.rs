//! Decisions that need only the tables: what jobs need, their order, where they fit, and who makes room. Nothing here passes
//! an event to a job. A folder imports only those before it in ARCHITECTURE.md.

pub(crate) mod admission;
pub(crate) mod demand;
pub(crate) mod effects;
pub(crate) mod moves;
pub(crate) mod placement;
pub(crate) mod power;
pub(crate) mod preemption;
pub(crate) mod priority;
pub(crate) mod refusal;
pub(crate) mod rules;
pub(crate) mod submission;
