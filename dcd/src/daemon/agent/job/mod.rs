//! One job on this node: its directory and its starter. Implements the state table of docs/design/node-states.md. Actions for
//! the caller are returned as [`NodeJobAction`]s.

mod end;
mod known_attempts;
mod progress;
mod reconnect;
mod serve;

use super::{StarterChannel, StarterCleanup};
use dc_model::cluster::node::{FromNode, HeldAttempt};
use dc_model::lease::LeaseTerms;
use dc_model::wire::{FromStarter, StarterHello, ToStarter};
use dc_model::{Attempt, JobUuid, SubtaskId};
use dc_starter::client::NodeJobDir;
use std::collections::{BTreeMap, BTreeSet};

/// Delay before connecting again to a starter that does not answer yet, in ns.
const CONNECT_RETRY_NS: u64 = 20_000_000;
/// A starter that takes no connection for this long, or is new and does not answer, is killed, in ns.
const STARTER_TIMEOUT_NS: u64 = 20_000_000_000;
/// dcd lists the attempts of a starter that has not answered for this long, in ns.
const LISTING_TIMEOUT_NS: u64 = 5_000_000_000;
/// If dcd does not know them, the node gets no work until the starter answers, or is killed after this long, in ns.
const UNKNOWN_STARTER_TIMEOUT_NS: u64 = 900_000_000_000;
/// Delay before retrying a failed cleanup, in ns.
const CLEANUP_RETRY_NS: u64 = 1_000_000_000;
/// Limit of the send queue to a starter, in bytes: above what a working starter leaves unread.
const STARTER_SEND_QUEUE_BYTES_MAX: usize = 64 << 20;
/// Limit of orders queued for a starter that is not connected yet; further ones are dropped.
const QUEUED_ORDERS_MAX: usize = 1 << 16;

/// An action that a job's state machine asks dcd's agent to carry out.
#[derive(Debug)]
pub enum NodeJobAction {
    SendToScheduler(FromNode),
    /// The starter died unexpectedly, and saved these attempt-end reports.
    Leftovers(Vec<FromStarter>),
    /// The job has a directory of which dcsched may not know.
    ReportDirectory,
    /// Remember that the starter is closed, and then order it to exit.
    CloseUnusedStarter,
    /// Clean up after the starter outside the loop; then call [`NodeJob::on_cleaned_up`].
    CleanUp(StarterCleanup),
    /// Connect to the starter; then call [`NodeJob::on_starter_connected`].
    ConnectStarter(NodeJobDir),
    /// Forward a rank's request for standard input to the attached client command.
    RequestInput(FromStarter),
    /// A part of the MPI fence in which a gang agrees on a safe checkpoint set. It may have to wait until those
    /// checkpoints are copied.
    SetPart(dc_model::wire::MpiFence),
    /// Drain the node if its disk is bad. The report of a failure follows, which dcsched then blames on the node.
    CheckDisks,
    /// A line for the log.
    Log(String),
    /// One more subtask has succeeded.
    CountSuccess,
    /// An attempt has ended with a result, or has failed: the starter's report.
    AttemptEnded(Box<FromStarter>),
    /// As [`FromStarter::Unkillable`].
    Unkillable {
        text: String,
        since_ms: u64,
        attempt: Option<(SubtaskId, Attempt)>,
    },
    /// dcsched's view of this job may be wrong: reconnect to dcsched, so that everything is reported again.
    ReconnectScheduler,
}

#[derive(Debug)]
enum NodeJobState<C> {
    /// A worker thread creates the directory and starts the starter.
    Opening(QueuedStarterMessages),
    /// The starter is running; connect to it.
    Connecting { pending: QueuedStarterMessages, retry_at_ns: u64, since_ns: u64 },
    /// Connected; waiting for the starter's state.
    AwaitingState { control: C, pending: QueuedStarterMessages, since_ns: u64 },
    /// The starter's state is known, and it has the job.
    Serving { control: C },
    /// The starter has ended: a worker thread kills what it left.
    Cleaning,
    /// The cleanup failed and will be retried.
    CleanupFailed { retry_at_ns: u64 },
    /// Nothing of the job is left on this node.
    Gone,
}

/// Messages to send once the starter is connected.
#[derive(Debug, Default)]
struct QueuedStarterMessages {
    hello: Option<Box<StarterHello>>,
    orders: Vec<ToStarter>,
}

