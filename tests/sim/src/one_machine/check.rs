//! Checks the simulation's invariants. The checker sees only what happens in the simulated world, never the core's
//! state.

use super::retries::RetryChecker;
use dc_job::core_pool::RankPlacement;
use dc_job::job::{JobSpec, SubtaskNeed};
use dc_model::{Attempt, CpuBind, CpuSet, Rank, Record, Restart, SubtaskId, Topology};
use std::collections::{BTreeMap, BTreeSet};

/// A violated invariant of the job simulation.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum JobInvariantViolation {
    /// A rank was started on cores that another one has.
    Overbooked(SubtaskId, Vec<u32>),
    /// Ranks with all their cores in one NUMA domain got more memory than it has, or all ranks more than the node has.
    OverCommitted(SubtaskId),
    /// A rank runs on other CPUs than its CPU map entry.
    NotItsCpus(SubtaskId, CpuSet),
    /// Two attempts of one subtask ran at once.
    TwoAttempts(SubtaskId),
    /// An attempt's number was used twice.
    NumberReused(SubtaskId, Attempt),
    /// A rank was launched whose grant was not on disk.
    LaunchedBeforeDurable(SubtaskId, Attempt),
    /// A subtask ran again after its commit was on disk.
    RanAfterCommit(SubtaskId),
    /// A subtask was committed twice.
    CommittedTwice(SubtaskId),
    /// A committed result was not produced by any attempt.
    WrongResult(SubtaskId, Attempt),
    /// The job succeeded without all subtasks committed.
    Lost(SubtaskId),
    /// Replaying the journal yields a different state from the live one.
    ReplayDiffers,
    /// The journal does not replay.
    NoReplay(String),
    /// The job neither ended nor had anything left to wait for.
    Stuck,
    /// Ranks of one gang restarted from different sets of checkpoints.
    MixedSet(SubtaskId, Attempt),
    /// A gang was launched in part, or beside another attempt of it.
    PartOfGang(Attempt),
    /// A subtask was retried after a failure that forbids it, or once too often.
    TriedAgain(SubtaskId, Attempt),
    /// A restart used a checkpoint from which two restarts in a row had failed, or a newer one.
    SuspectAgain(SubtaskId, Attempt),
    /// A merge was requested before every subtask was committed, or during another.
    EarlyMerge,
    /// A merge was recorded that did not succeed in any run.
    NotMerged,
    /// A subtask without cells became a process.
    RanWithoutCells(SubtaskId),
}

pub type JobSimAttemptKey = (SubtaskId, Attempt);

/// The resources of a rank, as its node knows them.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SimRankResources {
    pub units: Vec<u32>,
    /// The CPUs that the rank is bound to.
    pub cpus: CpuSet,
    pub rank: Rank,
    /// The NUMA domain that holds all these CPUs, if one does.
    pub domain: Option<u32>,
}

impl SimRankResources {
    /// Converts the core's placement of a rank to the resources that its node sees. The NUMA domain is found by the
    /// CPUs' numbers.
    #[must_use]
    pub fn from_placement(placement: &RankPlacement, rank: Rank, topology: &Topology) -> Self {
        let cpus = placement.cpus.clone();
        let on = topology.cores.iter().filter(|core| core.cpus.intersects(&cpus));
        let mut domains: Vec<u32> = on.map(|core| core.numa).collect();
        domains.dedup();
        let domain = match domains.as_slice() {
            [one] => Some(*one),
            _ => None,
        };
        Self { units: placement.cores.clone(), cpus, rank, domain }
    }
}

/// Checks invariants against everything observed over all runs of one job.
#[derive(Default, Debug)]
pub struct JobInvariantChecker {
    alive: BTreeMap<JobSimAttemptKey, (SimRankResources, SubtaskNeed)>,
    launched: BTreeSet<JobSimAttemptKey>,
    produced: BTreeSet<JobSimAttemptKey>,
    durable_grants: BTreeSet<JobSimAttemptKey>,
    committed: BTreeMap<SubtaskId, Attempt>,
    /// The number of subtasks of the gang, if there is one.
    pub gang: Option<usize>,
    /// Subtasks of the gang whose success is on disk. They count only when all are done.
    done_in_gang: BTreeMap<SubtaskId, Attempt>,
    /// The checkpoint that each attempt of the gang restarted from.
    gang_from: BTreeMap<Attempt, Option<Restart>>,
    /// Which retries are allowed, and from which checkpoint.
    retries: RetryChecker,
    merge: SimMergeState,
    pub violation: Option<JobInvariantViolation>,
}

