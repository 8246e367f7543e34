//! Stopping running work to make room for jobs of a more urgent queue.

pub(super) mod claims;
pub(super) mod explain;
pub(super) mod preemptor;
pub(super) mod stop_notes;
pub(super) mod unsaved_work;
pub(super) mod victims;
pub(super) mod what_if;
