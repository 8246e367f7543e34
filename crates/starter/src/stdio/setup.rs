//! Sets up a rank's stdin, stdout and stderr before its launch: pipes, files or /dev/null.

use super::drains::{DrainTarget, OutputStoreError};
use super::files::{DirectOutputFile, OpenedOutput, StreamFileError};
use super::pipes::{DRAIN_TIMEOUT, StreamKey};
use crate::Starter;
use crate::attempt::state_machine::AttemptState;
use crate::attempt::table::{AttemptEntry, AttemptKey};
use crate::gang::LocalGang;
use crate::job::StarterJob;
use crate::timers::StarterTimer;
use dc_host::launch::ProcessLaunchError;
use dc_model::LaunchStage;
use dc_model::wire::{AttemptLaunch, FromStarter, INPUT_BYTES_MAX, InputContinuation, OutputSink};
use dc_spool::result::{Dtype, Layout};
use nix::errno::Errno;
use nix::fcntl::{OFlag, open};
use nix::sys::stat::Mode;
use nix::unistd::pipe2;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::sync::Arc;
use std::time::Instant;

#[derive(Debug)]
pub struct RankStdio {
    /// The rank's standard input; `None`: the starter's, which is /dev/null.
    stdin: Option<OwnedFd>,
    stdout: OwnedFd,
    /// The rank's standard error; `None` if it shares standard output.
    stderr: Option<OwnedFd>,
    pub streams: [Option<StreamKey>; 2],
    /// The files that the rank writes directly.
    pub direct_files: Vec<Arc<DirectOutputFile>>,
}

impl RankStdio {
    #[must_use]
    pub fn stdin(&self) -> Option<BorrowedFd<'_>> {
        self.stdin.as_ref().map(AsFd::as_fd)
    }

    #[must_use]
    pub fn stdout(&self) -> BorrowedFd<'_> {
        self.stdout.as_fd()
    }

    #[must_use]
    pub fn stderr(&self) -> BorrowedFd<'_> {
        self.stderr.as_ref().unwrap_or(&self.stdout).as_fd()
    }
}

/// Why a rank's streams could not be set up.
enum StdioSetupError {
    Pipes(Errno),
    File(StreamFileError),
    Result(String),
}

impl From<Errno> for StdioSetupError {
    fn from(errno: Errno) -> Self {
        Self::Pipes(errno)
    }
}

impl From<StreamFileError> for StdioSetupError {
    fn from(error: StreamFileError) -> Self {
        Self::File(error)
    }
}

impl Starter {
    /// Sets up the streams of an attempt. If one fails, the others are closed again.
    pub(crate) fn set_up_stdio(&mut self, key: AttemptKey) -> Result<RankStdio, ProcessLaunchError> {
        let mut streams = [None; 2];
        match self.try_set_up_stdio(key, &mut streams) {
            Ok(ends) => Ok(ends),
            Err(error) => {
                self.discard_stdio(key, streams);
                let (stage, errno) = match error {
                    StdioSetupError::Pipes(errno) => (LaunchStage::Pipes, errno),
                    StdioSetupError::File(StreamFileError { text, errno }) => {
                        self.control.send_notice(text);
                        (LaunchStage::Files, errno)
                    }
                    StdioSetupError::Result(text) => {
                        self.control.send_notice(text);
                        (LaunchStage::Result, Errno::EIO)
                    }
                };
                Err(ProcessLaunchError { stage, errno: errno as i32 })
            }
        }
    }

    /// Discards the streams of a rank that never ran. Drain threads end by themselves.
    pub(crate) fn discard_stdio(&mut self, key: AttemptKey, streams: [Option<StreamKey>; 2]) {
        self.streams.discard(streams);
        let _ = self.feeds.end(key);
        self.drains.on_rank_ended(key, false);
    }

