//! dc.toml: its location, its keys and their meaning. [`keys`] defines every key once, with its kind, range
//! and default. Unknown keys, wrong types, values out of range and repeated names are errors with line and
//! column, all reported at once. The manual page is dc.toml(5).
//!
//! The only I/O here is finding and reading the file, and the warning about another user's file that is
//! ignored. Decisions of the daemons are made elsewhere.
//!
//! - [`find_config_file`], [`load`]: find and read this process's file. [`SiteConfig::parse`]: parses a text.
//! - [`SiteConfig`]: the settings, with defaults filled in. [`SiteConfig::node`]: the settings of one node.
//! - [`diff_configs`]: which changes a running daemon applies on reload, and which need a restart.

mod choices;
mod config;
mod diff;
mod error;
mod failover;
mod find;
mod key;
pub mod keys;
mod kinds;
mod near;
mod node;
mod operation;
pub mod order;
mod pattern;
mod place;
mod provider;
mod reader;
mod show;
mod surroundings;

pub use choices::{Keep, Kill, Partner, Relay, Topology, Users};
pub use config::{Checkpoints, Client, Cluster, Config, Entry, Scheduler, Streams, Submit};
pub use diff::{Diff, diff};
pub use error::{ConfigError, Mistake};
pub use failover::{CompactionPolicy, Failover};
pub use find::{CONFIG_VARIABLE, FILE_BYTES_MAX, SYSTEM_FILE, find, load, read};
pub use key::{AnyKey, Key};
pub use node::{Hooks, NODES_MAX, Node};
pub use operation::{Alarms, Destination};
pub use place::{BadPlace, HostPort, Place, SCHEDULER_VARIABLE, are_several, joined};
pub use provider::Provider;
pub use surroundings::Surroundings;

#[cfg(test)]
mod tests;
