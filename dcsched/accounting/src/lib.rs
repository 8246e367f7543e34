//! Job accounting. The [`ledger`] adds up usage from the scheduler's journal and keeps each ended job until it is
//! written to the [`database`], as [`history`] does with the rest of what is known of it. The [`monitor`] adds up
//! the nodes' samples. See docs/design/accounting.md.

pub mod backup;
pub mod billing;
pub mod cancelled_tasks;
pub mod database;
pub mod history;
pub mod interim;
pub mod ledger;
pub mod monitor;
pub mod record;
pub mod reruns;
mod sums;
