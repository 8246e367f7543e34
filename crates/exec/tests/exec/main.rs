//! dc-exec as a process, in namespaces of its own.
#![allow(clippy::unwrap_used, clippy::expect_used)] // A test fails by a panic.

mod faults;
mod harness;
mod hooks;
mod jobs;
mod refused;
mod start;
