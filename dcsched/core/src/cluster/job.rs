//! A job's live state: its state machine, its cores, and how many commands follow it.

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

/// What has gone wrong with a job on its nodes. Most jobs have none.
#[derive(Clone, Default, Debug)]
pub(super) struct Faults {
    /// Nodes where its starter has died and has left a directory.
    pub left_on: BTreeSet<NodeId>,
    /// Nodes that cannot run it, as long as this run of their dcd lasts, and why.
    pub refused_by: BTreeMap<NodeId, (Incarnation, String)>,
    /// Those of them that are not proven bad, with the subtask that has failed there; `None`: the whole job.
    pub suspects: BTreeMap<NodeId, Option<dc_model::SubtaskId>>,
    /// The last notice from a node about it, for people.
    pub notice: String,
    /// The reason to report should the job fail: why a rank could not be launched.
    pub trouble: String,
}

#[derive(Clone, Debug)]
pub(super) struct LiveJob {
    /// Its state machine, once it has begun and until it has ended.
    pub job: Option<Box<Job>>,
    /// Its archived state, once it has ended.
    pub past: Option<Past>,
    pub parts: Parts,
    /// Nodes that were asked for a starter for it.
    pub opened: BTreeSet<NodeId>,
    pub faults: Option<Box<Faults>>,
    /// It has failed to start wherever it was tried.
    pub is_at_fault: bool,
    /// The running attempts of a script or gang that are known to have reached their nodes.
    pub started: BTreeMap<dc_model::SubtaskId, dc_model::Attempt>,
    /// The latest reported end of an attempt.
    pub last_end: Tick,
    /// It is in the set of jobs that could use more cores.
    pub is_hungry: bool,
    /// It waits for more than cores, and gets none.
    pub is_held_back: bool,
    /// The end of an attempt was reported with a checkpoint.
    pub has_checkpoints: bool,
    pub followers: u32,
    pub was_followed: bool,
    /// From this time on the job is known to be able to start.
    pub proven_from: Option<Tick>,
    /// A follower was asked to merge.
    pub merge_asked: bool,
    /// When it is stopped because no command follows it.
    pub orphan_due: Option<Tick>,
    /// When it first got cores from this scheduler process: the zero of its own time.
    pub began: Option<Tick>,
    /// The most cores that it has had at once.
    pub cores_told: u32,
    /// How many grants to keep ahead.
    pub window: Window,
    /// When its time limit ends.
    pub time_due: Option<Tick>,
    pub status: Option<u8>,
    pub ended: Option<Tick>,
    /// The most memory that one of its subtasks asks for, in bytes.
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

    /// A job that has not begun.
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
            // No delay for grouping: the shell syncs the records of a turn at its end.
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

    /// Its state, once it has begun.
    pub fn state(&self) -> Option<State<'_>> {
        let open = self.job.as_ref().map(|job| State::Open(job.durable()));
        open.or_else(|| self.past.as_ref().map(State::Past))
    }

    /// How many more cores it could use, where it has begun.
    pub fn appetite(&self) -> Appetite {
        self.job.as_ref().map_or_else(Appetite::default, |job| job.appetite())
    }

    /// Its next deadline.
    pub fn due(&self) -> Option<Tick> {
        [self.orphan_due, self.time_due].into_iter().flatten().min()
    }
}