/// How long a closed job's output is kept after an attached client command has disconnected, in ns: its connection may
/// have been cut.
const OUTPUT_KEEP_AFTER_DETACH_NS: u64 = 20_000_000_000;

/// A request to close a job on this node, and how far closing has got.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct JobCloseRequest {
    remove: bool,
    /// Since when no rank is running, in ns; `None` while one is.
    idle_since_ns: Option<u64>,
    /// The starter was ordered to exit at once.
    is_forced: bool,
    /// Do not report the end: dcsched never knew of this starter.
    is_silent: bool,
}

impl JobCloseRequest {
    /// The request for a starter that dcd closes by itself, or that was closed under an earlier dcd.
    const SILENT: Self = Self { remove: false, idle_since_ns: None, is_forced: false, is_silent: true };
}

#[derive(Debug)]
pub struct NodeJob<C> {
    uuid: JobUuid,
    job_dir: NodeJobDir,
    /// A worker thread is connecting to the starter.
    is_dialling: bool,
    /// Orders may have been lost: emit [`NodeJobAction::ReconnectScheduler`] once the starter is connected.
    needs_resync: bool,
    /// The starter's number, unique among all starters that the job had on this node.
    starter_number: u64,
    state: NodeJobState<C>,
    /// The connection that is being replaced. Without any, an idle starter whose lease has ended would exit, and
    /// dcsched could not tell a launch that never arrived from one that died with it.
    replaced_control: Option<C>,
    closing: Option<JobCloseRequest>,
    running: BTreeSet<(SubtaskId, Attempt)>,
    known: known_attempts::KnownAttempts,
    /// Progress of the running ranks.
    progress_tracker: progress::RankProgressTracker,
    /// Sequence number of the starter's newest report that was counted, so that repeated reports are not counted twice.
    counted_seq: u64,
    /// Input requests of ranks that are not answered yet.
    input_requests: BTreeMap<(SubtaskId, Attempt), FromStarter>,
    /// The starter's state has not been reported to dcsched yet.
    is_unreported: bool,
    /// Number of the first heartbeat after the starter's state was reported. dcsched answers it after killing the
    /// attempts that it has abandoned.
    reconciled_by: Option<u64>,
    /// The lease terms; `None`: the starter keeps those from an earlier dcd.
    terms: Option<LeaseTerms>,
    /// A client command was attached to the job's standard streams and has disconnected.
    had_reader: bool,
    /// Why the last cleanup has failed, so that a disk that stays read-only is logged once.
    cleanup_failure: Option<String>,
}

impl<C: StarterChannel> NodeJob<C> {
    /// Creates the state of a new job whose directory and starter a worker thread is creating. The starter then gets
    /// `hello`.
    #[must_use]
    pub fn opening(job_dir: NodeJobDir, number: u64, hello: Box<StarterHello>, terms: LeaseTerms) -> Self {
        let pending = QueuedStarterMessages { hello: Some(hello), orders: Vec::new() };
        let mut job = Self::new(job_dir, number, NodeJobState::Opening(pending));
        // dcsched has just ordered the job and knows that nothing runs yet.
        job.is_unreported = false;
        job.terms = Some(terms);
        job
    }

    /// Creates the state of a job whose starter was found running when dcd started.
    #[must_use]
    pub fn with_running_starter(
        job_dir: NodeJobDir,
        number: u64,
        had_reader: bool,
        attempts: Option<Vec<HeldAttempt>>,
        now_ns: u64,
    ) -> Self {
        let state = NodeJobState::Connecting {
            pending: QueuedStarterMessages::default(),
            retry_at_ns: now_ns,
            since_ns: now_ns,
        };
        let mut job = Self { had_reader, ..Self::new(job_dir, number, state) };
        if let Some(attempts) = attempts {
            job.known.replace(attempts);
        }
        job
    }

    /// Takes a starter that was closed under an earlier dcd for one that is exiting, until it shows otherwise.
    pub fn expect_exit(&mut self) {
        self.closing = Some(JobCloseRequest::SILENT);
    }

