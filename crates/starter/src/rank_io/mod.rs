//! The standard streams of all ranks on this node, from their launch until their last output is delivered.

mod copy;
mod drains;
mod lines;
pub(super) mod output_socket;
mod pipes;
pub(super) mod setup;
mod stdin_feeds;

use crate::control::socket::ControlSocket;
use crate::job::StarterJob;
use crate::stdio::files::{OutputStoreError, StreamFileError};
use crate::table::signals::kill_process_group;
use crate::table::state_machine::AttemptState;
use crate::table::{AttemptEntry, AttemptKey, AttemptTable, StreamKey};
use crate::timers::{StarterTimer, StarterTimers};
use dc_host::launch::ProcessLaunchError;
use dc_model::LaunchStage;
use dc_model::wire::{AttemptLaunch, FromStarter, INPUT_BYTES_MAX, InputContinuation};
use drains::OutputDrains;
use nix::errno::Errno;
use output_socket::OutputSocket;
use pipes::{DRAIN_TIMEOUT, OutputPipes};
use setup::{RankStdio, StdioRequest, StdioSetupError, open_streams};
use std::os::fd::{AsFd, BorrowedFd};
use std::time::Instant;
use stdin_feeds::StdinFeeds;

#[derive(Debug)]
pub struct RankIo {
    /// The connection that carries the output of `pipes` to dcrun or dcd.
    socket: OutputSocket,
    pipes: OutputPipes,
    drains: OutputDrains,
    feeds: StdinFeeds,
    has_drained_output: bool,
}

impl RankIo {
    pub fn new(socket: OutputSocket) -> nix::Result<Self> {
        Ok(Self {
            socket,
            pipes: OutputPipes::new()?,
            drains: OutputDrains::default(),
            feeds: StdinFeeds::default(),
            has_drained_output: false,
        })
    }

    pub fn configure(&mut self, job: &StarterJob) {
        self.drains.set_early_releases_max(job.syncing_results_max);
        if job.hello.streams.unbuffered {
            self.pipes.set_unbuffered();
        }
    }

    pub fn socket(&self) -> &OutputSocket {
        &self.socket
    }

    pub fn socket_mut(&mut self) -> &mut OutputSocket {
        &mut self.socket
    }

    pub fn pipes(&self) -> &OutputPipes {
        &self.pipes
    }

    pub fn drains(&self) -> &OutputDrains {
        &self.drains
    }

