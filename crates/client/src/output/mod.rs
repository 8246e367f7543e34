//! The handle of the thread that fetches the output of all nodes (`reader.rs`), with its commands and events.

mod node;
mod outstanding;
mod reader;
mod skipped;

pub use node::MissingOutput;

use crate::nodes::{NodeConnector, NodeUnreachable};
use crate::replica::{JobReplica, PlacedAttempt};
use dc_job::job::DurableJobState;
use dc_model::cluster::NodeRow;
use dc_model::wire::ToStarter;
use dc_model::{Attempt, JobUuid, Rank, SubtaskId};
use dc_node_client::client::JobStreamClient;
use dc_sys::mailbox::Mailbox;
use outstanding::OutputStreamKey;
use reader::JobOutputReader;
use skipped::SkippedEvent;
use std::io;
use std::os::unix::net::UnixStream;
use std::sync::Arc;

pub enum OutputReaderCommand {
    /// Updates a node's row from the scheduler. Ignored unless the node is one of the job's.
    UpdateNode(NodeRow),
    /// Asks a node for output from before this client attached.
    FetchEarlierOutput(NodeRow),
    /// An attempt was launched on a node.
    AttemptLaunched(NodeRow, OutputStreamKey),
    /// A state snapshot replaced some of the job's records. Carries the job's nodes, and what happened to its attempts
    /// meanwhile.
    RecordsSkipped(Vec<NodeRow>, Vec<SkippedEvent>),
    /// An attempt on a node has run and ended by itself.
    AttemptEnded(u32, OutputStreamKey),
    /// No output is expected from an attempt on a node.
    AttemptAbandoned(u32, OutputStreamKey),
    /// The result of connecting to a node.
    ConnectFinished(u32, Result<Box<JobStreamClient>, NodeUnreachable>),
    /// Sends a piece of standard input to a rank on a node.
    SendInput(u32, Box<ToStarter>),
    /// The job has ended: the remaining output is fetched, and then the thread ends.
    JobEnded,
    /// The scheduler is gone, so it is unknown which nodes are alive.
    SchedulerGone,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum OutputReaderEvent {
    /// A rank is ready for more standard input.
    InputRequested {
        node: u32,
        subtask: SubtaskId,
        attempt: Attempt,
        /// The number of bytes sent to the rank so far.
        at: u64,
        /// The number of bytes that the rank accepts now.
        capacity: u32,
    },
    /// Output of these nodes is lost or cannot be fetched. Each comes with its name and address.
    OutputMissing(Vec<(String, MissingOutput)>),
    /// The number of failed attempts whose output no node delivered, among those whose records a state snapshot
    /// replaced.
    FailureOutputMissing(usize),
    /// The job has ended, but these nodes have not delivered all output yet.
    WaitingForNodes(Vec<String>),
    /// A node is unreachable while the job runs: its name, and the reason.
    NodeUnreachable(String, String),
    /// Another client has attached to the job, and gets its output.
    TakenByOtherClient,
    /// Nodes are reached through the relay at this address, because they cannot be reached directly.
    Relayed(String),
}

/// What the output thread needs to know about the job.
#[derive(Clone, Copy, Debug)]
pub struct OutputReaderConfig {
    pub job: JobUuid,
    /// How many output streams of each attempt are sent to this client.
    pub streams_per_attempt: i8,
    /// Whether ranks may ask for standard input.
    pub has_input: bool,
    /// Whether the job is a gang, whose subtasks share one process per rank.
    pub is_gang: bool,
    /// The maximum number of simultaneous node connections.
    pub connections_max: usize,
    /// Whether this client submitted the job. If not, output fetched before it attached is not reported as missing.
    pub has_submitted: bool,
    /// Whether the job may have run before, because it is resumed or has a directory to resume from. A node may then still
    /// have the starter of an earlier run, whose output an earlier client took.
    pub may_have_run_before: bool,
}

impl OutputReaderConfig {
    fn stream_key(&self, subtask: SubtaskId, attempt: Attempt, rank: Rank) -> OutputStreamKey {
        (if self.is_gang { SubtaskId(rank.0) } else { subtask }, attempt)
    }

    fn stream_key_of(&self, placed: PlacedAttempt) -> OutputStreamKey {
        self.stream_key(placed.subtask, placed.attempt, placed.rank)
    }
}

/// The handle of the thread that fetches a job's output from its nodes.
#[derive(Clone)]
pub struct OutputReaderHandle(Mailbox<OutputReaderCommand>, OutputReaderConfig);

impl OutputReaderHandle {
    /// Starts the thread that fetches the job's output. It writes the ranks' output into `console`, and closes that
    /// when the job has ended and all output has arrived.
    ///
    /// # Errors
    /// Fails if a thread or a descriptor cannot be created.
    pub fn start(
        connector: Arc<dyn NodeConnector>,
        plan: OutputReaderConfig,
        console: UnixStream,
        notify: impl Fn(OutputReaderEvent) + Send + 'static,
    ) -> io::Result<Self> {
        console.set_nonblocking(true)?;
        let commands = Mailbox::new()?;
        let theirs = commands.clone();
        let thread = JobOutputReader::new(connector, plan, console, notify, theirs);
        std::thread::Builder::new().name("streams".to_owned()).spawn(move || thread.run())?;
        Ok(Self(commands, plan))
    }

    /// Passes on a node's current row from the scheduler.
    pub fn update_node(&self, row: &NodeRow) {
        self.0.push(OutputReaderCommand::UpdateNode(row.clone()));
    }

    /// Asks a node for output of the job that it may still have.
    pub fn fetch_earlier_output(&self, row: &NodeRow) {
        self.0.push(OutputReaderCommand::FetchEarlierOutput(row.clone()));
    }

    /// Reports that an attempt was launched on this node.
    pub fn on_launched(&self, row: NodeRow, placed: PlacedAttempt) {
        self.0.push(OutputReaderCommand::AttemptLaunched(row, self.1.stream_key_of(placed)));
    }

    /// Tells the output thread that a state snapshot replaced the job's records since the state `before`.
    pub fn on_records_skipped(&self, before: &DurableJobState, job: &JobReplica) {
        let rows = job.durable().nodes.iter().map(|number| job.node_or_placeholder(*number)).collect();
        self.0
            .push(OutputReaderCommand::RecordsSkipped(rows, skipped::events_between(before, job.durable())));
    }

    /// Tells the output thread that an attempt has run and ended by itself.
    pub fn on_attempt_ended(&self, placed: PlacedAttempt) {
        self.0.push(OutputReaderCommand::AttemptEnded(placed.node, self.1.stream_key_of(placed)));
    }

    /// Tells the output thread to expect no output from an attempt that never ran, or is repeated because its starter
    /// or node is lost.
    pub fn on_attempt_abandoned(&self, placed: PlacedAttempt) {
        self.0.push(OutputReaderCommand::AttemptAbandoned(placed.node, self.1.stream_key_of(placed)));
    }

    pub fn send_input(&self, node: u32, message: &ToStarter) {
        self.0.push(OutputReaderCommand::SendInput(node, Box::new(message.clone())));
    }

    pub fn on_job_ended(&self) {
        self.0.push(OutputReaderCommand::JobEnded);
    }

    /// Reports that the scheduler can no longer be asked which nodes are alive.
    pub fn on_scheduler_gone(&self) {
        self.0.push(OutputReaderCommand::SchedulerGone);
    }
}
