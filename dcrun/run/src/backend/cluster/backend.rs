//! The [`Backend`] for a cluster job: follows the scheduler's records, and fetches output and results from the nodes.
//! `handlers.rs` handles updates, `results.rs` prepares the merge, `job_directory.rs` keeps the job's files.

use super::descriptors;
use super::early_gather::EarlyGather;
use super::gather_job::{GatherJob, GatheredJob};
use super::job_directory::ClusterJobDirectory;
use crate::backend::journal;
use crate::event_loop::{
    Backend, LoopAction, MergeVerdict, OutputDrainState, ResultLocation, RunEnd, RunExitSummary,
};
use crate::ui::reporter::{AttachRole, JobControl, Reporter};
use dc_client::SchedulerTarget;
use dc_client::follow::JobSubscription;
use dc_client::nodes::{LatestAddressConnector, NodeConnector, SharedNodeList};
use dc_client::output::{self, OutputReaderHandle};
use dc_items::input::RankLimitRequest;
use dc_job::job::JobPhase;
use dc_merge::MergePart;
use dc_model::cluster::Change;
use dc_model::cluster::client::{FromClient, JobRef};
use dc_model::job::Array;
use dc_model::job::TimeLimitWarning;
use dc_model::syntax::shell::quoted;
use dc_model::wire::{FromStarter, ToStarter};
use dc_model::{Attempt, StopReason, SubtaskId, exit};
use dc_sys::files::OpenDir;
use dc_sys::mailbox::Mailbox;
use nix::poll::{PollFd, PollFlags};
use nix::sys::signal::Signal;
use std::collections::BTreeMap;
use std::io;
use std::os::fd::AsFd;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::mpsc::Receiver;
use std::time::Duration;

/// How often the scheduler is asked which nodes are alive, after the job's end.
const NODE_POLL_INTERVAL_NS: u64 = 1_000_000_000;
/// How long the end of a merged job waits for the end of its gather, which it would otherwise cancel.
const GATHER_END_TIMEOUT: Duration = Duration::from_secs(1);

/// A message from another thread to the cluster back end.
pub(crate) enum ClusterBackendMessage {
    Streams(output::OutputReaderEvent),
    /// An event from the thread that writes the journal in the job's directory.
    Journal(journal::JournalThreadEvent),
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum ClusterMergeState {
    NotStarted,
    Due,
    Running,
    /// The merge of the results has ended, and this verdict was sent to the scheduler.
    Ended(MergeVerdict),
}

pub(crate) struct ClusterBackendSetup {
    pub follower: JobSubscription,
    pub target: Arc<SchedulerTarget>,
    pub reach: Arc<dyn NodeConnector>,
    pub mailbox: Mailbox<ClusterBackendMessage>,
    pub id: u64,
    /// The local directory into which the subtasks' results are copied.
    pub results_dir: PathBuf,
    /// Where results are copied to: `results_dir`, except in a job that merges.
    pub copies_dir: PathBuf,
    /// Whether the user named `results_dir`.
    pub named_spool: bool,
    /// The job's own directory, if it has one. That directory already holds the results.
    pub home: Option<crate::prepare::OwnedJobDirectory>,
    /// The same, if another dcrun has made it. This one keeps no journal there.
    pub shared_directory: Option<PathBuf>,
    /// How many of a rank's two output streams go to dcrun.
    pub streams: i8,
    /// Whether ranks may ask for standard input.
    pub has_input: bool,
    /// Whether the job goes on from the state of an earlier one.
    pub is_resumed: bool,
    pub role: AttachRole,
}

pub(crate) struct ClusterBackend {
    pub(super) reporter: Reporter,
    pub(super) follower: JobSubscription,
    pub(super) target: Arc<SchedulerTarget>,
    pub(super) id: u64,
    pub(super) results_dir: PathBuf,
    pub(super) named_spool: bool,
    pub(super) home: Option<ClusterJobDirectory>,
    pub(super) shared_directory: Option<PathBuf>,
    mailbox: Mailbox<ClusterBackendMessage>,

    pub(super) last_poll_ns: u64,
    /// The job's pending reason, as last printed.
    pub(super) pending_reason: Option<String>,
    /// Number of consecutive scheduler replies showing that the nodes left after a node loss cannot run the job.
    pub(super) stranded_count: u32,
    pub(super) has_checkpoints: bool,
    /// Starter reports, each with its node number, about attempts whose launch record has not arrived yet.
    pub(super) early_reports: BTreeMap<(SubtaskId, Attempt), Vec<(u32, FromStarter)>>,

