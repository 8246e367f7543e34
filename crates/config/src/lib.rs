//! dc.toml: its location, its keys and their meaning. [`keys`] defines every key once, with its kind, range
//! and default. Unknown keys, wrong types, values out of range and repeated names are errors with line and
//! column, all reported at once. The manual page is dc.toml(5).
//!
//! The only I/O here is finding and reading the file, and the warning about another user's file that is
//! ignored. Decisions of the daemons are made elsewhere.
//!
//! - [`find_config_file`], [`load`]: find and read this process's file. [`SiteConfig::parse`]: parses a text.
//! - [`SiteConfig`]: the settings, with defaults filled in. [`SiteConfig::node`]: the settings of one node.
//! - [`ConfigDiff::between`]: which changes a running daemon applies on reload, and which need a restart.

mod choices;
mod command_provider;
mod config;
pub mod diff;
mod endpoint;
mod error;
mod failover;
mod find;
mod key;
pub mod keys;
mod kinds;
pub mod log;
mod node;
mod operation;
mod pattern;
pub mod policy;
mod provider;
mod reader;
mod show;
mod suggest;
mod user_dirs;
mod without_policy;

pub use choices::{
    CheckpointStorage, GpuIdSetting, KillSetting, PartnerSetting, RelaySetting, SocketUsers, TopologySetting,
};
pub use command_provider::CommandProviderSettings;
pub use config::{
    CheckpointSettings, ClientSettings, ClusterSettings, EffectiveSetting, SchedulerSettings, SiteConfig,
    StreamSettings, SubmitHostPaths,
};
pub use diff::ConfigDiff;
pub use endpoint::{
    HostPort, InvalidEndpoint, SCHEDULER_VARIABLE, ServiceEndpoint, are_several_schedulers, format_endpoints,
};
pub use error::{ConfigError, ConfigProblem};
pub use failover::{CompactionPolicy, FailoverSettings};
pub use find::{
    CONFIG_FILE_BYTES_MAX, CONFIG_VARIABLE, SYSTEM_CONFIG_FILE, find_config_file, load, load_without_policy,
    read_config_file,
};
pub use key::{AnyConfigKey, ConfigKey};
pub use node::{MemoryReserveSetting, NODES_MAX, NodeConfigSettings, NodeHookSettings};
pub use operation::{AlarmSettings, BackupDestination};
pub use provider::ProviderSettings;
pub use user_dirs::UserDirs;

#[cfg(test)]
mod tests;
