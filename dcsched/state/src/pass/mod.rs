//! What scheduling passes keep from one to the next.

pub(crate) mod promises;
pub(crate) mod releases;
pub(crate) mod state;
