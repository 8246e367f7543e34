//! Nodes that are near each other. A job of several nodes first gets those that pack the cluster best, and then trades
//! them for nearer ones (`trade.rs`). `--contiguous` and `--switches` are rules of its shape (`rule.rs`), which starts,
//! backfill and preemption obey alike.

mod node_map;
mod rule;
mod search;
#[cfg(test)]
mod tests;
mod trade;

pub use node_map::SiteSwitch;
pub(crate) use node_map::{NameKey, NodeMap};
pub(crate) use rule::NearnessRule;
pub(crate) use search::{NodeNeed, NodeRoom};