/// How far the merge of results has come in the current simulated run of dcrun.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
enum SimMergeState {
    #[default]
    None,
    Requested,
    /// The merge has succeeded, and the current run knows it.
    Succeeded,
}

impl JobInvariantChecker {
    fn record_violation(&mut self, violation: JobInvariantViolation) {
        self.violation.get_or_insert(violation);
    }

    /// A run of dcrun starts: failure counts and the merge state are reset.
    pub fn on_run_started(&mut self) {
        self.retries.on_run_started();
        self.merge = SimMergeState::None;
    }

    /// Checks a record that the core has appended.
    pub fn on_decision(&mut self, record: &Record, spec: &JobSpec) {
        self.retries.on_decision(record, spec);
        if *record == Record::Merged && self.merge != SimMergeState::Succeeded {
            self.record_violation(JobInvariantViolation::NotMerged);
        }
    }

    /// Checks that a merge may be requested now.
    pub fn on_merge(&mut self, mut needed: impl Iterator<Item = SubtaskId>) {
        if self.merge != SimMergeState::None || !needed.all(|subtask| self.committed.contains_key(&subtask)) {
            self.record_violation(JobInvariantViolation::EarlyMerge);
        }
        self.merge = SimMergeState::Requested;
    }

    pub fn on_merge_ended(&mut self, succeeded: bool) {
        self.merge = if succeeded { SimMergeState::Succeeded } else { SimMergeState::Requested };
    }

    /// Checks that an attempt may restart from the checkpoint `from`.
    pub fn on_restart_from(&mut self, subtask: SubtaskId, attempt: Attempt, from: Option<Restart>) {
        if self.retries.is_checkpoint_suspect(subtask, from, self.gang.is_some()) {
            self.record_violation(JobInvariantViolation::SuspectAgain(subtask, attempt));
        }
    }

    /// Checks the journal records that have just become durable, and notes their grants and commits.
    pub fn on_durable(&mut self, records: &[Record]) {
        for record in records {
            self.retries.on_durable(record, self.gang.is_some());
            match record {
                Record::Granted { subtask, attempt } => {
                    self.durable_grants.insert((*subtask, *attempt));
                }
                Record::Done { subtask, attempt, .. } => match self.gang {
                    None => self.on_committed(*subtask, *attempt),
                    Some(count) => self.on_gang_subtask_done(*subtask, *attempt, count),
                },
                Record::Started { subtask, attempt, from }
                    if self.gang.is_some() && *self.gang_from.entry(*attempt).or_insert(*from) != *from =>
                {
                    self.record_violation(JobInvariantViolation::MixedSet(*subtask, *attempt));
                }
                _ => {}
            }
        }
    }

    fn on_gang_subtask_done(&mut self, subtask: SubtaskId, attempt: Attempt, count: usize) {
        self.done_in_gang.retain(|_, other| *other == attempt);
        self.done_in_gang.insert(subtask, attempt);
        if self.done_in_gang.len() == count {
            for (subtask, attempt) in std::mem::take(&mut self.done_in_gang) {
                self.on_committed(subtask, attempt);
            }
        }
    }

    /// Checks that a gang is about to be launched whole, and beside no other attempt.
    pub fn on_gang_launch(&mut self, attempt: Attempt, subtasks: usize) {
        if self.gang != Some(subtasks) || !self.alive.is_empty() {
            self.record_violation(JobInvariantViolation::PartOfGang(attempt));
        }
    }

    fn on_committed(&mut self, subtask: SubtaskId, attempt: Attempt) {
        if self.committed.insert(subtask, attempt).is_some() {
            self.record_violation(JobInvariantViolation::CommittedTwice(subtask));
        }
        if !self.produced.contains(&(subtask, attempt)) {
            self.record_violation(JobInvariantViolation::WrongResult(subtask, attempt));
        }
    }

