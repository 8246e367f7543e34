//! The option that restarts a hung job. dcrun and dcbatch share it.

use dc_model::job::{JobOptions, SaveMethod};
use dc_model::syntax::timespec::{TimeLimit, TimeSpecError};

#[derive(clap::Args, Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct StallArgs {
    /// After this time without output, checkpoint, progress or file I/O, save the stacks and restart
    #[arg(long, value_name = "TIME", value_parser = parse_seconds, allow_negative_numbers = true, help_heading = "Failures")]
    stall: Option<u32>,
}

impl StallArgs {
    /// `None` also for 0, with which a command line overrides a script's directive.
    pub fn seconds(self) -> Option<u32> {
        self.stall.filter(|seconds| *seconds > 0)
    }
}

/// The outcome of a stalled attempt has 31 bits for the time.
fn parse_seconds(given: &str) -> Result<u32, TimeSpecError> {
    let time = given.parse::<TimeLimit>()?.duration().unwrap_or_default();
    Ok(time.as_secs().min(i32::MAX as u64) as u32)
}

/// Warns if dc's requests to save come too often for `--stall`. A signal handler may answer them while its program hangs,
/// and each save is a sign of life.
pub fn hidden_hang_warning(options: &JobOptions) -> Option<String> {
    let stall_s = options.failure.stall_s?;
    let SaveMethod::Signal(_) = options.node.restart_files.as_ref()?.save_by.as_ref()? else { return None };
    let interval_s: f64 = std::env::var("DC_CHECKPOINT_INTERVAL").ok()?.parse().ok()?;
    if interval_s > f64::from(stall_s) {
        return None;
    }
    Some(format!(
        "--stall misses a hung program that still saves at the signal of --save-by; set DC_CHECKPOINT_INTERVAL above \
         {stall_s} s"
    ))
}
