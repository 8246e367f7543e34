//! The node's part of dc: the starter that launches and supervises ranks, and the daemon of a cluster.
//! It only carries out orders: scheduling decisions are made elsewhere.

pub mod daemon;
pub mod data;
pub mod doctor;
pub mod starter;
