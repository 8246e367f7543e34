//! Nodes that are near each other. A job of several nodes first gets those that pack the cluster best, and then trades
//! them for nearer ones (`trade.rs`). `--contiguous` and `--switches` are rules of its shape (`rule.rs`), which starts,
//! backfill and preemption obey alike.

pub(crate) mod node_map;
pub(crate) mod rule;
pub(crate) mod search;
pub(crate) mod trade;
