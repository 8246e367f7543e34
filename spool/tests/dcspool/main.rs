//! The command dcspool.
#![allow(clippy::unwrap_used, clippy::expect_used)] // A test fails by a panic.

mod inspect;
mod shell_kernel;