    /// Tells dcsched the starter's attempts. From then on dcsched must also hear of the starter's end.
    fn report_attempts(&mut self, attempts: Vec<HeldAttempt>, actions: &mut Vec<NodeJobAction>) {
        self.closing.take_if(|closing| closing.is_silent);
        self.is_unreported = false;
        let running = FromNode::Running { job: self.uuid, starter: self.starter_number, attempts };
        actions.push(NodeJobAction::SendToScheduler(running));
    }

    /// Creates the state of a job that has no starter, and requests its cleanup.
    #[must_use]
    pub fn without_starter(
        job_dir: NodeJobDir,
        remove: Option<bool>,
        actions: &mut Vec<NodeJobAction>,
    ) -> Self {
        let mut job = Self::new(job_dir, 0, NodeJobState::Gone);
        job.closing = remove.map(|remove| JobCloseRequest {
            remove,
            idle_since_ns: None,
            is_forced: true,
            is_silent: false,
        });
        job.clean_up(false, actions);
        job
    }

    fn new(job_dir: NodeJobDir, starter_number: u64, state: NodeJobState<C>) -> Self {
        Self {
            uuid: job_dir.job(),
            job_dir,
            is_dialling: false,
            needs_resync: false,
            starter_number,
            state,
            replaced_control: None,
            closing: None,
            running: BTreeSet::new(),
            known: Default::default(),
            progress_tracker: progress::RankProgressTracker::default(),
            counted_seq: 0,
            input_requests: BTreeMap::new(),
            is_unreported: true,
            reconciled_by: None,
            terms: None,
            had_reader: false,
            cleanup_failure: None,
        }
    }

    #[must_use]
    pub fn running_attempt_count(&self) -> usize {
        self.running.len()
    }

