//! dcsched as a process, with scripted nodes and clients.
#![allow(clippy::unwrap_used, clippy::expect_used)] // A test fails by a panic.

mod crashes;
mod harness;
mod identities;
mod large_fence;
mod peers;
mod requests;
