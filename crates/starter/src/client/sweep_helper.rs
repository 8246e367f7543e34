//! The sweep helper for a job of another user: the starter's program, run as that user. It checks whether a starter is
//! alive, or kills what a dead one left, and reports by its exit status. For a job of its own user dcd does this work
//! itself.

use super::{StarterLiveness, clean_up_dead_starter, starter_liveness};
use dc_host::sweep::{kill_attempt_processes, kill_job_processes_in};
use dc_model::{Attempt, JobUuid, SubtaskId, exit};
use std::ffi::OsString;
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::process::ExitCode;

/// The sweep helper's optional last argument, after the directory and the job: kill all of the job's processes.
const KILL_ARG: &str = "kill";

/// The sweep helper's exit status for each liveness of a starter; dc's own errors have another.
const LIVENESS_BY_EXIT_STATUS: [(u8, StarterLiveness); 3] =
    [(0, StarterLiveness::Absent), (3, StarterLiveness::Alive), (4, StarterLiveness::Dead)];

/// The result that a helper's exit status stands for; `None`: the helper failed.
#[must_use]
pub(crate) fn liveness_from_status(status: u8) -> Option<StarterLiveness> {
    LIVENESS_BY_EXIT_STATUS.iter().find(|row| row.0 == status).map(|row| row.1)
}

/// What the sweep helper kills.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum SweepVictims {
    Nothing,
    Job,
    /// The helper's result is `Dead` if it has killed processes of the attempt, and otherwise `Absent`.
    Attempt(SubtaskId, Attempt),
}

impl SweepVictims {
    fn parse(argument: &str) -> Self {
        match dc_exec::parse_attempt(argument) {
            Some((subtask, attempt)) => Self::Attempt(SubtaskId(subtask), Attempt(attempt)),
            None if argument == KILL_ARG => Self::Job,
            None => Self::Nothing,
        }
    }
}

/// Runs the sweep helper, with the arguments after `sweep`: DIRECTORY JOB [kill | SUBTASK.ATTEMPT].
pub fn main(mut args: impl Iterator<Item = OsString>) -> ExitCode {
    let dir = args.next().map(PathBuf::from);
    let job = args.next().and_then(|job| JobUuid::parse(job.to_str()?));
    let victims = SweepVictims::parse(&args.next().unwrap_or_default().to_string_lossy());
    let (Some(dir), Some(job)) = (dir, job) else {
        let _ = writeln!(io::stderr(), "usage: dc-starter sweep DIRECTORY JOB [kill | SUBTASK.ATTEMPT]");
        return ExitCode::from(exit::DC_ERROR);
    };
    match check_or_kill(&dir, job, victims) {
        Ok(life) => {
            let status = match LIVENESS_BY_EXIT_STATUS.iter().find(|row| row.1 == life) {
                Some(row) => row.0,
                None => exit::DC_ERROR,
            };
            ExitCode::from(status)
        }
        Err(error) => {
            let _ = writeln!(io::stderr(), "dc-starter: {}: {error}", dir.to_string_lossy().escape_debug());
            ExitCode::from(exit::DC_ERROR)
        }
    }
}

pub(super) fn check_or_kill(dir: &Path, job: JobUuid, victims: SweepVictims) -> io::Result<StarterLiveness> {
    if let SweepVictims::Attempt(subtask, attempt) = victims {
        let killed = kill_attempt_processes(job, subtask, attempt)?;
        return Ok(if killed > 0 { StarterLiveness::Dead } else { StarterLiveness::Absent });
    }
    if victims == SweepVictims::Job {
        if starter_liveness(dir)? == StarterLiveness::Alive {
            kill_job_processes_in(job, dir)?;
        }
        clean_up_dead_starter(job, dir)?;
    }
    starter_liveness(dir)
}
