//! All I/O that the agent needs. dcd implements it with the system, the cluster simulator with a model.

use dc_model::cluster::node::{FromNode, ToNode};
use dc_model::wire::{FromStarter, MpiFence, StarterHello, ToStarter};
use dc_model::{Attempt, JobUuid, SubtaskId};
use dc_starter::client::{NodeJobDir, StarterConnectError, StarterControlEvent, StarterDisconnect};
use std::fmt::Debug;

/// The control connection to a starter. Dropping it closes it.
pub trait StarterChannel: Debug {
    fn send(&mut self, message: &ToStarter);
    /// Bytes that the starter has not read yet.
    fn waiting_bytes(&self) -> usize;
    /// Whether a message lies in the starter's socket.
    fn has_unread(&self) -> bool {
        false
    }
    /// Returns the next message received from the starter; an error once all are returned and the connection has ended.
    fn next_event(&mut self) -> Result<Option<StarterControlEvent>, StarterDisconnect>;
}

/// The agent's interface to the node. No method blocks for long: slow work reports back through a call of the agent.
/// The defaults suit a node without hooks, peers and attached commands.
pub trait AgentHost {
    type StarterChannel: StarterChannel;
    /// The data that [`AgentHost::open`] needs about a job.
    type Opening: Debug;

    /// Sends a message to dcsched. An error says why the connection is lost.
    fn send(&mut self, message: &FromNode, now: u64) -> Result<(), String>;
    /// Closes the connection to dcsched, and dials again later. `sends_reason`: dcsched is sent the reason.
    fn disconnect(&mut self, why: &str, sends_reason: bool, now: u64);
    /// The newest epoch of the scheduler that this node has obeyed.
    fn epoch_seen(&self) -> u32;
    /// Accepts a scheduler, and stores its epoch durably.
    fn accept_scheduler(&mut self, epoch: u32, lease_ns: u64) -> Result<(), String>;

    /// Checks dcsched's order to open a job, and adds this node's properties to `hello`, the first message for the
    /// job's starter.
    fn prepare_job(
        &mut self,
        uid: u32,
        record: Vec<u8>,
        hello: &mut StarterHello,
    ) -> Result<Self::Opening, JobOpenRefusal>;
    /// Starts creating the job's directory and a starter with this number; `NodeAgent::on_opened` follows.
    fn open(&mut self, job: JobUuid, opening: Self::Opening, number: u64) -> NodeJobDir;
    /// The job's directory, if it exists.
    fn job_dir(&self, job: JobUuid) -> Option<NodeJobDir>;
    /// Connects to a starter. If this returns `None`, `NodeAgent::on_starter_connected` follows.
    fn connect_starter(
        &mut self,
        job_dir: NodeJobDir,
    ) -> Option<Result<Self::StarterChannel, StarterConnectError>>;
    /// Whether a starter of dcd's own user holds its lock.
    fn is_starter_alive(&self, job_dir: &NodeJobDir) -> bool;
    /// Starts cleaning up after a starter; `NodeAgent::on_cleaned_up` follows.
    fn clean_up(&mut self, cleanup: StarterCleanup);

    /// Starts killing one attempt of a starter that hangs; `NodeAgent::on_attempt_killed` follows if it had processes.
    fn kill_attempt(&mut self, _job_dir: NodeJobDir, _subtask: SubtaskId, _attempt: Attempt) {}
    /// Whether dcsched accepts no more data at the moment.
    fn is_congested(&mut self) -> bool {
        false
    }
    /// The load average in hundredths, and the free memory in bytes.
    fn load_and_free_memory(&self) -> (u32, u64) {
        (0, 0)
    }
    /// How full the disk of the jobs' directories is, in percent; 0: unknown.
    fn spool_percent(&self) -> u8 {
        0
    }
    /// The time of day, in ms since 1970; 0: unknown.
    fn unix_ms(&self) -> u64 {
        0
    }
    /// Stores what a message from dcsched announces: its journal position, the other nodes, the trusted keys or an occupancy. An
    /// error ends the connection.
    fn store_announcement(&mut self, _message: ToNode) -> Result<(), String> {
        Ok(())
    }
    /// Returns orders that may go to the starter at once, or holds them for a later `NodeAgent::forward_orders`.
    fn admit_orders(&mut self, _job: JobUuid, orders: Vec<ToStarter>) -> Option<Vec<ToStarter>> {
        Some(orders)
    }
    /// Drops all orders that [`AgentHost::admit`] is holding.
    fn drop_held_orders(&mut self) {}
    /// Called when an attempt has ended with a result, or has failed.
    fn on_attempt_ended(&mut self, _job: JobUuid, _report: &FromStarter) {}
    /// Starts copying the checkpoints offered in a part of a gang's MPI fence; `NodeAgent::report` then forwards that
    /// part to dcsched.
    fn await_copies(&mut self, _job: JobUuid, _part: MpiFence) {}
    /// Called before a job's starter is closed, by dcsched's order or because it has never got the job.
    fn on_close(&mut self, _job: JobUuid, _remove: bool) {}
    /// Called when no process of the job is left.
    fn on_job_gone(&mut self, _job: JobUuid) {}
    /// Called when a scheduler has accepted the node. Returns a message that is to precede all others.
    fn on_welcome(&mut self, _now: u64) -> Option<FromNode> {
        None
    }
    /// Called each second while a process has not ended after SIGKILL. Returns whether it is given up.
    fn on_unkillable(&mut self, _job: JobUuid, _text: String, _since_ns: u64, _now: u64) -> bool {
        false
    }
    /// Called before a failure is reported that the node's disk may have caused. Returns the message that drains the node.
    fn check_disks(&mut self, _now: u64) -> Option<FromNode> {
        None
    }
    fn awaits_health_check(&self) -> bool {
        false
    }
    /// Whether a client command is attached to the job's standard streams.
    fn is_attached(&self, _job: JobUuid) -> bool {
        false
    }
    /// Forwards a rank's request for standard input to the attached client command.
    fn request_input(&mut self, _job: JobUuid, _request: FromStarter) {}
}

/// Why a job cannot be opened on this node.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct JobOpenRefusal {
    pub why: String,
    /// Whether the job's user may not run jobs here, or the job's files of `--bcast` cannot be stored.
    pub is_lasting: bool,
}

impl From<String> for JobOpenRefusal {
    fn from(why: String) -> Self {
        Self { why, is_lasting: false }
    }
}

/// A request to clean up after a job's starter.
#[derive(Clone, Debug)]
pub struct StarterCleanup {
    /// The job's directory on this node.
    pub job_dir: NodeJobDir,
    /// Kill the starter if it is alive.
    pub by_force: bool,
    pub remove: bool,
}