    pub(super) reach: Arc<dyn NodeConnector>,
    pub(super) streams: OutputReaderHandle,
    /// Whether every node, including nodes listed later, is asked for ranks' output. That is needed if this process has
    /// missed launch records.
    pub(super) queries_all_nodes: bool,
    /// Whether any output of the ranks is sent to this dcrun.
    pub(super) has_output: bool,
    /// Whether the user was told that dcrun is waiting for the ended job's output, and that Ctrl-C ends the wait.
    pub(super) has_reported_output_wait: bool,
    pub(super) has_missing_output: bool,
    /// The original soft and hard limits on open files, if dcrun has raised them.
    files_max: Option<(u64, u64)>,
    /// The node of each rank that reads stdin.
    pub(super) stdin_nodes: BTreeMap<SubtaskId, u32>,

    pub(super) merging: ClusterMergeState,
    pub(super) early_gather: EarlyGather,
    /// Receives the gather that has brought the results. It ends while they are merged.
    pub(super) spent_gather: Option<Receiver<GatherJob>>,
    pub(super) nodes: SharedNodeList,
    /// Whether lost results are being, or have been, computed again.
    pub(super) has_recomputed: bool,
    /// How dcrun will exit, once that is known.
    pub(super) finish: Option<RunEnd>,
    /// Whether the job has ended.
    is_closed: bool,
}

impl ClusterBackend {
    /// Creates the back end and starts its threads.
    pub(crate) fn new(mut reporter: Reporter, parts: ClusterBackendSetup) -> io::Result<Self> {
        let ClusterBackendSetup {
            follower,
            target,
            reach,
            mailbox,
            id,
            results_dir,
            copies_dir,
            named_spool,
            home,
            shared_directory,
            ..
        } = parts;
        let ClusterBackendSetup { streams: streams_per_attempt, has_input, is_resumed, role, .. } = parts;
        let has_submitted = role == AttachRole::Owner;
        reporter.role = role;
        let files_max = descriptors::raise_open_file_limit();
        let (ours, consoles) = std::os::unix::net::UnixStream::pair()?;
        reporter.attach_output(consoles);
        let (job, is_gang) = (reporter.record.uuid, reporter.job.spec().is_gang());
        let plan = output::OutputReaderConfig {
            job,
            streams_per_attempt,
            has_input,
            is_gang,
            connections_max: descriptors::node_connections_max(),
            has_submitted,
            may_have_run_before: is_resumed || home.is_some(),
        };
        let event = mailbox.clone();
        let nodes = SharedNodeList::default();
        let reach: Arc<dyn NodeConnector> = Arc::new(LatestAddressConnector::new(reach, nodes.clone()));
        let streams_per_attempt = OutputReaderHandle::start(Arc::clone(&reach), plan, ours, move |what| {
            event.push(ClusterBackendMessage::Streams(what))
        })?;
        let will_fetch = !reporter.record.options.merges.is_empty()
            && home.is_none()
            && shared_directory.is_none()
            && !role.is_watcher();
        let gathered = GatheredJob { uuid: job, id, target: Arc::clone(&target), directory: copies_dir };
        let early_gather = EarlyGather::new(gathered, will_fetch);
        let remote = Self {
            reporter,
            follower,
            target,
            id,
            results_dir,
            named_spool,
            home: home.map(|home| ClusterJobDirectory::open(home, mailbox.clone())).transpose()?,
            shared_directory,
            mailbox,
            last_poll_ns: 0,
            pending_reason: None,
            stranded_count: 0,
            has_checkpoints: false,
            reach,
            streams: streams_per_attempt,
            has_output: plan.streams_per_attempt > 0,
            queries_all_nodes: !has_submitted && plan.streams_per_attempt > 0,
            has_reported_output_wait: false,
            has_missing_output: false,
            files_max,
            stdin_nodes: BTreeMap::new(),
            early_reports: BTreeMap::new(),
            merging: ClusterMergeState::NotStarted,
            early_gather,
            spent_gather: None,
            nodes,
            has_recomputed: false,
            finish: None,
            is_closed: false,
        };
        remote.request_node_output(remote.reporter.job.nodes());
        Ok(remote)
    }

    /// How requests to the scheduler identify this job.
    pub(super) fn job_selector(&self) -> JobRef {
        JobRef::Uuid(self.reporter.record.uuid)
    }

    /// Whether the job depends on this dcrun now. A dcrun that only watches stays passive until the merge, so that the
    /// scheduler does not wait for it while it is stopped or blocked.
    fn is_needed_by_job(&self) -> bool {
        match self.reporter.job.durable().phase {
            JobPhase::Ended(_) => false,
            JobPhase::Merging => self.reporter.role != AttachRole::StepWatcher,
            _ => !self.reporter.role.is_watcher() || super::node_merge::is_merge_job(),
        }
    }

