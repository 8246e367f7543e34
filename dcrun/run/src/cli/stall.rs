//! The option that restarts a hung job. dcrun and dcbatch share it.

use dc_model::job::JobOptions;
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

/// The refusal of `--stall` or `--mpi=torch` for a scheduler of this protocol version, if it lacks the option.
pub fn needed_upgrade(options: &JobOptions, version: u16) -> Option<String> {
    let option = options.option_of_version_8().filter(|_| version < dc_model::VERSION_8)?;
    Some(format!("the scheduler must be upgraded for {option}"))
}
