//! Stored bytes of released versions.

mod old_jobs;
mod old_state;
mod stored_bytes;
