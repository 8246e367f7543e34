//! Stored bytes of released versions.
#![allow(clippy::unwrap_used, clippy::expect_used)] // A test fails by a panic.

mod old_jobs;
mod old_state;
mod stored_bytes;
