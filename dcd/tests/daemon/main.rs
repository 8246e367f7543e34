//! dcd as a process, with a scripted scheduler.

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