    fn try_set_up_stdio(
        &mut self,
        key: AttemptKey,
        streams: &mut [Option<StreamKey>; 2],
    ) -> Result<RankStdio, StdioSetupError> {
        let is_first_run = self.is_first_run(key);
        let wants_terminal = self.gang.as_ref().is_some_and(LocalGang::needs_terminals);
        let (Some(entry), Some(job)) = (self.table.get(key), &mut self.job) else {
            return Err(Errno::EINVAL.into());
        };
        let launch = &*entry.launch;
        let mut direct_files = Vec::new();
        let relays = job.files.plan().stdin.is_relayed_to(launch.subtask);
        let stdin = match relays {
            true => Some(self.feeds.start(key, self.lookups.helper_events.clone())?),
            false => job.files.open_input(launch)?,
        };
        let is_one = job.files.has_merged_outputs(launch)?;
        let mut ends = [None, None];
        for (i, end) in ends.iter_mut().enumerate() {
            let stderr = i == 1;
            if stderr && is_one {
                continue;
            }
            let plan = job.files.plan();
            let unbuffered = plan.unbuffered;
            let sink = if stderr { &plan.stderr } else { &plan.stdout };
            *end = Some(match sink {
                OutputSink::Dcrun => {
                    let (peer_end, stream) = match wants_terminal && !stderr {
                        true => self.streams.open_terminal(launch)?,
                        false => self.streams.open(launch, stderr)?,
                    };
                    streams[i] = Some(stream);
                    peer_end
                }
                OutputSink::Null => open("/dev/null", OFlag::O_WRONLY | OFlag::O_CLOEXEC, Mode::empty())?,
                OutputSink::File(_) => match job.files.open(stderr, launch, is_first_run)? {
                    OpenedOutput::Direct(file) => {
                        let peer_end = file.duplicate_fd()?;
                        direct_files.push(file);
                        peer_end
                    }
                    OpenedOutput::Shared(file, mark) => {
                        let (pipe, peer_end) = pipe2(OFlag::O_CLOEXEC)?;
                        let helper_events = self.lookups.helper_events.clone();
                        let into = DrainTarget::File(file, mark);
                        self.drains.start(key, (launch, stderr), pipe, into, unbuffered, helper_events)?;
                        peer_end
                    }
                },
                OutputSink::Result => {
                    let into = result_drain_target(job, launch)?;
                    let (pipe, peer_end) = pipe2(OFlag::O_CLOEXEC)?;
                    let helper_events = self.lookups.helper_events.clone();
                    self.drains.start(key, (launch, stderr), pipe, into, unbuffered, helper_events)?;
                    peer_end
                }
            });
        }
        let [Some(stdout), stderr] = ends else { return Err(Errno::EINVAL.into()) };
        Ok(RankStdio { stdin, stdout, stderr, streams: *streams, direct_files })
    }

    /// Asks dcrun for the first input of a rank that has started.
    pub(crate) fn request_first_input(&mut self, key: AttemptKey) {
        if self.feeds.has_feed(key) {
            self.request_more_input(key, 0);
        }
    }

    /// Asks dcrun for more standard input, once the rank has read all that it was given.
    pub(crate) fn request_more_input(&mut self, key: AttemptKey, at: u64) {
        let is_fed = self.feeds.has_feed(key);
        let Some(entry) = self.table.get_mut(key).filter(|_| is_fed) else { return };
        entry.wants_input_at = Some(at);
        let (subtask, attempt) = (entry.launch.subtask, entry.launch.attempt);
        self.control.send(&FromStarter::WantInput { subtask, attempt, at, room: INPUT_BYTES_MAX });
    }

    /// Reports to dcrun how much input an ended rank has read, since the rest goes to another rank.
    pub(crate) fn end_input(&mut self, key: AttemptKey) {
        let Some(at) = self.feeds.end(key).filter(|_| !self.is_serving()) else { return };
        let Some(entry) = self.table.get(key) else { return };
        let (subtask, attempt) = (entry.launch.subtask, entry.launch.attempt);
        self.control.send(&FromStarter::WantInput { subtask, attempt, at, room: 0 });
    }

