//! Recurring jobs: when an entry is due, and the users' tables. No clock is read here (docs/design/accounting.md).

pub mod schedule;
pub mod tables;

#[cfg(test)]
mod days_tests;
