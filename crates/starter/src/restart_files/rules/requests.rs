//! Tells whether a request to save has ended the program.

use dc_model::job::{RestartFileOptions, SaveMethod};
use nix::libc::{SIGINT, SIGTERM};
use std::time::Duration;

/// A program that has saved on request is not asked again for so long, and gets at least so long to exit.
pub const JUST_SAVED: Duration = Duration::from_secs(2);

/// A program that exits within this time of saving on request has stopped because of the request.
pub fn exit_time_after_save(grace: Duration) -> Duration {
    JUST_SAVED.max(grace / 2)
}

/// Whether the request to save is a signal that ends a program.
pub fn asks_to_terminate(options: &RestartFileOptions) -> bool {
    matches!(options.save_by, Some(SaveMethod::Signal(signal)) if [SIGTERM, SIGINT].contains(&signal.into()))
}
