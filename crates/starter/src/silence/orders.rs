//! Carries out the orders of the judge: lines for the user, stacks, and the end of stalled ranks.

use super::{SilenceWatch, stacks};
use crate::control::socket::ControlSocket;
use crate::helper_events::{HelperEvent, SilenceEvent};
use crate::job::StarterJob;
use crate::table::{AttemptEntry, AttemptKey, AttemptTable};
use dc_host::process::syscalls::pipe_identity;
use dc_model::job::NodeMpiHint;
use dc_model::node::tmpdir::{TMPDIR_VARIABLES, env_value};
use dc_model::wire::{OutputSink, StallOrder, WatchedRanks};
use nix::libc::O_NONBLOCK;
use std::ffi::OsStr;
use std::fs::File;
use std::io::{self, Write};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{FileTypeExt, OpenOptionsExt};
use std::os::unix::net::UnixStream;
use std::path::PathBuf;

/// Whether a notice is about a silence. Each of these is news, even if only its numbers differ from an earlier one.
#[must_use]
pub fn is_silence_notice(notice: &str) -> bool {
    [" has been silent for ", " is active again", "the stacks are "]
        .iter()
        .any(|words| notice.contains(words))
}

/// A line for the user about silent ranks.
#[derive(Debug)]
pub(crate) struct SilenceLine {
    pub ranks: WatchedRanks,
    /// The attempt whose standard error may get the line.
    pub key: AttemptKey,
    pub text: String,
    /// Whether no dcrun shows the job's notices.
    pub is_detached: bool,
}

impl SilenceWatch {
    pub fn say(
        &mut self,
        line: SilenceLine,
        job: &StarterJob,
        table: &AttemptTable,
        control: &mut ControlSocket,
    ) {
        let SilenceLine { ranks, key, text, is_detached } = line;
        let mut went_through_pipe = false;
        if job.is_script() {
            table.write_to_script_stderr(key, &text);
            let stderr = table.get(key).and_then(|entry| entry.stderr.as_ref());
            if let Some(Ok(metadata)) = stderr.map(File::metadata) {
                went_through_pipe = metadata.file_type().is_fifo();
            }
        } else {
            if is_detached
                && matches!(job.hello.streams.stderr, OutputSink::File(_))
                && let Some(entry) = table.get(key)
            {
                // dcqueue and the job's report tell the same if this fails.
                went_through_pipe =
                    write_to_stderr_file(entry, format!("dc: {text}\n").as_bytes()).unwrap_or(false);
            }
            control.send_notice(text);
        }
        if let Some(clock) = self.clocks.get_mut(&ranks) {
            clock.has_own_output = job.is_script() || is_detached;
            clock.awaits_own_output = went_through_pipe;
        }
    }

    pub fn on_stacks_wanted(&mut self, ranks: WatchedRanks) {
        if let Some(clock) = self.clocks.get_mut(&ranks) {
            clock.is_examined = !clock.silent.is_zero();
        }
    }

    /// Decides on stalled ranks, whose running attempts are `keys`, once their stacks are saved in `place`. Returns the
    /// line for the user, and whether the attempt that gets it is to be killed.
    pub fn judge_stall(
        &self,
        ranks: WatchedRanks,
        keys: &[AttemptKey],
        order: &StallOrder,
        place: &str,
        job: &StarterJob,
        table: &AttemptTable,
    ) -> (SilenceLine, bool) {
        let mut line =
            SilenceLine { ranks, key: keys[0], text: place.to_owned(), is_detached: order.is_detached };
        let is_still_silent = matches!(self.clocks.get(&ranks), Some(clock) if clock.is_examined);
        if table.is_stopped(keys[0]) || !is_still_silent {
            line.text = format!("nothing is killed, since the silence has ended; {place}");
            return (line, false);
        }
        if let Some(named) = table.find_attempt(order.subtask, ranks.attempt)
            && keys.contains(&named)
        {
            line.key = named;
        }
        if !order.finding.is_empty() {
            line.text = format!("{}; {place}", order.finding);
        }
        if job.is_script() {
            line.text +=
                if order.requeues { "; the script runs again" } else { "; the script does not run again" };
        }
        (line, true)
    }
}

/// Returns whether the line went into the rank's pipe, from which a thread writes a file of several streams.
fn write_to_stderr_file(entry: &AttemptEntry, line: &[u8]) -> io::Result<bool> {
    let Some(process) = entry.process else { return Ok(false) };
    let stderr = PathBuf::from(format!("/proc/{}/fd/2", process.pid));
    if pipe_identity(&stderr).is_some() {
        File::options().write(true).custom_flags(O_NONBLOCK).open(stderr)?.write_all(line)?;
        return Ok(true);
    }
    if let Some(file) = entry.direct_files.last() {
        File::from(file.duplicate_fd()?).write_all(line)?;
    }
    Ok(false)
}

/// Asks the helper of an exec session for the stacks, as `dcctl stacks` does. [`SilenceEvent::StacksTaken`] follows.
pub(crate) fn start_taking_stacks(
    helper: UnixStream,
    ranks: WatchedRanks,
    job: &StarterJob,
) -> io::Result<()> {
    let uuid = job.uuid;
    let are_world_ranks = ranks.subtask.is_none() && job.hello.options.mpi != NodeMpiHint::StepWithoutPmi;
    let events = job.helper_events.clone();
    std::thread::Builder::new().name("stacks".to_owned()).spawn(move || {
        let stacks = stacks::fetch(helper, uuid, are_world_ranks);
        events.push(HelperEvent::Silence(SilenceEvent::StacksTaken(ranks, stacks)));
    })?;
    Ok(())
}

/// The job's directory, unless that is in a script's TMPDIR, which is removed with the script.
fn directory_for_stacks(job: &StarterJob) -> PathBuf {
    let path = |bytes: &[u8]| PathBuf::from(OsStr::from_bytes(bytes));
    let cwd = path(&job.hello.cwd);
    if let Some(tmpdir) = env_value(&job.hello.env, TMPDIR_VARIABLES[0])
        && let Ok(tmpdir) = path(tmpdir).canonicalize()
        && cwd.starts_with(tmpdir)
        && let Some(submitted_in) = env_value(&job.hello.env, "SLURM_SUBMIT_DIR")
    {
        return path(submitted_in);
    }
    cwd
}

/// Starts the thread that saves the stacks of stalled ranks. [`SilenceEvent::StacksSaved`] follows.
pub(crate) fn start_saving_stacks(
    ranks: WatchedRanks,
    order: Box<StallOrder>,
    job: &StarterJob,
) -> io::Result<()> {
    let directory = directory_for_stacks(job);
    let job_name = match &job.hello.placement {
        Some(placement) => placement.job.to_string(),
        None => format!("{:08x}", job.uuid.short_id()),
    };
    let events = job.helper_events.clone();
    std::thread::Builder::new().name("stacks".to_owned()).spawn(move || {
        let place = stacks::save(&directory, &job_name, &order.stacks);
        events.push(HelperEvent::Silence(SilenceEvent::StacksSaved(ranks, order, place)));
    })?;
    Ok(())
}
