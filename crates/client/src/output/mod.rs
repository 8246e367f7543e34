//! The follower's side of the thread that fetches all nodes' output (`reader.rs`): commands and messages.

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
    /// The scheduler's current data of a node, if it is one of the job's.
    Node(NodeRow),
    /// A node that may have output from before this command attached.
    Ask(NodeRow),
    /// An attempt was launched on a node.
    Runs(NodeRow, Key),
    /// Records were skipped: the job's nodes, and what has happened meanwhile.
    Skipped(Vec<NodeRow>, Vec<SkippedEvent>),
    /// An attempt on a node has run and ended by itself.
    Ended(u32, Key),
    /// Nothing is expected of an attempt on a node.
    Void(u32, Key),
    /// A node's connection is begun, or why it is not.
    Dialled(u32, Result<Box<Stream>, Unreached>),
    /// A piece of input for a node's rank.
    Send(u32, Box<ToStarter>),
    /// The job has ended: remaining output is fetched, then nothing more comes.
    JobEnded,
    /// The scheduler is gone: it is unknown which nodes live.
    Blind,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Told {
    /// A rank takes more input.
    Wants {
        node: u32,
        subtask: SubtaskId,
        attempt: Attempt,
        /// Bytes it was sent so far.
        at: u64,
        /// How many it takes now.
        room: u32,
    },
    /// Output of these nodes is lost or cannot be fetched: their names with addresses, and what is known of it.
    Missed(Vec<(String, Missing)>),
    /// No node has given the output of this many attempts that have failed while records were skipped.
    MissedFailures(usize),
    /// The job has ended, and these nodes have not given all output yet.
    Waits(Vec<String>),
    /// While the job runs: this node cannot be reached, and why.
    Unreached(String, String),
    /// Another command has attached to the job, and gets the output.
    Elsewhere,
    /// Nodes are reached through the relay at this address, because they cannot be reached directly.
    Relayed(String),
}

/// What the thread has to know of the job.
#[derive(Clone, Copy, Debug)]
pub struct Plan {
    pub job: JobUuid,
    /// How many output streams of each attempt come here.
    pub streams: i8,
    /// Whether ranks may ask for standard input.
    pub has_input: bool,
    /// Whether subtasks share processes, one a rank.
    pub is_gang: bool,
    /// How many nodes may be connected to at the same time.
    pub room: usize,
    /// Whether this command has submitted the job. If not, it does not miss what was fetched before it came.
    pub has_submitted: bool,
    /// Whether the job has a directory to continue from. A node may then still have the starter of an earlier
    /// run, whose output an earlier command has taken.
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

/// The way to the thread.
#[derive(Clone)]
pub struct Streams(Mailbox<Command>, Plan);

impl Streams {
    /// Starts the thread: what ranks write goes into `console`, which is closed when the job has ended and
    /// all output has come.
    ///
    /// # Errors
    /// When there is no thread or descriptor to be had.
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

    /// Passes on the scheduler's current data of a node.
    pub fn node(&self, row: &NodeRow) {
        self.0.push(Command::Node(row.clone()));
    }

    /// Asks a node for output of the job that it may still have.
    pub fn ask(&self, row: &NodeRow) {
        self.0.push(Command::Ask(row.clone()));
    }

    /// An attempt was launched on this node.
    pub fn launched(&self, row: NodeRow, lane: Lane) {
        self.0.push(Command::Runs(row, self.1.key_of(lane)));
    }

    /// The job has got a state in the place of the records since `before`.
    pub fn skipped(&self, before: &Durable, job: &Replica) {
        let rows = job.durable().nodes.iter().map(|number| job.node_or_stand_in(*number)).collect();
        self.0.push(Command::Skipped(rows, skipped::between(before, job.durable())));
    }

    /// An attempt has run and ended by itself.
    pub fn ended(&self, lane: Lane) {
        self.0.push(Command::Ended(lane.node, self.1.key_of(lane)));
    }

    /// An attempt never ran, or is repeated because its starter or node is lost.
    pub fn void(&self, lane: Lane) {
        self.0.push(Command::Void(lane.node, self.1.key_of(lane)));
    }

    pub fn send(&self, node: u32, message: &ToStarter) {
        self.0.push(Command::Send(node, Box::new(message.clone())));
    }

    pub fn job_ended(&self) {
        self.0.push(Command::JobEnded);
    }

    /// The scheduler cannot be asked any more which nodes live.
    pub fn blind(&self) {
        self.0.push(Command::Blind);
    }
}