    pub fn running_attempts(&self) -> impl Iterator<Item = (SubtaskId, Attempt)> + '_ {
        self.running.iter().copied()
    }

    /// Whether nothing of the job is left on this node, so that the agent can forget it.
    #[must_use]
    pub fn is_gone(&self) -> bool {
        matches!(self.state, NodeJobState::Gone)
    }

    /// Whether the job is being closed: an order to open it then asks for a new starter. (If a starter died by itself,
    /// its end is reported first, and orders sent before dcsched knew of it are void.)
    #[must_use]
    pub fn is_closing(&self) -> bool {
        self.closing.is_some()
    }

    /// Since when a job that is being closed has only waited for a reader of its output, in ns.
    #[must_use]
    pub fn idle_since_ns(&self) -> Option<u64> {
        self.closing?.idle_since_ns
    }

    /// Whether attempts run, or what they have left is still being killed.
    #[must_use]
    pub fn may_have_processes(&self) -> bool {
        !self.running.is_empty()
            || matches!(self.state, NodeJobState::Cleaning | NodeJobState::CleanupFailed { .. })
    }

    /// Whether the job must still be reported to dcsched before the node declares its list of jobs complete.
    #[must_use]
    pub fn is_unreported(&self) -> bool {
        self.is_unreported && !matches!(self.state, NodeJobState::Gone)
    }

    /// Whether a starter that may have work has yet to say which.
    pub fn may_have_unlisted_attempts(&self) -> bool {
        self.is_unreported
            && matches!(&self.state, NodeJobState::AwaitingState { pending, .. } if pending.hello.is_none())
    }

    pub fn known_attempts(&self) -> Option<Vec<HeldAttempt>> {
        if self.known.is_complete() { Some(self.known.list()) } else { None }
    }

    pub fn job_dir(&self) -> &NodeJobDir {
        &self.job_dir
    }

    pub fn starter_channel_mut(&mut self) -> Option<&mut C> {
        match &mut self.state {
            NodeJobState::AwaitingState { control, .. } | NodeJobState::Serving { control } => Some(control),
            _ => None,
        }
    }

    pub fn starter_channel(&self) -> Option<&C> {
        match &self.state {
            NodeJobState::AwaitingState { control, .. } | NodeJobState::Serving { control } => Some(control),
            _ => None,
        }
    }

    /// Handles the disconnect of a client command that was attached to the job's standard streams.
    pub fn on_client_detached(&mut self, now_ns: u64) {
        self.had_reader = true;
        if let Some(closing) = self.closing.as_mut().filter(|closing| closing.idle_since_ns.is_some()) {
            closing.idle_since_ns = Some(now_ns);
        }
    }

    /// How long a closed job's last output is kept for a client command, in ns: shorter if one was attached and left,
    /// as it will hardly return.
    fn close_wait_ns(&self, unread_wait_ns: u64) -> u64 {
        if self.had_reader { OUTPUT_KEEP_AFTER_DETACH_NS.min(unread_wait_ns) } else { unread_wait_ns }
    }

    /// Latest time to call [`NodeJob::on_time`], in ns.
    #[must_use]
    pub fn deadline_ns(&self, close_wait_ns: u64) -> Option<u64> {
        let look_ns = self.starter_channel().and(self.known.next_look_ns());
        self.state_deadline_ns(close_wait_ns).into_iter().chain(look_ns).min()
    }

    fn state_deadline_ns(&self, close_wait_ns: u64) -> Option<u64> {
        match &self.state {
            NodeJobState::Connecting { .. } if self.is_dialling => None,
            NodeJobState::Connecting { retry_at_ns, .. } | NodeJobState::CleanupFailed { retry_at_ns } => {
                Some(*retry_at_ns)
            }
            NodeJobState::AwaitingState { since_ns, pending, .. } => match self.known.is_complete() {
                false if pending.hello.is_some() => Some(since_ns + STARTER_TIMEOUT_NS),
                false => Some(since_ns + UNKNOWN_STARTER_TIMEOUT_NS),
                true if self.is_unreported => Some(since_ns + LISTING_TIMEOUT_NS),
                true => None,
            },
            NodeJobState::Serving { .. } => {
                let closing = self.closing.filter(|closing| !closing.is_forced)?;
                closing.idle_since_ns.map(|since| since.saturating_add(self.close_wait_ns(close_wait_ns)))
            }
            NodeJobState::Opening(_) | NodeJobState::Cleaning | NodeJobState::Gone => None,
        }
    }

    pub fn on_time(
        &mut self,
        now_ns: u64,
        close_wait_ns: u64,
        is_attached: bool,
        actions: &mut Vec<NodeJobAction>,
    ) {
        if let Some(has_unread) = self.starter_channel().map(C::has_unread)
            && self.known.is_stop_unheard(has_unread, now_ns)
        {
            actions.push(NodeJobAction::Log(
                "its starter does not read the order to stop: killing it and its ranks".to_owned(),
            ));
            return self.clean_up(true, actions);
        }
        let is_due = matches!(self.state_deadline_ns(close_wait_ns), Some(due) if due <= now_ns);
        let close_wait_ns = self.close_wait_ns(close_wait_ns);
        match &mut self.state {
            NodeJobState::Connecting { retry_at_ns, .. } if *retry_at_ns <= now_ns && !self.is_dialling => {
                self.is_dialling = true;
                actions.push(NodeJobAction::ConnectStarter(self.job_dir.clone()));
            }
            NodeJobState::AwaitingState { .. } if is_due && self.known.is_complete() => {
                actions.push(NodeJobAction::Log(
                    "its starter does not answer, as when a file system hangs: the job waits".to_owned(),
                ));
                self.report_attempts(self.known.list(), actions);
                // Not every launch may have reached the starter.
                self.needs_resync = true;
            }
            NodeJobState::AwaitingState { .. } if is_due => {
                actions.push(NodeJobAction::Log(
                    "its starter does not answer: killing it and its ranks".to_owned(),
                ));
                self.clean_up(true, actions);
            }
            NodeJobState::CleanupFailed { retry_at_ns } if *retry_at_ns <= now_ns => {
                self.clean_up(true, actions)
            }
            NodeJobState::Serving { control } => {
                let Some(closing) = self.closing.as_mut().filter(|closing| !closing.is_forced) else {
                    return;
                };
                if closing.idle_since_ns.is_some_and(|since| since.saturating_add(close_wait_ns) <= now_ns) {
                    if is_attached {
                        // An attached command will fetch the output, however slowly.
                        closing.idle_since_ns = Some(now_ns);
                        return;
                    }
                    closing.is_forced = true;
                    let s = close_wait_ns / 1_000_000_000;
                    let text = format!("no command has fetched its last output for {s} s: it is dropped");
                    actions.push(NodeJobAction::Log(text));
                    control.send(&ToStarter::Close);
                }
            }
            _ => {}
        }
    }
}
