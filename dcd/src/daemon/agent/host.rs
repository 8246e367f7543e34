//! All I/O that the agent needs. dcd implements it with the system, the cluster simulator with a model.

use dc_model::JobUuid;
use dc_model::cluster::node::{FromNode, ToNode};
use dc_model::wire::{Fence, FromStarter, Hello, ToStarter};
use dc_starter::client::{ConnectError, Event, JobDir, Lost};
use std::fmt::Debug;

/// The control connection to a starter. Dropping it closes it.
pub trait Channel: Debug {
    fn send(&mut self, message: &ToStarter);
    /// Bytes that the starter has not read yet.
    fn waiting_bytes(&self) -> usize;
    /// The next received message; an error once all are returned and the connection has ended.
    fn next_event(&mut self) -> Result<Option<Event>, Lost>;
}

/// The agent's surroundings. No method blocks for long: the results of slow work come back as calls of the agent.
/// The defaults are those of a node without hooks, peers and attached commands.
pub trait Host {
    type Channel: Channel;
    /// What [`Host::open`] needs of a job.
    type Opening: Debug;

    /// Sends to dcsched. An error says why the connection is lost.
    fn send(&mut self, message: &FromNode, now: u64) -> Result<(), String>;
    /// Closes the connection to dcsched, and dials again later. `tells_why`: dcsched gets the reason.
    fn hang_up(&mut self, why: &str, tells_why: bool, now: u64);
    /// The newest epoch of the scheduler that this node has obeyed.
    fn epoch_seen(&self) -> u32;
    /// Accepts a scheduler, and stores its epoch durably.
    fn obey(&mut self, epoch: u32, lease_ns: u64) -> Result<(), String>;

    /// Checks an order to open a job, and adds this node's facts to `hello`.
    fn prepare(
        &mut self,
        id: u64,
        uid: u32,
        record: Vec<u8>,
        hello: &mut Hello,
    ) -> Result<Self::Opening, Refusal>;
    /// Begins to create the job's directory and a starter with this number; `Agent::on_opened` follows.
    fn open(&mut self, job: JobUuid, opening: Self::Opening, number: u64) -> JobDir;
    /// The job's directory, if it exists.
    fn job_dir(&self, job: JobUuid) -> Option<JobDir>;
    /// Connects to a starter. `None`: `Agent::on_reached` follows.
    fn reach(&mut self, job_dir: JobDir) -> Option<Result<Self::Channel, ConnectError>>;
    /// Whether a starter of dcd's own user holds its lock.
    fn is_alive(&self, job_dir: &JobDir) -> bool;
    /// Begins to clean up after a starter; `Agent::on_cleaned_up` follows.
    fn clean_up(&mut self, cleanup: Cleanup);

    /// Whether dcsched accepts no more data at the moment.
    fn is_congested(&mut self) -> bool {
        false
    }
    /// The load average in hundredths, and the free memory in bytes.
    fn load(&self) -> (u32, u64) {
        (0, 0)
    }
    /// How full the disk of the jobs' directories is; 0: unknown.
    fn spool_percent(&self) -> u8 {
        0
    }
    /// The time of day, in ms since 1970; 0: unknown.
    fn unix_ms(&self) -> u64 {
        0
    }
    /// Stores the journal's position, the peers or the keys. An error ends the connection.
    fn store(&mut self, _message: ToNode) -> Result<(), String> {
        Ok(())
    }
    /// Returns orders that may go to the starter now, or keeps them for a later `Agent::pass_on`.
    fn admit(&mut self, _job: JobUuid, orders: Vec<ToStarter>) -> Option<Vec<ToStarter>> {
        Some(orders)
    }
    /// Drops all orders that [`Host::admit`] has kept.
    fn drop_orders(&mut self) {}
    /// An attempt has ended with a result, or has failed.
    fn on_ended(&mut self, _job: JobUuid, _report: &FromStarter) {}
    /// Copies the checkpoints that a part of an exchange offers; `Agent::report` then passes the part on.
    fn await_copies(&mut self, _job: JobUuid, _part: Fence) {}
    /// dcsched closes a job.
    fn on_close(&mut self, _job: JobUuid, _remove: bool) {}
    /// No process of the job is left.
    fn on_gone(&mut self, _job: JobUuid) {}
    /// If so, `Agent::open_again` follows.
    fn is_in_epilog(&self, _job: JobUuid) -> bool {
        false
    }
    fn awaits_health_check(&self) -> bool {
        false
    }
    /// Whether a command is attached to the job's streams.
    fn is_attached(&self, _job: JobUuid) -> bool {
        false
    }
    /// Passes a rank's request for input to that command.
    fn want_input(&mut self, _job: JobUuid, _want: FromStarter) {}
}

/// Why a job is not opened.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Refusal {
    pub why: String,
    /// The job's user may not run jobs on nodes such as this one.
    pub of_user: bool,
}

impl From<String> for Refusal {
    fn from(why: String) -> Self {
        Self { why, of_user: false }
    }
}

/// Cleaning up after a job's starter.
#[derive(Clone, Debug)]
pub struct Cleanup {
    /// The job's directory on this node.
    pub job_dir: JobDir,
    /// Kill the starter if it is alive.
    pub by_force: bool,
    pub remove: bool,
}
