//! The simulator of a site.
#![allow(clippy::unwrap_used, clippy::expect_used)] // A test fails by a panic.

mod order;
mod policy;
mod resources;
