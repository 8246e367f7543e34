//! Where a job runs: on this machine, or under a scheduler.

pub mod cluster;
pub(crate) mod journal;
pub(crate) mod local;

use crate::messages;
use crate::request::{RunOptions, Verbosity};
use dc_model::exit;

pub(crate) fn print_already_succeeded(name: &str, run_options: &RunOptions) -> u8 {
    if run_options.verbosity > Verbosity::Quiet {
        messages::print_message(&format!("{name} has succeeded already: there is nothing to resume"));
    }
    exit::OK
}
