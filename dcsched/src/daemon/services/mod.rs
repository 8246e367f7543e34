//! Services around scheduling: cron, mail, notifications, warnings and metrics.

pub(super) mod cron;
pub(super) mod http;
pub(super) mod mail;
pub(super) mod metrics;
pub(super) mod node_merges;
pub(super) mod notify;
pub(super) mod statistics;
pub(super) mod time_limit_warnings;