    /// A descriptor that is readable when [`Self::read_pipes`] has something to read.
    pub fn wakeup(&self) -> BorrowedFd<'_> {
        self.pipes.epoll().0.as_fd()
    }

    pub fn read_pipes(&mut self) {
        self.pipes.on_readable(&mut self.socket);
    }

    /// Whether all output streams are read to their end.
    pub fn is_idle(&self) -> bool {
        self.pipes.is_empty() && self.drains.is_empty()
    }

    /// Whether any rank's output has passed this starter; `None` if none has, but a stream is still open.
    pub fn has_output(&self) -> Option<bool> {
        let has_output = self.pipes.has_output() || self.has_drained_output;
        if has_output || self.is_idle() { Some(has_output) } else { None }
    }

    /// Sets up the streams of an attempt. If one fails, the others are closed again.
    pub fn set_up(
        &mut self,
        request: StdioRequest<'_>,
        job: &mut StarterJob,
        control: &mut ControlSocket,
    ) -> Result<RankStdio, ProcessLaunchError> {
        let mut streams = [None; 2];
        let error = match open_streams(
            request,
            &mut streams,
            job,
            &mut self.pipes,
            &mut self.drains,
            &mut self.feeds,
        ) {
            Ok(stdio) => return Ok(stdio),
            Err(error) => error,
        };
        self.discard(request.key, streams);
        Err(match error {
            StdioSetupError::Pipes(errno) => {
                ProcessLaunchError { stage: LaunchStage::Pipes, errno: errno as i32 }
            }
            StdioSetupError::File(StreamFileError { text, errno }) => {
                control.send_notice(text);
                ProcessLaunchError { stage: LaunchStage::Files, errno: errno as i32 }
            }
            StdioSetupError::Result(OutputStoreError { stage, errno, text }) => {
                control.send_notice(text);
                ProcessLaunchError { stage, errno }
            }
        })
    }

    /// Discards the streams of a rank that never ran. Drain threads end by themselves.
    pub fn discard(&mut self, key: AttemptKey, streams: [Option<StreamKey>; 2]) {
        self.pipes.discard(streams);
        let _ = self.feeds.end(key);
        self.drains.on_rank_ended(key, false);
    }

    pub fn on_prelaunched(&mut self, streams: [Option<StreamKey>; 2]) {
        self.pipes.mark_prelaunched(streams);
    }

    pub fn on_prelaunched_exec(&mut self, streams: [Option<StreamKey>; 2]) {
        self.pipes.mark_executed(streams, &mut self.socket);
    }

    /// Discards the streams of a prelaunched process that never became a rank.
    pub fn discard_prelaunched(&mut self, streams: [Option<StreamKey>; 2]) {
        self.pipes.discard(streams);
    }

    /// Asks dcrun for standard input from the offset `at`, once the rank has started or read all that it was given.
    pub fn request_input(
        &self,
        key: AttemptKey,
        at: u64,
        table: &mut AttemptTable,
        control: &mut ControlSocket,
    ) {
        if self.feeds.has_feed(key)
            && let Some(entry) = table.get_mut(key)
        {
            entry.wants_input_at = Some(at);
            let AttemptLaunch { subtask, attempt, .. } = *entry.launch;
            control.send(&FromStarter::WantInput { subtask, attempt, at, room: INPUT_BYTES_MAX });
        }
    }

    /// Passes a piece of standard input on to an attempt.
    pub fn on_input(
        &mut self,
        key: AttemptKey,
        at: u64,
        bytes: Vec<u8>,
        then: InputContinuation,
        table: &mut AttemptTable,
    ) {
        let Some(entry) = table.get_mut(key) else { return };
        // Replies to another request, and duplicates, are ignored.
        if entry.wants_input_at != Some(at) {
            return;
        }
        entry.wants_input_at = None;
        if entry.report.is_some() {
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
                entry.forced_failure.get_or_insert((LaunchStage::Input, Errno::ENODATA as i32));
                kill_process_group(table, key);
            }
        }
    }

    /// Ends the streams of a rank whose processes have ended. With `returns_input` dcrun is told how much input the rank
    /// has read, since the rest goes to another rank.
    pub fn on_rank_ended(
        &mut self,
        key: AttemptKey,
        entry: &AttemptEntry,
        returns_input: bool,
        control: &mut ControlSocket,
        timers: &mut StarterTimers,
    ) {
        let Some(process) = entry.process else { return };
        let now = Instant::now();
        for stream in process.streams.into_iter().flatten() {
            self.pipes.on_rank_ended(stream, now, &mut self.socket, timers);
        }
        if let Some(at) = self.feeds.end(key)
            && returns_input
        {
            let AttemptLaunch { subtask, attempt, .. } = *entry.launch;
            control.send(&FromStarter::WantInput { subtask, attempt, at, room: 0 });
        }
        if !self.drains.is_draining(key) {
            return;
        }
        let counts = entry.forced_failure.is_none() && entry.has_succeeded() && !entry.was_stopped();
        self.drains.on_rank_ended(key, counts);
        if counts && self.drains.try_release_early(key) {
            report_cores_released(entry, control);
        }
        timers.set(now + DRAIN_TIMEOUT, StarterTimer::ThreadDrainTimeout(key));
    }

    /// Handles the end of a drain thread; after an error the attempt is killed and fails. Returns whether that was the
    /// attempt's last such thread.
    pub fn on_drained(
        &mut self,
        key: AttemptKey,
        failed: Option<OutputStoreError>,
        table: &mut AttemptTable,
        control: &mut ControlSocket,
    ) -> bool {
        self.has_drained_output |= self.drains.chunks_written(key) > 0;
        let is_last = self.drains.on_drained(key);
        if let Some(next) = self.drains.next_early_release()
            && let Some(entry) = table.get(next)
        {
            report_cores_released(entry, control);
        }
        let Some(failed) = failed else { return is_last };
        control.send_notice(failed.text);
        if let Some(entry) = table.get_mut(key) {
            entry.forced_failure.get_or_insert((failed.stage, failed.errno));
            if entry.report.is_none() {
                kill_process_group(table, key);
            }
        }
        is_last
    }

    pub fn on_pipe_timeout(&mut self, stream: StreamKey) {
        self.pipes.on_drain_timeout(stream, &mut self.socket);
    }

    /// Handles output that is still unwritten some time after the rank's end. A hanging disk is waited for, unless the
    /// attempt is being stopped. Returns whether the output is given up.
    pub fn on_drain_timeout(
        &mut self,
        key: AttemptKey,
        now: Instant,
        table: &mut AttemptTable,
        control: &mut ControlSocket,
        timers: &mut StarterTimers,
    ) -> bool {
        let is_new = self.drains.on_timeout(key);
        let Some(entry) = table.get_mut(key) else { return false };
        let is_stopped = entry.stop_signal != 0 || entry.was_stopped();
        if !is_stopped || !self.drains.is_draining(key) {
            return false;
        }
        if is_new {
            timers.set(now + DRAIN_TIMEOUT, StarterTimer::ThreadDrainTimeout(key));
            return false;
        }
        self.drains.abandon(key);
        let subtask = entry.launch.subtask;
        control.send_notice(format!(
            "the last output of subtask {subtask} is lost: its file takes no more data"
        ));
        entry.forced_failure.get_or_insert((LaunchStage::Output, Errno::ETIMEDOUT as i32));
        true
    }

    /// Limits how long an ended attempt's output may still take to reach the disk, when dcrun stops that attempt.
    pub fn on_attempt_stopped(&self, key: AttemptKey, table: &AttemptTable, timers: &mut StarterTimers) {
        if table.state(key) == AttemptState::Looking && self.drains.is_draining(key) {
            timers.set(Instant::now() + DRAIN_TIMEOUT, StarterTimer::ThreadDrainTimeout(key));
        }
    }

    /// Discards all pending results after all ranks were killed.
    pub fn on_all_killed(&mut self) {
        self.drains.on_all_ended();
    }
}

/// Reports to dcrun that another subtask may use an attempt's cores while its result is still being synced.
fn report_cores_released(entry: &AttemptEntry, control: &mut ControlSocket) {
    let AttemptLaunch { subtask, attempt, .. } = *entry.launch;
    control.send(&FromStarter::Vacated { subtask, attempt, is_persistent: false });
}
