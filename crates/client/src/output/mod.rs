//! The handle of the thread that fetches the output of all nodes (`reader.rs`), with its commands and events.

mod node;
mod owed;
mod reader;
mod skipped;

pub use node::Missing;

use crate::mailbox::Mailbox;
use crate::nodes::{Reach, Unreached};
use crate::replica::{Lane, Replica};
use dc_model::cluster::NodeRow;
use dc_model::wire::ToStarter;
use dc_model::{Attempt, JobUuid, Rank, SubtaskId};
use dc_node_client::client::Stream;
use dcsched_core::job::Durable;
use owed::Key;
use reader::Reader;
use skipped::SkippedEvent;
use std::io;
use std::os::unix::net::UnixStream;
use std::sync::Arc;

pub enum Command {
    /// Updates a node's row from the scheduler. Ignored unless the node is one of the job's.
    Node(NodeRow),
    /// Asks a node for output from before this client attached.
    Ask(NodeRow),
    /// An attempt was launched on a node.
    Runs(NodeRow, Key),
    /// Records were skipped. Carries the job's nodes, and what happened meanwhile.
    Skipped(Vec<NodeRow>, Vec<SkippedEvent>),
    /// An attempt on a node has run and ended by itself.
    Ended(u32, Key),
    /// No output is expected from an attempt on a node.
    Void(u32, Key),
    /// The result of connecting to a node.
    Dialled(u32, Result<Box<Stream>, Unreached>),
    /// Sends a piece of standard input to a rank on a node.
    Send(u32, Box<ToStarter>),
    /// The job has ended: the remaining output is fetched, and then the thread ends.
    JobEnded,
    /// The scheduler is gone, so it is unknown which nodes are alive.
    Blind,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Told {
    /// A rank is ready for more standard input.
    Wants {
        node: u32,
        subtask: SubtaskId,
        attempt: Attempt,
        /// The number of bytes sent to the rank so far.
        at: u64,
        /// The number of bytes that the rank accepts now.
        room: u32,
    },
    /// Output of these nodes is lost or cannot be fetched. Each comes with its name and address.
    Missed(Vec<(String, Missing)>),
    /// No node delivered the output of this many attempts, which failed while records were skipped.
    MissedFailures(usize),
    /// The job has ended, but these nodes have not delivered all output yet.
    Waits(Vec<String>),
    /// A node is unreachable while the job runs: its name, and the reason.
    Unreached(String, String),
    /// Another client has attached to the job, and gets its output.
    Elsewhere,
    /// Nodes are reached through the relay at this address, because they cannot be reached directly.
    Relayed(String),
}

/// What the output thread needs to know about the job.
#[derive(Clone, Copy, Debug)]
pub struct Plan {
    pub job: JobUuid,
    /// How many output streams of each attempt are sent to this client.
    pub streams: i8,
    /// Whether ranks may ask for standard input.
    pub has_input: bool,
    /// Whether the job is a gang, whose subtasks share one process per rank.
    pub is_gang: bool,
    /// The maximum number of simultaneous node connections.
    pub room: usize,
    /// Whether this client submitted the job. If not, output fetched before it attached is not reported as missing.
    pub has_submitted: bool,
    /// Whether the job has a directory to resume from. A node may then still have the starter of an earlier run, whose
    /// output an earlier client took.
    pub may_have_run_before: bool,
}

impl Plan {
    fn key(&self, subtask: SubtaskId, attempt: Attempt, rank: Rank) -> Key {
        (if self.is_gang { SubtaskId(rank.0) } else { subtask }, attempt)
    }

    fn key_of(&self, lane: Lane) -> Key {
        self.key(lane.subtask, lane.attempt, lane.rank)
    }
}

/// The handle of the thread that fetches a job's output from its nodes.
#[derive(Clone)]
pub struct Streams(Mailbox<Command>, Plan);

impl Streams {
    /// Starts the thread. It writes the ranks' output into `console`, and closes that when the job has ended and all
    /// output has arrived.
    ///
    /// # Errors
    /// Fails if a thread or a descriptor cannot be created.
    pub fn start(
        reach: Arc<dyn Reach>,
        plan: Plan,
        console: UnixStream,
        told: impl Fn(Told) + Send + 'static,
    ) -> io::Result<Self> {
        console.set_nonblocking(true)?;
        let commands = Mailbox::new()?;
        let theirs = commands.clone();
        let thread = Reader::new(reach, plan, console, told, theirs);
        std::thread::Builder::new().name("streams".to_owned()).spawn(move || thread.run())?;
        Ok(Self(commands, plan))
    }

    /// Passes on a node's current row from the scheduler.
    pub fn node(&self, row: &NodeRow) {
        self.0.push(Command::Node(row.clone()));
    }

    /// Asks a node for output of the job that it may still have.
    pub fn ask(&self, row: &NodeRow) {
        self.0.push(Command::Ask(row.clone()));
    }

    /// Reports that an attempt was launched on this node.
    pub fn launched(&self, row: NodeRow, lane: Lane) {
        self.0.push(Command::Runs(row, self.1.key_of(lane)));
    }

    /// Reports that a state snapshot replaced the records since `before`.
    pub fn skipped(&self, before: &Durable, job: &Replica) {
        let rows = job.durable().nodes.iter().map(|number| job.node_or_stand_in(*number)).collect();
        self.0.push(Command::Skipped(rows, skipped::between(before, job.durable())));
    }

    /// Reports that an attempt has run and ended by itself.
    pub fn ended(&self, lane: Lane) {
        self.0.push(Command::Ended(lane.node, self.1.key_of(lane)));
    }

    /// Reports that an attempt never ran, or is repeated because its starter or node is lost.
    pub fn void(&self, lane: Lane) {
        self.0.push(Command::Void(lane.node, self.1.key_of(lane)));
    }

    pub fn send(&self, node: u32, message: &ToStarter) {
        self.0.push(Command::Send(node, Box::new(message.clone())));
    }

    pub fn job_ended(&self) {
        self.0.push(Command::JobEnded);
    }

    /// Reports that the scheduler can no longer be asked which nodes are alive.
    pub fn blind(&self) {
        self.0.push(Command::Blind);
    }
}