    /// Passes a piece of standard input on to an attempt.
    pub(crate) fn on_input(&mut self, key: AttemptKey, at: u64, bytes: Vec<u8>, then: InputContinuation) {
        // Replies to another request, and duplicates, are ignored.
        let is_wanted =
            |entry: &mut AttemptEntry| entry.wants_input_at.take_if(|requested| *requested == at).is_some();
        if !self.table.get_mut(key).is_some_and(is_wanted) {
            return;
        }
        if self.table.get(key).is_none_or(|entry| entry.report.is_some()) {
            // The rank ended while the input was on its way.
            return;
        }
        self.feeds.push_input(key, bytes);
        match then {
            InputContinuation::More => {}
            InputContinuation::End => {
                let _ = self.feeds.end(key);
            }
            InputContinuation::Lost => {
                let (stage, errno) = (LaunchStage::Input, Errno::ENODATA as i32);
                if let Some(entry) = self.table.get_mut(key) {
                    entry.forced_failure.get_or_insert((stage, errno));
                }
                self.kill_process_group(key);
            }
        }
    }

    /// Handles output that is still unwritten some time after the rank's end. A hanging disk is waited for, unless the
    /// attempt is being stopped.
    pub(crate) fn on_drain_timeout(&mut self, key: AttemptKey, now: Instant) {
        let is_new = self.drains.on_timeout(key);
        let Some(entry) = self.table.get(key) else { return };
        let is_stopped = entry.stop_signal != 0 || entry.report.is_some_and(|report| report.stopped);
        if !is_stopped || !self.drains.is_draining(key) {
            return;
        }
        if is_new {
            self.timers.set(now + DRAIN_TIMEOUT, StarterTimer::ThreadDrainTimeout(key));
            return;
        }
        let subtask = entry.launch.subtask;
        if self.drains.abandon(key) {
            self.control.send_notice(format!(
                "the last output of subtask {subtask} is lost: its file takes no more data"
            ));
            if let Some(entry) = self.table.get_mut(key) {
                entry.forced_failure.get_or_insert((LaunchStage::Output, Errno::ETIMEDOUT as i32));
            }
            if let Some(event) = self.collect_outcome(key) {
                self.on_attempt_event(key, event);
            }
        }
    }

    /// Limits how long an ended attempt's output may still take to reach the disk, when dcrun stops that attempt.
    pub(crate) fn on_stop_while_draining(&mut self, key: AttemptKey) {
        let waits = self.table.get(key).is_some_and(|entry| entry.state == AttemptState::Looking);
        if waits && self.drains.is_draining(key) {
            self.timers.set(Instant::now() + DRAIN_TIMEOUT, StarterTimer::ThreadDrainTimeout(key));
        }
    }

    /// Kills and fails an attempt after an error on one of its streams.
    pub(crate) fn on_stream_failed(&mut self, key: AttemptKey, failed: OutputStoreError) {
        self.control.send_notice(failed.text);
        let Some(entry) = self.table.get_mut(key) else { return };
        entry.forced_failure.get_or_insert((failed.stage, failed.errno));
        if entry.report.is_none() {
            self.kill_process_group(key);
        }
    }
}

fn result_drain_target(job: &StarterJob, launch: &AttemptLaunch) -> Result<DrainTarget, StdioSetupError> {
    let no_place = || StdioSetupError::Result("the job's directory for results is not available".to_owned());
    let results = job.results.clone().ok_or_else(no_place)?;
    let writer = results.writer(launch.subtask, launch.attempt, Dtype::U1, Layout::Bytes, 1);
    let writer = writer.map_err(|error| StdioSetupError::Result(error.to_string()))?;
    Ok(DrainTarget::Result(writer, results))
}
