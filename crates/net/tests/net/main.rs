//! Connections between real sockets.
#![allow(clippy::unwrap_used, clippy::expect_used)] // A test fails by a panic.

mod attacks;
mod harness;
mod session;
