//! The job's state machine through its public interface.
#![allow(clippy::unwrap_used, clippy::expect_used)] // A test fails by a panic.

mod node_shares;
mod nodes;
mod scale;
mod state_table;
mod transcripts;
