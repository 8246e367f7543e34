//! The node's part of dc: the starter that launches and supervises ranks, and the daemon of a cluster.
//! It only carries out orders: scheduling decisions are made elsewhere.

pub mod daemon;
pub mod doctor;
pub mod peer;
mod pmix;
pub mod privileged;
pub mod shim;
pub mod starter;
pub mod starters;
