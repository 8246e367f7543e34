//! Job accounting. The [`ledger`] adds up usage from the scheduler's journal and keeps each ended job until it is
//! written to the [`database`]. See docs/design/accounting.md.

pub mod backup;
pub mod billing;
pub mod database;
pub mod ledger;
pub mod record;
