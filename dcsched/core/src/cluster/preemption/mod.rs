//! Stopping running work to make room for jobs of a more urgent queue.

pub(super) mod claims;
mod explain;
pub(super) mod preemptor;
pub(super) mod stop_notes;
mod stopping;
mod units;
pub(super) mod unsaved_work;
pub(super) mod victims;
mod what_if;
