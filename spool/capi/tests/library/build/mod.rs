//! Builds the libraries as a user would have them, and compiles C programs against them.

use std::path::Path;
use std::process::{Command, Output};

/// The directory with `libdcspool.a` and `libdcspool.so`.
pub use dc_test_support::commands::directory as library;

pub fn crate_dir() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR"))
}

/// Runs the command and asserts that it succeeds.
pub fn run_ok(command: &mut Command) -> Output {
    let output = command.output().unwrap_or_else(|error| panic!("{command:?}: {error}"));
    let text = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{command:?}: {}\n{text}", output.status);
    output
}