    pub fn on_launch(
        &mut self,
        subtask: SubtaskId,
        attempt: Attempt,
        resources: SimRankResources,
        need: SubtaskNeed,
        spec: &JobSpec,
    ) {
        if need.cells == 0 {
            self.record_violation(JobInvariantViolation::RanWithoutCells(subtask));
        }
        if self.alive.keys().any(|(other, _)| *other == subtask) {
            self.record_violation(JobInvariantViolation::TwoAttempts(subtask));
        }
        if self.retries.is_exhausted(subtask, spec.is_gang()) {
            self.record_violation(JobInvariantViolation::TriedAgain(subtask, attempt));
        }
        let on = |unit: &u32| self.alive.values().filter(|(taken, _)| taken.units.contains(unit)).count();
        if resources.units.iter().any(|unit| on(unit) >= spec.ranks_per_core as usize) {
            self.record_violation(JobInvariantViolation::Overbooked(subtask, resources.units.clone()));
        }
        if let CpuBind::Fixed(entries) = spec.bind()
            && entries[resources.rank.0 as usize % entries.len()] != resources.cpus
        {
            self.record_violation(JobInvariantViolation::NotItsCpus(subtask, resources.cpus.clone()));
        }
        if !self.launched.insert((subtask, attempt)) {
            self.record_violation(JobInvariantViolation::NumberReused(subtask, attempt));
        }
        if !self.durable_grants.contains(&(subtask, attempt)) {
            self.record_violation(JobInvariantViolation::LaunchedBeforeDurable(subtask, attempt));
        }
        if self.committed.contains_key(&subtask) {
            self.record_violation(JobInvariantViolation::RanAfterCommit(subtask));
        }
        self.alive.insert((subtask, attempt), (resources, need));
        self.check_memory(subtask, spec);
    }

    /// Checks that the running ranks fit the memory of the node and of each NUMA domain. A rank's memory counts against
    /// a domain if all its cores are there and the memory fits into it.
    fn check_memory(&mut self, subtask: SubtaskId, spec: &JobSpec) {
        let sum = self.alive.values().map(|(_, need)| need.mem_bytes).sum::<u64>();
        let node = spec.topology.numa.iter().map(|numa| numa.memory_bytes).sum::<u64>();
        let mut is_broken = sum > node.min(spec.memory_max_bytes.unwrap_or(u64::MAX));
        for (index, numa) in (0..).zip(&spec.topology.numa) {
            let inside = |(resources, need): &&(SimRankResources, SubtaskNeed)| {
                resources.domain == Some(index) && need.mem_bytes <= numa.memory_bytes
            };
            let used = self.alive.values().filter(inside).map(|(_, need)| need.mem_bytes).sum::<u64>();
            is_broken |= used > numa.memory_bytes;
        }
        if is_broken {
            self.record_violation(JobInvariantViolation::OverCommitted(subtask));
        }
    }

    /// Records that a rank has ended. `produced` means that it succeeded, with its result on disk.
    pub fn on_rank_ended(&mut self, key: JobSimAttemptKey, produced: bool) {
        self.alive.remove(&key);
        if produced {
            self.produced.insert(key);
        }
    }

    /// Checks that all `needed` subtasks are committed, after the job has ended with status 0.
    pub fn on_success(&mut self, needed: impl Iterator<Item = SubtaskId>) {
        for subtask in needed {
            if !self.committed.contains_key(&subtask) {
                self.record_violation(JobInvariantViolation::Lost(subtask));
            }
        }
    }

    /// Compares the live core's state with the one replayed from the journal, both as text.
    pub fn on_replayed(&mut self, live: &str, replayed: Result<String, String>) {
        match replayed {
            Ok(text) if text == live => {}
            Ok(_) => self.record_violation(JobInvariantViolation::ReplayDiffers),
            Err(why) => self.record_violation(JobInvariantViolation::NoReplay(why)),
        }
    }

    /// Records the violation that no event is left although the job has not ended.
    pub fn on_stuck(&mut self) {
        self.record_violation(JobInvariantViolation::Stuck);
    }
}
