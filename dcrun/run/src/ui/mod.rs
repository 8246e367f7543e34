//! What dcrun shows: progress, messages, reports and JSON events.

pub mod console;
pub(crate) mod events;
pub mod reporter;
pub(crate) mod show;