    fn handle_pending_messages(&mut self) {
        let mut notices = Vec::new();
        self.mailbox.drain(&mut notices);
        for notice in notices {
            match notice {
                ClusterBackendMessage::Streams(event) => self.on_output_event(event),
                ClusterBackendMessage::Journal(event) => self.on_journal_event(event),
            }
        }
        for update in self.follower.pump() {
            self.on_scheduler_update(update);
        }
    }

    /// Sends stdin to the ranks that are waiting for it.
    fn forward_stdin_to_ranks(&mut self) {
        let (Some(input), streams, stdin_nodes) =
            (&mut self.reporter.input, &self.streams, &self.stdin_nodes)
        else {
            return;
        };
        input.send_to_waiting_ranks(|message| {
            if let ToStarter::Input { subtask, .. } = message
                && let Some(node) = stdin_nodes.get(subtask)
            {
                streams.send_input(*node, message);
            }
            true
        });
    }

    fn send_signal_to_ranks(&mut self, signal: u8, wants_checkpoint: bool) {
        self.follower.signal(signal, false, wants_checkpoint);
    }

    pub(super) fn send_merge_verdict(&mut self, verdict: MergeVerdict) {
        let job = self.reporter.record.uuid;
        self.follower.send(|_| match verdict {
            MergeVerdict::Merged(status) => FromClient::Merged { job, status },
            MergeVerdict::Refused(subtasks) => FromClient::ResultsRefused { job, subtasks },
            MergeVerdict::Lost(subtasks) => FromClient::ResultsLost { job, subtasks },
        });
    }
}

impl Backend for ClusterBackend {
    fn turn(&mut self) -> Option<LoopAction> {
        self.handle_pending_messages();
        self.forward_stdin_to_ranks();
        self.poll_job_status();
        self.early_gather.update(&self.reporter);
        if let Some(status) = self.reporter.detach_status {
            let farewell = if super::node_merge::is_merge_job() {
                format!("merge-{} ends", self.id)
            } else {
                self.reporter.role.detach_message(self.id)
            };
            self.finish
                .get_or_insert(RunEnd::Abandoned(farewell, crate::exit_status::map_exit_status(status)));
        } else if self.is_needed_by_job() {
            self.follower.offer_merge();
        }
        self.follower.flush();
        if let Some(finish) = self.finish.take() {
            return Some(LoopAction::RunEnd(finish));
        }
        if self.merging != ClusterMergeState::Due {
            return None;
        }
        self.merging = ClusterMergeState::Running;
        if self.reporter.job.spec().merges_after_failure()
            && self.reporter.job.durable().phase != JobPhase::Merging
        {
            return Some(LoopAction::MergePartially);
        }
        Some(LoopAction::Merge)
    }

    fn add_poll_fds<'a>(&'a self, fds: &mut Vec<PollFd<'a>>) -> Option<u64> {
        let (connection, timeout) = self.follower.poll_interest();
        fds.extend([connection, PollFd::new(self.mailbox.as_fd(), PollFlags::POLLIN)]);
        let due_ns = self.reporter.now_ns().saturating_add(timeout.as_nanos() as u64);
        match self.early_gather.deadline_ns() {
            Some(gather_ns) => Some(gather_ns.min(due_ns)),
            None => Some(due_ns),
        }
    }

    fn locate_results(&mut self, parts: &[MergePart]) -> ResultLocation {
        match &self.home {
            Some(home) => ResultLocation::InJobDirectory(home.dir().clone()),
            None => match self.shared_directory.as_deref().map(OpenDir::open) {
                Some(Ok(directory)) => ResultLocation::InJobDirectory(directory),
                _ => self.fetch_results(parts),
            },
        }
    }

    fn locate_sample(&mut self, part: &MergePart) -> ResultLocation {
        if self.home.is_some() {
            return self.locate_results(&[]);
        }
        self.fetch_sample(part)
    }

    fn open_file_limits(&self) -> Option<(u64, u64)> {
        self.files_max
    }

    fn limit_ranks(&mut self, RankLimitRequest { ranks_max, released }: RankLimitRequest) {
        if !self.is_closed {
            let (jobs, tasks) = (vec![self.id], Array::from_indices(released).ok());
            let change = Box::new(Change { ranks_max: Some(ranks_max), tasks, ..Change::default() });
            self.follower.send(|request| FromClient::Change { request, jobs, change });
        }
    }

    fn node_connector(&self) -> Option<Arc<dyn NodeConnector>> {
        Some(Arc::clone(&self.reach))
    }

