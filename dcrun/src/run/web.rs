//! `--web`: starts dcweb for this job, and prints its link. The job runs on whatever happens to dcweb.

use crate::words;
use nix::unistd::Pid;
use std::io::{self, BufRead, BufReader};
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::OnceLock;

static PID: OnceLock<Pid> = OnceLock::new();

/// dcweb's process, which a sweep of this process's descendants must spare.
pub fn pid() -> Option<Pid> {
    PID.get().copied()
}

/// dcweb ends a few seconds after the result is dropped, or this process dies.
pub fn show(directory: Option<&Path>, at_scheduler: Option<&(u64, String)>) -> Option<Child> {
    let failed = |error| words::say(&format!("--web: cannot start dcweb: {error}; install it beside dcrun"));
    start(directory, at_scheduler).map_err(failed).ok()
}

fn start(directory: Option<&Path>, at_scheduler: Option<&(u64, String)>) -> io::Result<Child> {
    let mut command = Command::new(std::env::current_exe()?.with_file_name("dcweb"));
    command.arg("--for-dcrun");
    match at_scheduler {
        Some((id, place)) => command.arg(format!("--job={id}")).arg(format!("--sched={place}")),
        None => command.arg("--").args(directory),
    };
    // It must neither get the terminal's signals nor hold a pipe of the user's open.
    command.process_group(0).stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::piped());
    let mut child = command.spawn()?;
    let _ = PID.set(Pid::from_raw(child.id().cast_signed()));
    // An empty line follows the link; after an error the pipe is closed.
    let lines = child.stderr.take().into_iter().flat_map(|pipe| BufReader::new(pipe).lines());
    lines.map_while(Result::ok).take_while(|line| !line.is_empty()).for_each(|line| words::say(&line));
    Ok(child)
}
