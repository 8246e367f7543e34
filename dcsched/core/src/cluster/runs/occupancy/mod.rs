//! Jobs' occupancies of nodes ([`dc_model::cluster::occupancy`]). Launches wait for the prolog, and what a job gives
//! back stays taken until the epilog has ended. docs/design/occupancy-states.md has the tables.

pub(crate) mod begin;
pub(crate) mod end;
pub(crate) mod launches;
pub(crate) mod node_cores;
