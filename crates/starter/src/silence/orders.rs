//! Carries out the orders of the judge: lines for the user, stacks, and the end of stalled ranks.

use super::{SilenceEvent, running_attempts, stacks};
use crate::Starter;
use crate::attempt::table::{AttemptEntry, AttemptKey};
use crate::checkpoint::lookups::HelperEvent;
use dc_host::process::syscalls::pipe_identity;
use dc_host::sweep::kill_tree;
use dc_model::LaunchStage;
use dc_model::job::NodeMpiHint;
use dc_model::wire::{FromStarter, NodeStacks, OutputSink, SilenceOrder, StallOrder, WatchedRanks};
use nix::libc::{O_NONBLOCK, SIGKILL};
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

pub(crate) fn on_order(starter: &mut Starter, ranks: WatchedRanks, order: SilenceOrder) {
    let Some(keys) = running_attempts(starter).remove(&ranks) else { return };
    match order {
        SilenceOrder::Say { text, is_detached } => say(starter, ranks, keys[0], text, is_detached),
        SilenceOrder::TakeStacks => {
            if let Some(clock) = starter.silence.clocks.get_mut(&ranks) {
                clock.is_examined = !clock.silent.is_zero();
            }
            if let Err(error) = start_taking_stacks(starter, ranks) {
                let stacks = NodeStacks { stacks: Vec::new(), error: format!("cannot take stacks: {error}") };
                starter.control.send(&FromStarter::Stacks { ranks, stacks });
            }
        }
        SilenceOrder::Stall(order) => start_saving_stacks(starter, ranks, order),
    }
}

fn say(starter: &mut Starter, ranks: WatchedRanks, key: AttemptKey, text: String, is_detached: bool) {
    let is_script = starter.is_script();
    let has_file =
        starter.hello.as_ref().is_some_and(|hello| matches!(hello.streams.stderr, OutputSink::File(_)));
    let mut went_through_pipe = false;
    if is_script {
        starter.write_to_script_stderr(key, &text);
        let stderr = starter.table.get(key).and_then(|entry| entry.stderr.as_ref());
        if let Some(Ok(metadata)) = stderr.map(File::metadata) {
            went_through_pipe = metadata.file_type().is_fifo();
        }
    } else {
        if is_detached
            && has_file
            && let Some(entry) = starter.table.get(key)
        {
            // dcqueue and the job's report tell the same if this fails.
            went_through_pipe =
                write_to_stderr_file(entry, format!("dc: {text}\n").as_bytes()).unwrap_or(false);
        }
        starter.control.send_notice(text);
    }
    if let Some(clock) = starter.silence.clocks.get_mut(&ranks) {
        clock.has_own_output = is_script || is_detached;
        clock.awaits_own_output = went_through_pipe;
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

/// Asks a helper for the stacks, as `dcctl stacks` does.
fn start_taking_stacks(starter: &mut Starter, ranks: WatchedRanks) -> io::Result<()> {
    let Some(hello) = &starter.hello else { return Ok(()) };
    let job = hello.job;
    let are_world_ranks = ranks.subtask.is_none() && hello.options.mpi != NodeMpiHint::StepWithoutPmi;
    let (own_end, helpers_end) = UnixStream::pair()?;
    starter.launch_exec_session_helper(&helpers_end, ranks.subtask)?;
    let events = starter.lookups.helper_events.clone();
    std::thread::Builder::new().name("stacks".to_owned()).spawn(move || {
        let stacks = stacks::fetch(own_end, job, are_world_ranks);
        events.push(HelperEvent::Silence(SilenceEvent::StacksTaken(ranks, stacks)));
    })?;
    Ok(())
}

fn start_saving_stacks(starter: &mut Starter, ranks: WatchedRanks, order: Box<StallOrder>) {
    let Some(hello) = &starter.hello else { return };
    let directory = PathBuf::from(OsStr::from_bytes(&hello.cwd));
    let job = match &hello.placement {
        Some(placement) => placement.job.to_string(),
        None => format!("{:08x}", hello.job.short_id()),
    };
    let events = starter.lookups.helper_events.clone();
    let saved_order = order.clone();
    let saver = std::thread::Builder::new().name("stacks".to_owned()).spawn(move || {
        let place = stacks::save(&directory, &job, &saved_order.stacks);
        events.push(HelperEvent::Silence(SilenceEvent::StacksSaved(ranks, saved_order, place)));
    });
    if let Err(error) = saver {
        kill_stalled(starter, ranks, &order, &format!("the stacks are not saved: {error}"));
    }
}

/// Kills without a grace period: a program that hangs cannot save, and half a save is worse than none. The scheduler
/// or dcrun then stops the other ranks of a gang, or the steps of a script.
pub(super) fn kill_stalled(starter: &mut Starter, ranks: WatchedRanks, order: &StallOrder, place: &str) {
    starter.reap_exited_children();
    let Some(keys) = running_attempts(starter).remove(&ranks) else { return };
    let is_still_silent = starter.silence.clocks.get(&ranks).is_some_and(|clock| clock.is_examined);
    if starter.is_frozen || !is_still_silent {
        let text = format!("nothing is killed, since the silence has ended; {place}");
        return say(starter, ranks, keys[0], text, order.is_detached);
    }
    let named = starter.table.find_attempt(order.subtask, ranks.attempt);
    let key = named.filter(|key| keys.contains(key)).unwrap_or(keys[0]);
    let mut text = place.to_owned();
    if !order.finding.is_empty() {
        text = format!("{}; {text}", order.finding);
    }
    if starter.is_script() {
        text += if order.requeues { "; the script runs again" } else { "; the script does not run again" };
    }
    say(starter, ranks, key, text, order.is_detached);
    let processes = starter.attempt_processes(key);
    if order.requeues {
        starter.stop_with_signal(key, SIGKILL as u8);
    } else if let Some(entry) = starter.table.get_mut(key) {
        entry.forced_failure = Some((LaunchStage::Stall, order.stall_s.cast_signed()));
    }
    for pid in processes {
        kill_tree(pid);
    }
}
