//! dcd's decisions: registration, the lease, and the state of each job (docs/design/node-states.md). Times are arguments, in
//! ns of CLOCK_BOOTTIME, and I/O goes through an [`AgentHost`], so the cluster simulator runs this code too.

mod host;
mod job;
mod jobs;
mod lease;
mod leftovers;
mod orders;
mod protocol;

pub use host::{AgentHost, JobOpenRefusal, StarterChannel, StarterCleanup};

use dc_model::lease::LeaseTerms;
use dc_model::wire::{FromStarter, StarterHello, ToStarter};
use dc_model::{CpuSet, JobUuid};
use dc_starter::client::NodeJobDir;
use job::NodeJob;
use lease::NodeLease;
use leftovers::LeftoverJob;
use std::collections::BTreeMap;
use tracing::{info, warn};

/// A postponed order to open a job on this node, and the starter orders that have arrived since.
#[derive(Debug)]
struct PendingJobOpen<O> {
    opening: O,
    hello: Box<StarterHello>,
    orders: Vec<ToStarter>,
}

/// State of the connection to a scheduler.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum SchedulerLinkState {
    Down,
    Registered,
    Accepted {
        heartbeat_ns: u64,
        next_heartbeat_ns: u64,
        /// All jobs on this node were reported to dcsched on this connection.
        is_settled: bool,
        /// From this time on the node tells dcsched that its list of jobs is complete, even if some are still
        /// unreported.
        settle_by_ns: u64,
    },
}

/// The state of a job's starter as found when dcd starts.
#[derive(Debug)]
pub enum InheritedStarter {
    /// No starter is running; an earlier one saved these attempt-end reports.
    Absent(Vec<FromStarter>),
    /// No starter has run in the directory, or the last one was closed.
    Unused,
    Alive {
        number: Option<u64>,
        /// A client command was attached to the job's standard streams.
        had_reader: bool,
        /// The earlier dcd has closed the starter.
        was_closed: bool,
        /// The attempts that the earlier dcd has known.
        attempts: Option<Vec<dc_model::cluster::node::HeldAttempt>>,
    },
    Dead,
}

#[derive(Debug)]
pub struct NodeAgent<H: AgentHost> {
    /// The CPUs that ranks may use.
    allowed_cpus: CpuSet,
    /// How long a closed job's output is kept for a client command to fetch it, in ns.
    close_wait_ns: u64,
    link_state: SchedulerLinkState,
    lease: NodeLease,
    terms: LeaseTerms,
    pub(super) jobs: BTreeMap<JobUuid, NodeJob<H::StarterChannel>>,
    /// Jobs to open again once their previous starter here is cleaned up.
    reopen: BTreeMap<JobUuid, PendingJobOpen<H::Opening>>,
    leftovers: BTreeMap<JobUuid, LeftoverJob>,
    /// The last starter's number, which increases across all starts of dcd with one state directory.
    last_starter_number: u64,
    /// Number of subtasks that have succeeded since dcd started.
    subtasks_done: u64,
    /// The last reason for a lost connection to dcsched, so that it is logged once.
    last_disconnect_reason: Option<String>,
}

impl<H: AgentHost> NodeAgent<H> {
    /// Creates an agent without jobs or a scheduler connection. `start` is how many times dcd has started with its
    /// state directory.
    #[must_use]
    pub fn new(start: u64, allowed_cpus: CpuSet, close_wait_ns: u64) -> Self {
        Self {
            allowed_cpus,
            close_wait_ns,
            link_state: SchedulerLinkState::Down,
            lease: NodeLease::default(),
            terms: LeaseTerms::default(),
            jobs: BTreeMap::new(),
            reopen: BTreeMap::new(),
            leftovers: BTreeMap::new(),
            last_starter_number: start << 20,
            subtasks_done: 0,
            last_disconnect_reason: None,
        }
    }

    /// Takes over a job's directory from an earlier dcd.
    pub fn recover_job(&mut self, host: &mut H, job_dir: NodeJobDir, starter: InheritedStarter, now: u64) {
        let job = job_dir.job();
        match starter {
            InheritedStarter::Absent(ends) => {
                drop(self.leftovers.insert(job, LeftoverJob { ends, since_ns: now, is_unused: false }))
            }
            InheritedStarter::Unused => {
                self.leftovers.insert(job, LeftoverJob::unused(now));
            }
            InheritedStarter::Alive { number, had_reader, was_closed, attempts } => {
                info!(job = %crate::data::job_label(job), "found its starter");
                let number = number.unwrap_or_else(|| self.next_starter_number());
                let mut inherited = NodeJob::with_running_starter(job_dir, number, had_reader, attempts, now);
                if was_closed {
                    inherited.expect_exit();
                }
                self.jobs.insert(job, inherited);
            }
            InheritedStarter::Dead => {
                warn!(job = %crate::data::job_label(job), "its starter is dead: killing the remaining processes");
                let mut actions = Vec::new();
                self.jobs.insert(job, NodeJob::without_starter(job_dir, None, &mut actions));
                self.perform_actions(host, job, &mut actions, now);
            }
        }
    }

    fn next_starter_number(&mut self) -> u64 {
        self.last_starter_number += 1;
        self.last_starter_number
    }

    /// The open connections to starters.
    pub fn starter_channels(&self) -> impl Iterator<Item = (JobUuid, &H::StarterChannel)> {
        self.jobs.iter().filter_map(|(uuid, job)| Some((*uuid, job.starter_channel()?)))
    }

    /// Latest time to call [`NodeAgent::on_time`].
    pub fn deadline_ns(&self, host: &H) -> Option<u64> {
        let jobs = self.jobs.values().filter_map(|job| job.deadline_ns(self.close_wait_ns));
        let SchedulerLinkState::Accepted { next_heartbeat_ns, is_settled, settle_by_ns, .. } =
            self.link_state
        else {
            return jobs.min();
        };
        let settle = (!is_settled && !host.awaits_health_check()).then_some(settle_by_ns);
        jobs.chain([next_heartbeat_ns, self.lease.silence_deadline_ns()]).chain(settle).min()
    }

    /// Handles expired timers. Must be called before each wait for events.
    pub fn on_time(&mut self, host: &mut H, now: u64) {
        if let SchedulerLinkState::Accepted { next_heartbeat_ns, .. } = self.link_state {
            if self.lease.silence_deadline_ns() <= now {
                self.disconnect(host, "no message from dcsched for a whole lease".to_owned(), now);
            } else if next_heartbeat_ns <= now {
                self.send_heartbeat(host, now);
            }
        }
        let close_wait_ns = self.close_wait_ns;
        let due =
            self.jobs.iter().filter(|(_, job)| job.deadline_ns(close_wait_ns).is_some_and(|at| at <= now));
        for uuid in due.map(|(uuid, _)| *uuid).collect::<Vec<_>>() {
            let is_attached = host.is_attached(uuid);
            self.with_job(host, uuid, now, |job, actions| {
                job.on_time(now, close_wait_ns, is_attached, actions)
            });
        }
        self.maybe_send_inventory_complete(host, now);
    }
}
