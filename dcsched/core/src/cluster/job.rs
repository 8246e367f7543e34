//! A job's live state: its state machine, its cores, and how many clients subscribe to it.

use super::NodeId;
use super::parts::Parts;
use crate::job::{Appetite, Durable, Job, JobPhase, Past};
use crate::window::Window;
use dc_model::Tick;
use dc_model::cluster::node::Incarnation;
use std::collections::{BTreeMap, BTreeSet};

/// A job's durable state: of its state machine, or archived after its end.
#[derive(Clone, Copy, Debug)]
pub(super) enum State<'a> {
    Open(&'a Durable),
    Past(&'a Past),
}

impl State<'_> {
    pub fn phase(&self) -> JobPhase {
        match self {
            Self::Open(durable) => durable.phase,
            Self::Past(past) => JobPhase::Ended(past.status),
        }
    }

    pub fn seq(&self) -> u64 {
        match self {
            Self::Open(durable) => durable.seq,
            Self::Past(past) => past.seq,
        }
    }
}

/// What has gone wrong with a job on its nodes. Most jobs have no faults.
#[derive(Clone, Default, Debug)]
pub(super) struct Faults {
    /// Nodes where the job's starter has died and left a directory.
    pub left_on: BTreeSet<NodeId>,
    /// Nodes that cannot run the job until their dcd restarts, and why.
    pub refused_by: BTreeMap<NodeId, (Incarnation, String)>,
    /// Refusing nodes that are not proven bad, with the subtask that failed there; `None` for the whole job.
    pub suspects: BTreeMap<NodeId, Option<dc_model::SubtaskId>>,
    /// The last notice from a node about the job, for users.
    pub notice: String,
    /// The reason to report should the job fail: why a rank could not be launched.
    pub trouble: String,
}

#[derive(Clone, Debug)]
pub(super) struct LiveJob {
    /// The job's state machine, from decoding until the job's end.
    pub job: Option<Box<Job>>,
    /// The job's archived state, once it has ended.
    pub past: Option<Past>,
    pub parts: Parts,
    /// Nodes that were asked to run a starter for the job.
    pub opened: BTreeSet<NodeId>,
    pub faults: Option<Box<Faults>>,
    /// The job has failed to start on every node that was tried.
    pub is_at_fault: bool,
    /// The running attempts of a script or gang that are known to have reached their nodes.
    pub started: BTreeMap<dc_model::SubtaskId, dc_model::Attempt>,
    /// Time of the latest reported end of an attempt.
    pub last_end: Tick,
    /// The job is in the set of pending jobs, which could use more cores.
    pub is_hungry: bool,
    /// The job waits for a dependency, a start time or a release, and gets no cores.
    pub is_held_back: bool,
    /// The end of an attempt was reported with a checkpoint.
    pub has_checkpoints: bool,
    pub followers: u32,
    pub was_followed: bool,
    /// From this time on the job is known to be able to start.
    pub proven_from: Option<Tick>,
    /// A subscriber was asked to merge the results.
    pub merge_asked: bool,
    /// When the job is stopped because no client subscribes to it.
    pub orphan_due: Option<Tick>,
    /// When the job first got cores from this scheduler process: the zero of the job's own clock.
    pub began: Option<Tick>,
    /// The most cores that the job has had at once.
    pub cores_told: u32,
    /// How many attempts to grant ahead of their launch.
    pub window: Window,
    /// When the job's time limit ends.
    pub time_due: Option<Tick>,
    pub status: Option<u8>,
    pub ended: Option<Tick>,
    /// The most memory that one of the job's subtasks requests, in bytes.
    pub mem_bytes_max: u64,
}

impl LiveJob {
    pub fn faults(&self) -> &Faults {
        static NONE: Faults = Faults {
            left_on: BTreeSet::new(),
            refused_by: BTreeMap::new(),
            suspects: BTreeMap::new(),
            notice: String::new(),
            trouble: String::new(),
        };
        self.faults.as_deref().unwrap_or(&NONE)
    }

    pub fn faults_mut(&mut self) -> &mut Faults {
        self.faults.get_or_insert_default()
    }

    /// A job without a state machine yet.
    pub fn asleep() -> Box<Self> {
        Box::new(Self {
            job: None,
            past: None,
            parts: Parts::default(),
            opened: BTreeSet::new(),
            faults: None,
            is_at_fault: false,
            started: BTreeMap::new(),
            last_end: 0,
            is_hungry: false,
            is_held_back: false,
            has_checkpoints: false,
            followers: 0,
            was_followed: false,
            proven_from: None,
            merge_asked: false,
            orphan_due: None,
            began: None,
            cores_told: 0,
            // No delay for grouping: the daemon syncs the records of a loop turn at its end.
            window: Window::new(0, 0),
            time_due: None,
            status: None,
            ended: None,
            mem_bytes_max: 0,
        })
    }

    pub fn new(job: Job) -> Box<Self> {
        let mut live = Self::asleep();
        live.set_job(job);
        live
    }

    pub fn set_job(&mut self, job: Job) {
        self.mem_bytes_max = job.most().mem_bytes;
        self.job = Some(Box::new(job));
    }

    /// Drops the state machine of a job that has ended, and keeps its archived state.
    pub fn set_ended(&mut self, now: Tick, past: Option<Past>) {
        self.status = past.as_ref().map(|past| past.status);
        (self.ended, self.job, self.past) = (Some(now), None, past);
    }

    /// The job's durable state; `None` while it is undecoded.
    pub fn state(&self) -> Option<State<'_>> {
        let open = self.job.as_ref().map(|job| State::Open(job.durable()));
        open.or_else(|| self.past.as_ref().map(State::Past))
    }

    /// How many more cores the job could use; none while it is undecoded.
    pub fn appetite(&self) -> Appetite {
        self.job.as_ref().map_or_else(Appetite::default, |job| job.appetite())
    }

    /// The earlier of the job's time limit and its orphan deadline.
    pub fn due(&self) -> Option<Tick> {
        [self.orphan_due, self.time_due].into_iter().flatten().min()
    }
}
