//! dcd's decisions: registration, the lease, and the state of each job (docs/design/node-states.md). Times are arguments, in
//! ns of CLOCK_BOOTTIME, and I/O goes through an [`AgentHost`], so the cluster simulator runs this code too.

mod host;
mod job;
mod jobs;
mod lease;
mod leftovers;
mod orders;
mod protocol;

pub use host::{Channel, Cleanup, Host, Refusal};

use dc_model::lease::LeaseTerms;
use dc_model::wire::{FromStarter, Hello, ToStarter};
use dc_model::{CpuSet, JobUuid};
use dc_starter::client::JobDir;
use job::Job;
use lease::Lease;
use leftovers::Leftovers;
use std::collections::BTreeMap;
use tracing::{info, warn};

/// An order to open a job, and the orders that have followed it.
#[derive(Debug)]
struct Open<O> {
    opening: O,
    hello: Box<Hello>,
    orders: Vec<ToStarter>,
}

/// State of the connection to a scheduler.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Talk {
    Down,
    Registered,
    Welcome {
        heartbeat_ns: u64,
        next_heartbeat_ns: u64,
        /// All jobs on this node were reported.
        is_settled: bool,
        /// From this time on the node reports itself settled even if jobs are still unreported.
        settle_by_ns: u64,
    },
}

/// The state of a job's starter as found when dcd starts.
#[derive(Debug)]
pub enum Inherited {
    /// No starter is running; an earlier one saved these attempt-end reports.
    Absent(Vec<FromStarter>),
    /// The earlier dcd died between making the directory and starting the starter.
    NeverStarted,
    Alive {
        number: Option<u64>,
        /// A command was attached to the job's streams.
        had_reader: bool,
    },
    Dead,
}

#[derive(Debug)]
pub struct Agent<H: Host> {
    /// The CPUs that ranks may use.
    allowed: CpuSet,
    /// How long a closed job's output waits for a command.
    close_wait_ns: u64,
    talk: Talk,
    lease: Lease,
    terms: LeaseTerms,
    pub(super) jobs: BTreeMap<JobUuid, Job<H::Channel>>,
    /// Jobs to open again once their previous starter here is cleaned up.
    reopen: BTreeMap<JobUuid, Open<H::Opening>>,
    left: BTreeMap<JobUuid, Leftovers>,
    /// The last starter's number, which increases across all starts of dcd with one state directory.
    number: u64,
    /// Number of subtasks that have succeeded since dcd started.
    done: u64,
    /// A hook failure that dcsched may not have received, and the number of the heartbeat last sent after it.
    unfit: Option<(String, Option<u64>)>,
    /// The last reason for a lost connection to dcsched, so that it is logged once.
    last_lost: Option<String>,
}

impl<H: Host> Agent<H> {
    /// `start` counts the starts of dcd with its state directory.
    #[must_use]
    pub fn new(start: u64, allowed: CpuSet, close_wait_ns: u64) -> Self {
        Self {
            allowed,
            close_wait_ns,
            talk: Talk::Down,
            lease: Lease::default(),
            terms: LeaseTerms::default(),
            jobs: BTreeMap::new(),
            reopen: BTreeMap::new(),
            left: BTreeMap::new(),
            number: start << 20,
            done: 0,
            unfit: None,
            last_lost: None,
        }
    }

    /// Takes over a job's directory from an earlier dcd.
    pub fn inherit(&mut self, host: &mut H, job_dir: JobDir, starter: Inherited, now: u64) {
        let job = job_dir.job();
        match starter {
            Inherited::Absent(ends) => {
                drop(self.left.insert(job, Leftovers { ends, since_ns: now, is_unused: false }))
            }
            Inherited::NeverStarted => {
                self.left.insert(job, Leftovers { ends: Vec::new(), since_ns: now, is_unused: true });
            }
            Inherited::Alive { number, had_reader } => {
                info!(%job, "found its starter");
                let number = number.unwrap_or_else(|| self.next_number());
                self.jobs.insert(job, Job::found(job_dir, number, had_reader, now));
            }
            Inherited::Dead => {
                warn!(%job, "its starter is dead: killing the remaining processes");
                let mut wants = Vec::new();
                self.jobs.insert(job, Job::dead(job_dir, None, &mut wants));
                self.perform(host, job, &mut wants, now);
            }
        }
    }

    fn next_number(&mut self) -> u64 {
        self.number += 1;
        self.number
    }

    /// The open connections to starters.
    pub fn channels(&self) -> impl Iterator<Item = (JobUuid, &H::Channel)> {
        self.jobs.iter().filter_map(|(uuid, job)| Some((*uuid, job.control()?)))
    }

    /// Latest time to call [`NodeAgent::on_time`].
    pub fn deadline_ns(&self, host: &H) -> Option<u64> {
        let jobs = self.jobs.values().filter_map(|job| job.deadline_ns(self.close_wait_ns));
        let Talk::Welcome { next_heartbeat_ns, is_settled, settle_by_ns, .. } = self.talk else {
            return jobs.min();
        };
        let settle = (!is_settled && !host.awaits_health_check()).then_some(settle_by_ns);
        jobs.chain([next_heartbeat_ns, self.lease.silent_ns()]).chain(settle).min()
    }

    /// Handles expired timers. Must be called before each wait for events.
    pub fn on_time(&mut self, host: &mut H, now: u64) {
        if let Talk::Welcome { next_heartbeat_ns, .. } = self.talk {
            if self.lease.silent_ns() <= now {
                self.lose(host, "no message from dcsched for a whole lease".to_owned(), now);
            } else if next_heartbeat_ns <= now {
                self.beat(host, now);
            }
        }
        let close_wait_ns = self.close_wait_ns;
        let due =
            self.jobs.iter().filter(|(_, job)| job.deadline_ns(close_wait_ns).is_some_and(|at| at <= now));
        for uuid in due.map(|(uuid, _)| *uuid).collect::<Vec<_>>() {
            let is_attached = host.is_attached(uuid);
            self.with_job(host, uuid, now, |job, wants| job.on_time(now, close_wait_ns, is_attached, wants));
        }
        self.maybe_settle(host, now);
    }
}
