//! What dcrun shows: progress, messages, reports and JSON events.

pub(crate) mod console;
pub(crate) mod events;
pub(crate) mod reporter;
pub(crate) mod show;
