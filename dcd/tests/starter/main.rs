//! The starter as a process, with a scripted owner.
#![allow(clippy::unwrap_used, clippy::expect_used)] // A test fails by a panic.

mod checkpoints;
mod ends;
mod harness;
mod launch;
mod lease;
mod leftover_processes;
mod prelaunch;
mod rate;
mod reconnect;
mod redirected;
mod resources;
mod serving;
mod storm;
mod streams;
mod sweep;
