//! Services around scheduling: accounting, cron, mail, notifications and metrics.

pub(crate) mod accounting;
pub(super) mod cron;
pub(super) mod http;
pub(super) mod mail;
pub(super) mod measurements;
pub(super) mod metrics;
pub(super) mod notify;
pub(super) mod site_command;
mod step_entries;
pub(super) mod task_entries;
pub(super) mod time_limit_warnings;
pub(super) mod usage;
