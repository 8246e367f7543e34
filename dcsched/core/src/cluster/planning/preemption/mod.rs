//! Chooses running work that makes room for jobs of a more urgent queue.

pub(crate) mod claims;
pub(crate) mod explain;
pub(crate) mod preemptor;
pub(crate) mod stages;
pub(crate) mod stop_notes;
pub(crate) mod units;
pub(crate) mod unsaved_work;
pub(crate) mod victims;
pub(crate) mod what_if;
