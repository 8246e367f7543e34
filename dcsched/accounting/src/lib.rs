//! Accounting (docs/design/accounting.md). The [`ledger`] adds up usage from the scheduler's journal and keeps each ended
//! job until the [`database`] has it.

pub mod backup;
pub mod database;
pub mod ledger;
pub mod note;
