//! dcd as a process, with a scripted scheduler.
#![allow(clippy::unwrap_used, clippy::expect_used)] // A test fails by a panic.

mod broadcast;
mod cli;
mod cluster;
mod copies;
mod handover;
mod jobs;
mod join;
mod layers;
mod registration;
mod restarts;
mod results;
mod streams;