    fn on_merged(&mut self, verdict: MergeVerdict) {
        if let Some(mut gather) = self.spent_gather.take().and_then(|spent| spent.try_recv().ok()) {
            gather.wait_for_end(GATHER_END_TIMEOUT);
        }
        let is_lost = matches!(verdict, MergeVerdict::Lost(_));
        self.has_recomputed |= is_lost;
        // The core of a job that only merges may be the one that the lost results need.
        if is_lost && super::node_merge::is_merge_job() {
            self.reporter.detach_status = Some(exit::OK);
        }
        self.merging =
            if is_lost { ClusterMergeState::NotStarted } else { ClusterMergeState::Ended(verdict.clone()) };
        self.send_merge_verdict(verdict);
    }

    fn resume_command(&self) -> String {
        match &self.home {
            Some(home) if self.reporter.run_options.continues => {
                format!("dcrun --continue {}", quoted(home.dir().path()))
            }
            Some(home) => format!("dcrun --resume {}", quoted(home.dir().path())),
            None => match &self.shared_directory {
                Some(directory) => format!("dcrun --continue {}", quoted(directory)),
                None => format!("dcrun --resume {}", self.id),
            },
        }
    }

    fn list_subtasks_command(&self) -> String {
        format!("dcqueue -s {}", self.id)
    }

    fn close(&mut self, _: u8) {
        drop(self.early_gather.take());
        self.streams.on_job_ended();
        self.follower.limit_reconnect_time();
        (self.is_closed, self.last_poll_ns) = (true, self.reporter.now_ns());
    }

    /// After the job's end, waits for the rest of the ranks' output from the nodes, as long as the scheduler reports
    /// those nodes alive.
    fn drain_remaining_output(&mut self) -> OutputDrainState {
        let now_ns = self.reporter.now_ns();
        if now_ns >= self.last_poll_ns + NODE_POLL_INTERVAL_NS && self.follower.is_connected() {
            self.last_poll_ns = now_ns;
            self.follower.send(|request| FromClient::ListNodes { request });
        }
        self.handle_pending_messages();
        self.follower.flush();
        if matches!(self.finish.take(), Some(RunEnd::Abandoned(..))) && !self.follower.is_connected() {
            self.streams.on_scheduler_gone();
        }
        let is_merging = self.merging == ClusterMergeState::Running && self.reporter.detach_status.is_none();
        if self.reporter.is_output_written() && !is_merging {
            OutputDrainState::Done
        } else {
            OutputDrainState::Busy
        }
    }

    fn has_announced_output_wait(&self) -> bool {
        self.has_reported_output_wait
    }

    fn finish(&mut self, status: Option<u8>) -> RunExitSummary {
        drop(self.early_gather.take());
        self.follower.close();
        self.keep_or_remove_files(status.map(|status| {
            if self.has_missing_output && status == exit::OK { exit::DC_ERROR } else { status }
        }))
    }

    fn into_reporter(self) -> Reporter {
        self.reporter
    }
}

impl JobControl for ClusterBackend {
    fn reporter(&mut self) -> &mut Reporter {
        &mut self.reporter
    }

    /// Asks the scheduler to stop the job.
    fn stop(&mut self, reason: StopReason) {
        if self.is_closed {
            return;
        }
        let (reason, signal) = match reason {
            StopReason::TimeLimit => (1, 0),
            StopReason::Interrupted => (2, 0),
            StopReason::Signal(signal) => (3, signal),
            StopReason::BrokenPipe => (4, 0),
            StopReason::SubtaskFailed | StopReason::Error => (5, 0),
        };
        let job = self.job_selector();
        self.follower.send(|request| FromClient::Stop { request, job, reason, signal });
        self.follower.limit_reconnect_time();
        if !self.follower.is_connected() {
            self.reporter.print(
                "cannot reach the scheduler to stop the job; Ctrl-C once more exits without stopping it",
            );
        }
    }

    fn kill_ranks(&mut self) {
        if !self.follower.is_connected() {
            let text = format!("dcrun exits; the job may go on: dcrun --attach {} follows it", self.id);
            self.finish.get_or_insert(RunEnd::Abandoned(text, exit::SIGNAL_BASE + Signal::SIGINT as u8));
            return;
        }
        self.reporter.print_unless_quiet("killing all ranks");
        self.forward_signal(Signal::SIGKILL as u8);
    }

    fn signal_ranks(&mut self, signal: u8) {
        self.send_signal_to_ranks(signal, false);
    }

    /// Does nothing: the scheduler itself sends the ranks the time limit warning, even without a dcrun.
    fn warn_ranks(&mut self, _: TimeLimitWarning) {}

    fn request_checkpoints(&mut self) {
        self.send_signal_to_ranks(Signal::SIGCONT as u8, true);
    }

    fn set_launch_horizon(&mut self, left_ns: u64) {
        let job = self.reporter.record.uuid;
        self.follower.send(|_| FromClient::TimeHorizon { job, left_ns });
    }

    fn flush(&mut self) {
        self.follower.flush();
    }
}
