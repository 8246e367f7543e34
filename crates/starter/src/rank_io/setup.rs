//! Sets up a rank's stdin, stdout and stderr before its launch: pipes, files or /dev/null.

use super::copy::OutputCopy;
use super::drains::{DrainTarget, OutputDrains, result_error, unwritten_result};
use super::pipes::OutputPipes;
use super::stdin_feeds::StdinFeeds;
use crate::job::StarterJob;
use crate::stdio::files::{DirectOutputFile, OpenedOutput, OutputStoreError, StreamFileError};
use crate::table::{AttemptKey, StreamKey};
use dc_model::wire::{AttemptLaunch, OutputSink};
use dc_spool::result::{Dtype, Layout, ResultStore};
use nix::errno::Errno;
use nix::fcntl::{FcntlArg, OFlag, fcntl, open};
use nix::sys::stat::Mode;
use nix::unistd::pipe2;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::sync::Arc;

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
pub(super) enum StdioSetupError {
    Pipes(Errno),
    File(StreamFileError),
    Result(OutputStoreError),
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

/// The rank whose streams are set up.
#[derive(Clone, Copy, Debug)]
pub struct StdioRequest<'a> {
    pub key: AttemptKey,
    pub launch: &'a AttemptLaunch,
    /// Whether this is the first run of a script.
    pub is_first_run: bool,
    /// Whether the program may go on from a checkpoint or from its restart files.
    pub is_from_save: bool,
    /// Whether standard output for dcrun goes through a terminal.
    pub wants_terminal: bool,
}

/// Opens the streams of a rank. Those in `streams` have to be discarded if that fails.
pub(super) fn open_streams(
    request: StdioRequest<'_>,
    streams: &mut [Option<StreamKey>; 2],
    job: &mut StarterJob,
    pipes: &mut OutputPipes,
    drains: &mut OutputDrains,
    feeds: &mut StdinFeeds,
) -> Result<RankStdio, StdioSetupError> {
    let StdioRequest { key, launch, is_first_run, wants_terminal, .. } = request;
    let stdin = if job.files.plan().stdin.is_relayed_to(launch.subtask) {
        Some(feeds.start(key, job.helper_events.clone())?)
    } else {
        job.files.open_input(launch)?
    };
    let mut copy = if job.hello.options.output_is_result {
        Some(OutputCopy::new(result_store(job)?, launch.subtask, launch.attempt))
    } else {
        None
    };
    // Standard error is no part of a result.
    let has_merged_outputs = copy.is_none() && job.files.has_merged_outputs(launch)?;
    let mut direct_files = Vec::new();
    let mut open_output = |is_stderr: bool| -> Result<OwnedFd, StdioSetupError> {
        let plan = job.files.plan();
        let unbuffered = plan.unbuffered;
        let sink = if is_stderr { &plan.stderr } else { &plan.stdout };
        let copy = copy.take_if(|_| !is_stderr);
        let target = match sink {
            OutputSink::Dcrun => {
                let (peer_end, stream) = if copy.is_some() {
                    pipes.open_for_drain(launch)?
                } else if wants_terminal && !is_stderr {
                    pipes.open_terminal(launch)?
                } else {
                    pipes.open(launch, is_stderr)?
                };
                streams[usize::from(is_stderr)] = Some(stream);
                DrainTarget::Descriptor(peer_end)
            }
            OutputSink::Null => {
                DrainTarget::Descriptor(open("/dev/null", OFlag::O_WRONLY | OFlag::O_CLOEXEC, Mode::empty())?)
            }
            OutputSink::File(_) => match job.files.open(is_stderr, launch, is_first_run)? {
                OpenedOutput::Direct(file) => {
                    let peer_end = file.duplicate_fd()?;
                    direct_files.push(file);
                    DrainTarget::Descriptor(peer_end)
                }
                OpenedOutput::Shared(file, mark) => DrainTarget::File(file, mark),
            },
            OutputSink::Result => result_drain_target(job, launch)?,
        };
        let target = match target {
            DrainTarget::Descriptor(descriptor) if copy.is_none() => return Ok(descriptor),
            target => target,
        };
        let (pipe, peer_end) = pipe2(OFlag::O_CLOEXEC)?;
        if matches!(target, DrainTarget::File(..)) {
            fcntl(&peer_end, FcntlArg::F_SETFL(dc_sys::files::JOB_LOG_MARK))?;
        }
        drains.start((request, is_stderr), pipe, (target, copy), unbuffered, job.helper_events.clone())?;
        Ok(peer_end)
    };
    let stdout = open_output(false)?;
    let stderr = if has_merged_outputs { None } else { Some(open_output(true)?) };
    Ok(RankStdio { stdin, stdout, stderr, streams: *streams, direct_files })
}

fn result_store(job: &StarterJob) -> Result<ResultStore, StdioSetupError> {
    let no_place = || {
        StdioSetupError::Result(result_error("the job's directory for results is not available", Errno::EIO))
    };
    job.results.clone().ok_or_else(no_place)
}

fn result_drain_target(job: &StarterJob, launch: &AttemptLaunch) -> Result<DrainTarget, StdioSetupError> {
    let results = result_store(job)?;
    let writer = results.writer(launch.subtask, launch.attempt, Dtype::U1, Layout::Bytes, 1);
    let writer = writer.map_err(|error| StdioSetupError::Result(unwritten_result(launch.subtask, &error)))?;
    Ok(DrainTarget::Result(writer, results))
}
