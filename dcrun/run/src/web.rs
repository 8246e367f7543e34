//! `--web`: starts dcweb for this job and prints its link. A failure of dcweb does not affect the job.

use crate::messages;
use nix::unistd::Pid;
use std::io::{self, BufRead, BufReader};
use std::os::fd::AsFd;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::OnceLock;

static DCWEB_PID: OnceLock<Pid> = OnceLock::new();

/// The process id of dcweb, if it was started. It must be spared when dcrun kills its descendants.
pub(crate) fn dcweb_pid() -> Option<Pid> {
    DCWEB_PID.get().copied()
}

/// The running dcweb. It exits a few seconds after this is dropped or dcrun dies, so that the page can show the job's end.
pub(crate) struct Page(Child);

impl Drop for Page {
    fn drop(&mut self) {
        // A process that a script leaves behind would fail it.
        if std::env::var_os("DC_JOB_UUID").is_some() && self.0.kill().is_ok() {
            let _ = self.0.wait();
        }
    }
}

pub(crate) fn show(directory: Option<&Path>, at_scheduler: Option<&(u64, String)>) -> Option<Page> {
    let failed = |error| {
        messages::print_message(&format!("--web: cannot start dcweb: {error}; install it beside dcrun"))
    };
    spawn_dcweb(directory, at_scheduler).map(Page).map_err(failed).ok()
}

fn spawn_dcweb(directory: Option<&Path>, at_scheduler: Option<&(u64, String)>) -> io::Result<Child> {
    let mut command = Command::new(std::env::current_exe()?.with_file_name("dcweb"));
    command.arg("--for-dcrun");
    if dc_sys::files::is_private_stream(io::stderr().as_fd()) {
        command.arg("--print-token");
    }
    match at_scheduler {
        Some((id, place)) => command.arg(format!("--job={id}")).arg(format!("--sched={place}")),
        None => command.arg("--").args(directory),
    };
    // dcweb must neither receive the terminal's signals nor hold one of the user's pipes open.
    command.process_group(0).stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::piped());
    let mut child = command.spawn()?;
    let _ = DCWEB_PID.set(Pid::from_raw(child.id().cast_signed()));
    // An empty line follows the link; after an error the pipe is closed.
    let lines = child.stderr.take().into_iter().flat_map(|pipe| BufReader::new(pipe).lines());
    lines
        .map_while(Result::ok)
        .take_while(|line| !line.is_empty())
        .for_each(|line| messages::print_message(&line));
    Ok(child)
}
