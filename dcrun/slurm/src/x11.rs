//! `--x11` of srun and salloc. Each srun forwards for its own step; a variable tells it that its job has asked for that.

use super::sbatch::{bad_option_error, slurm_error};
use clap::ArgMatches;
use dc_cli::CliError;
use dcrun_run::messages::print_message;
use dcrun_run::process_env::ProcessEnv;
use dcrun_run::x11::{UserDisplay, X11Forwarding};
use std::ffi::OsString;

/// `JOB:NODES`, in the commands of a job with `--x11`. The job's number keeps it from scripts that they submit.
pub(crate) const X11_VARIABLE: &str = "DC_X11";

/// The nodes of a job whose tasks get the display.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum X11Nodes {
    All,
    First,
    Last,
}

impl X11Nodes {
    /// A job's script runs on its first node.
    const KEYWORDS: [(&str, Self); 4] =
        [("all", Self::All), ("first", Self::First), ("last", Self::Last), ("batch", Self::First)];

    fn parse(word: &str) -> Option<Self> {
        Self::KEYWORDS.iter().find(|(it, _)| it.eq_ignore_ascii_case(word)).map(|(_, nodes)| *nodes)
    }

    /// Takes `--x11` out of the options that srun and salloc share with sbatch, which refuses it.
    pub(crate) fn take_option(matches: &mut ArgMatches) -> Result<Option<Self>, CliError> {
        let parse = |word: String| {
            Self::parse(if word.is_empty() { "all" } else { &word }).ok_or_else(|| {
                bad_option_error(format!("--x11={}: wanted all, batch, first or last", word.escape_debug()))
            })
        };
        matches.remove_one::<String>("x11").map(parse).transpose()
    }

    /// The variable for the commands of the job `id`.
    pub(crate) fn variable(self, id: u64) -> (OsString, OsString) {
        let keyword = match Self::KEYWORDS.iter().find(|(_, nodes)| *nodes == self) {
            Some((word, _)) => word,
            None => "",
        };
        (X11_VARIABLE.into(), format!("{id}:{keyword}").into())
    }
}

/// Fails unless the user has a display, so that no job waits for nodes in vain.
pub(crate) fn check_display(process_env: &ProcessEnv) -> Result<(), CliError> {
    UserDisplay::find(process_env).map(drop).map_err(slurm_error)
}

/// What a step of the job `id` forwards: as its own option asks, or else its job's. `nodes` are the job's.
pub(crate) fn step_forwarding<'a>(
    asked: Option<X11Nodes>,
    id: u64,
    mut nodes: impl DoubleEndedIterator<Item = &'a String>,
    process_env: &ProcessEnv,
) -> Result<Option<X11Forwarding>, CliError> {
    let of_job = || {
        // srun may itself be a task on a node without the display.
        process_env.var("DISPLAY")?;
        X11Nodes::parse(process_env.var(X11_VARIABLE)?.to_str()?.strip_prefix(&format!("{id}:"))?)
    };
    let node = match asked.or_else(of_job) {
        None => return Ok(None),
        Some(X11Nodes::All) => None,
        Some(X11Nodes::First) => nodes.next().cloned(),
        Some(X11Nodes::Last) => nodes.next_back().cloned(),
    };
    match UserDisplay::find(process_env) {
        Ok(display) => Ok(Some(X11Forwarding { display, node })),
        Err(why) if asked.is_some() => Err(slurm_error(why)),
        Err(why) => {
            print_message(&format!("Warning: {why}"));
            Ok(None)
        }
    }
}
