//! The checkers. They see only what happens in the simulated world, never the core's state.

use dc_model::cluster::ClusterRecord;
use dc_model::{Attempt, CpuSet, GiveUp, JobUuid, Record, SubtaskId};
use std::collections::{BTreeMap, BTreeSet};

/// A promise that was broken.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Violation {
    /// Two attempts of one subtask ran at once.
    TwoAttempts(JobUuid, SubtaskId),
    /// An attempt was given up as lost while it ran.
    NotLost(JobUuid, SubtaskId, Attempt),
    /// An attempt was started twice.
    StartedTwice(JobUuid, SubtaskId, Attempt),
    /// Two ranks of a node had a CPU at once.
    Overbooked(String, CpuSet),
    /// A rank has CPUs that another allocation holds, or not those of its own.
    NotItsCores(u64, CpuSet),
    /// Some ranks of an MPI job were launched without the others.
    HalfAGang(u64),
    /// A rank was started whose grant was not on disk.
    LaunchedBeforeDurable(JobUuid, SubtaskId, Attempt),
    /// A subtask ran again after its commit was on disk.
    RanAfterCommit(JobUuid, SubtaskId),
    /// A subtask was committed twice.
    CommittedTwice(JobUuid, SubtaskId),
    /// What was committed is not what that attempt produced.
    WrongResult(JobUuid, SubtaskId, Attempt),
    /// An acknowledged job is not known any more.
    JobLost(JobUuid),
    /// A job ended well without all subtasks committed.
    SubtaskLost(JobUuid, SubtaskId),
    /// A job ended with a failure that nothing in the world explains.
    Failed(JobUuid, u8),
    /// Replaying the journal gives another state than the live one.
    ReplayDiffers,
    /// The journal does not replay.
    NoReplay(String),
    /// Jobs neither ended nor had anything left to wait for.
    Stuck(Vec<JobUuid>),
    /// Something runs after all jobs have ended.
    LeftRunning(String, JobUuid),
}

type Key = (JobUuid, SubtaskId);

#[derive(Default, Debug)]
pub struct Checker {
    running: BTreeMap<Key, (Attempt, String, CpuSet)>,
    started: BTreeSet<(Key, Attempt)>,
    produced: BTreeSet<(Key, Attempt)>,
    granted: BTreeSet<(Key, Attempt)>,
    committed: BTreeSet<Key>,
    uuids: BTreeMap<u64, JobUuid>,
    /// Jobs that were launched as gangs.
    pub gangs: BTreeSet<JobUuid>,
    pub violation: Option<Violation>,
}

impl Checker {
    pub fn fail(&mut self, violation: Violation) {
        self.violation.get_or_insert(violation);
    }

    pub fn on_start(&mut self, key: Key, attempt: Attempt, node: &str, cpus: &CpuSet) {
        if self.running.contains_key(&key) {
            self.fail(Violation::TwoAttempts(key.0, key.1));
        }
        if !self.started.insert((key, attempt)) {
            self.fail(Violation::StartedTwice(key.0, key.1, attempt));
        }
        if !self.granted.contains(&(key, attempt)) {
            self.fail(Violation::LaunchedBeforeDurable(key.0, key.1, attempt));
        }
        if self.committed.contains(&key) {
            self.fail(Violation::RanAfterCommit(key.0, key.1));
        }
        // The subtasks of a gang's rank are one process.
        let is_same = |of: &Key, other: &CpuSet| of.0 == key.0 && other == cpus && self.gangs.contains(&of.0);
        let mut others = self.running.iter().filter(|(_, (_, on, _))| on == node);
        if others.any(|(of, (_, _, other))| other.intersects(cpus) && !is_same(of, other)) {
            self.fail(Violation::Overbooked(node.to_owned(), cpus.clone()));
        }
        self.running.insert(key, (attempt, node.to_owned(), cpus.clone()));
    }

    /// It has ended, or was killed.
    pub fn on_end(&mut self, key: Key, attempt: Attempt, is_success: bool) {
        if self.running.get(&key).is_some_and(|(running, ..)| *running == attempt) {
            self.running.remove(&key);
        }
        if is_success {
            self.produced.insert((key, attempt));
        }
    }

    /// A node is paused with all its processes, or resumed.
    pub fn on_pause(&mut self, node: &str, processes: &[(Key, Attempt, CpuSet)], is_paused: bool) {
        if is_paused {
            self.running.retain(|_, (_, on, _)| on != node);
            return;
        }
        for (key, attempt, cpus) in processes {
            self.running.entry(*key).or_insert_with(|| (*attempt, node.to_owned(), cpus.clone()));
        }
    }

    /// The scheduler has decided this.
    pub fn on_decided(&mut self, record: &ClusterRecord) {
        if let ClusterRecord::Job { job, record } = record
            && let Record::GivenUp { subtask, attempt, why: GiveUp::NodeLost } = record
            && let Some(uuid) = self.uuids.get(job).filter(|uuid| !self.gangs.contains(uuid))
            && self.running.get(&(*uuid, *subtask)).is_some_and(|(running, ..)| running == attempt)
        {
            self.fail(Violation::NotLost(*uuid, *subtask, *attempt));
        }
    }

    /// A record is on disk.
    pub fn on_durable(&mut self, record: &ClusterRecord) {
        match record {
            ClusterRecord::Submitted { job, uuid, .. } => {
                self.uuids.insert(*job, *uuid);
            }
            ClusterRecord::Job { job, record } => {
                let Some(uuid) = self.uuids.get(job).copied() else { return };
                match record {
                    Record::Granted { subtask, attempt } => {
                        self.granted.insert(((uuid, *subtask), *attempt));
                    }
                    Record::Done { subtask, attempt, .. } => {
                        let key = (uuid, *subtask);
                        if !self.committed.insert(key) {
                            self.fail(Violation::CommittedTwice(uuid, *subtask));
                        }
                        if !self.produced.contains(&(key, *attempt)) {
                            self.fail(Violation::WrongResult(uuid, *subtask, *attempt));
                        }
                    }
                    _ => {}
                }
            }
            _ => {}
        }
    }

    /// Whether a subtask is committed.
    pub fn is_committed(&self, key: Key) -> bool {
        self.committed.contains(&key)
    }
}
