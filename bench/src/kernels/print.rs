//! The kernel that prints lines as fast as it can, or keeps a core busy without output.

use std::io::Write;
use std::os::fd::AsFd;
use std::process::ExitCode;
use std::time::{Duration, Instant};

/// A line, including its line end.
const LINE: &[u8; 64] = b"step 0123456789 residual 1.2345678901e-05 time 0.0123456789 sss\n";
/// Bytes per write: the capacity of a pipe.
const WRITE_BYTES: usize = 64 << 10;

#[derive(Clone, Copy, PartialEq, Eq, Debug, clap::ValueEnum)]
pub enum PrintMode {
    /// Prints.
    Lines,
    /// Computes.
    Spin,
    /// Ends at once.
    Nothing,
}

/// Runs for this time, or until `bytes_max` bytes are printed.
pub fn run(way: PrintMode, time: Duration, bytes_max: u64) -> ExitCode {
    let start = Instant::now();
    match way {
        PrintMode::Nothing => {}
        PrintMode::Spin => {
            while start.elapsed() < time {
                std::hint::spin_loop();
            }
        }
        PrintMode::Lines => {
            let lines = LINE.repeat(WRITE_BYTES / LINE.len());
            let mut printed = 0;
            let Ok(stdout) = std::io::stdout().as_fd().try_clone_to_owned() else { return ExitCode::FAILURE };
            let mut stdout = std::fs::File::from(stdout);
            while start.elapsed() < time && printed < bytes_max {
                if stdout.write_all(&lines).is_err() {
                    return ExitCode::FAILURE;
                }
                printed += lines.len() as u64;
            }
        }
    }
    ExitCode::SUCCESS
}
