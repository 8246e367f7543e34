//! The job's state machine through its public interface.

mod node_shares;
mod nodes;
mod scale;
mod state_table;
mod transcripts;
