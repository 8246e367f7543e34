//! Invariant checks on attempts. The checks see what happens in the simulation and what the journal says, never the
//! core's state.
//!
//! Work may be repeated only with an *excuse*: a fault that has hit that very attempt, or another rank of its gang.

use crate::any::{Wanted, index};
use crate::violation::{Key, Violation};
use crate::work::Kind;
use dc_model::cluster::ClusterRecord;
use dc_model::{Attempt, CpuSet, GiveUp, Record, SubtaskId, Tick};
use std::collections::{BTreeMap, BTreeSet};

#[derive(Default, Debug)]
pub struct Run {
    /// Index of the attempt's node in the simulation; `node_id` is its number in the journal.
    pub node: usize,
    pub number: u32,
    cpus: CpuSet,
    /// When the attempt's launch was first ordered.
    pub ordered: Tick,
    pub has_begun: bool,
    pub has_failed_to_start: bool,
    /// The attempt's exit status, if it has run to its end.
    pub exit: Option<u8>,
    pub is_excused: bool,
    has_lost_cores: bool,
    /// A user has requeued the attempt's job.
    pub is_requeued: bool,
    pub is_preempted: bool,
    /// The nodes that a script's variables name.
    pub script_nodes: Vec<String>,
    pub has_lost_node: bool,
    /// The scheduler has stopped the script for the loss of a step.
    pub is_stopped_for_step: bool,
    /// The script ran to its end although its step had failed.
    pub has_lost_step: bool,
    /// The starter has dropped the acknowledged end report, so no fault can lose the end any more.
    pub is_acknowledged: bool,
    /// The journal's length when the scheduler received the attempt's end in time.
    pub reported: Option<usize>,
}

#[derive(Default, Debug)]
pub struct Checker {
    pub runs: BTreeMap<Key, Run>,
    /// Attempts that compute at this moment.
    running: BTreeSet<Key>,
    granted: BTreeSet<Key>,
    /// The node of each attempt, by the journal.
    placed: BTreeMap<Key, u32>,
    pub committed: BTreeSet<(usize, SubtaskId)>,
    indices: BTreeMap<u64, usize>,
    /// Node names by node number. A forgotten node comes back under a new number.
    names: BTreeMap<u32, String>,
    pub counts: BTreeMap<&'static str, u32>,
    pub violation: Option<Violation>,
}

impl Checker {
    pub fn fail(&mut self, violation: Violation) {
        self.violation.get_or_insert(violation);
    }

    pub fn require(&mut self, holds: bool, violation: Violation) {
        if !holds {
            self.fail(violation);
        }
    }

    pub fn count(&mut self, what: &'static str) {
        *self.counts.entry(what).or_default() += 1;
    }

    pub fn run(&mut self, key: Key) -> &mut Run {
        self.runs.entry(key).or_default()
    }

    pub fn of_job(&self, job: usize) -> impl DoubleEndedIterator<Item = (&Key, &Run)> {
        self.runs.range((job, SubtaskId(0), Attempt(0))..(job + 1, SubtaskId(0), Attempt(0)))
    }

    /// Marks the attempts that a fault has hit, which may therefore be repeated.
    pub fn excuse(&mut self, is_hit: impl Fn(Key, &Run) -> bool) {
        for (key, run) in &mut self.runs {
            run.is_excused |= !run.is_acknowledged && is_hit(*key, run);
        }
    }

    pub fn on_ordered(&mut self, key: Key, node: usize, number: u32, cpus: &CpuSet, now: Tick) {
        let run = self.run(key);
        (run.node, run.number, run.cpus) = (node, number, cpus.clone());
        if run.ordered == 0 {
            run.ordered = now;
        }
    }

    pub fn on_start(&mut self, key: Key, jobs: &[Wanted]) {
        let job = &jobs[key.0];
        // A gang is committed by all its records together, of which a crash may leave only some.
        if job.work.kind == Kind::Gang
            && self.committed.iter().filter(|it| it.0 == key.0).count() < job.work.needs.len()
        {
            self.committed.retain(|it| it.0 != key.0);
        }
        let is_again = std::mem::replace(&mut self.run(key).has_begun, true);
        self.require(!is_again, Violation::StartedTwice(key));
        self.require(self.granted.contains(&key), Violation::LaunchedBeforeDurable(key));
        self.require(!self.committed.contains(&(key.0, key.1)), Violation::RanAfterCommit(key));
        self.on_running(key, jobs);
        let is_earlier = |(other, run): &(&Key, &Run)| other.1 == key.1 && **other != key && run.has_begun;
        let Some((&earlier, run)) = self.of_job(key.0).rfind(is_earlier) else { return };
        let is_broken =
            |(other, run): (&Key, &Run)| other.2 == earlier.2 && (run.is_excused || !run.has_begun);
        let may_repeat = match job.work.kind {
            Kind::Gang => job.wants.step.is_none() && self.of_job(key.0).any(is_broken),
            _ if run.is_stopped_for_step || run.is_cut_short() => true,
            _ => run.is_excused && run.reported.is_none(),
        };
        let is_forbidden = job.wants.no_requeue && !run.is_requeued;
        let loss = if run.exit.is_some() { Violation::Recomputed } else { Violation::AttemptLost };
        self.require(!is_forbidden, Violation::RerunForbidden(key));
        self.require(may_repeat, loss(earlier));
        self.count(if job.work.kind.is_script() { "scripts rerun" } else { "ranks restarted" });
    }

    /// Checks an attempt that starts, or resumes after a pause, for conflicts with running ones.
    pub fn on_running(&mut self, key: Key, jobs: &[Wanted]) {
        self.running.remove(&key);
        let conflict = self.running.iter().find_map(|other| self.conflict(key, *other, jobs));
        conflict.into_iter().for_each(|violation| self.fail(violation));
        self.running.insert(key);
    }

    fn conflict(&self, key: Key, other: Key, jobs: &[Wanted]) -> Option<Violation> {
        if (key.0, key.1) == (other.0, other.1) {
            return Some(Violation::TwoAttempts(key));
        }
        for (step, script) in [(key, other), (other, key)] {
            // A script shares its CPUs with its steps.
            if let Some((_, attempt)) = jobs[step.0].step_of.filter(|(job, _)| *job == script.0) {
                return (attempt != script.2).then_some(Violation::StepOutlived(step));
            }
        }
        let (a, b) = (&self.runs[&key], &self.runs[&other]);
        // The subtasks of a gang's rank are one process.
        let is_same = key.0 == other.0 && jobs[key.0].work.kind == Kind::Gang && a.cpus == b.cpus;
        (a.node == b.node && a.cpus.intersects(&b.cpus) && !is_same)
            .then_some(Violation::Overbooked(key, other))
    }

    /// Records that an attempt is paused, has ended, or was killed.
    pub fn on_halted(&mut self, key: Key) {
        self.running.remove(&key);
    }

    /// Whether the scheduler must accept this end now. A script's end counts until another run is launched.
    pub fn is_in_time(&self, key: Key, kind: Kind) -> bool {
        let is_latest = || !self.of_job(key.0).any(|(other, _)| other.1 == key.1 && other.2 > key.2);
        self.runs
            .get(&key)
            .is_some_and(|run| run.exit.is_some() && (!run.is_excused || kind.is_script() && is_latest()))
    }

    /// Records a scheduler crash that leaves this many journal records.
    pub fn on_crash(&mut self, records: usize) {
        for run in self.runs.values_mut() {
            run.reported.take_if(|needed| *needed > records);
        }
    }

    /// An attempt is killed if a crash gives its cores back to the allocation that had freed them.
    pub fn on_records_lost(&mut self, lost: &[ClusterRecord]) {
        let frees_cores = |it: &&ClusterRecord| {
            matches!(it, ClusterRecord::AllocationEnded { .. } | ClusterRecord::Requeued { .. })
        };
        for record in lost.iter().skip_while(|it| !frees_cores(it)) {
            if let ClusterRecord::Job { job, record: Record::Launched { subtask, attempt, .. } } = record
                && let Some(&job) = self.indices.get(job)
            {
                let run = self.run((job, *subtask, *attempt));
                (run.is_excused, run.has_lost_cores) = (true, true);
            }
        }
    }

    /// Checks a record when the scheduler appends it.
    pub fn on_decided(&mut self, record: &ClusterRecord, jobs: &[Wanted]) {
        if let ClusterRecord::Job { job, record } = record
            && let Record::GivenUp { subtask, attempt, why: GiveUp::NodeLost } = *record
            && let Some(job) = self.indices.get(job).filter(|job| jobs[**job].work.kind != Kind::Gang)
        {
            let key = (*job, subtask, attempt);
            let is_killed = self.runs.get(&key).is_some_and(|run| run.has_lost_cores);
            self.require(is_killed || !self.running.contains(&key), Violation::NotLost(key));
        }
    }

    /// Checks a record when it becomes durable.
    pub fn on_durable(&mut self, record: &ClusterRecord) {
        match record {
            ClusterRecord::Submitted { job, uuid, .. } => _ = self.indices.insert(*job, index(*uuid)),
            ClusterRecord::NodeSeen { node, name } => _ = self.names.insert(*node, name.clone()),
            _ => {}
        }
        let ClusterRecord::Job { job, record } = record else { return };
        let Some(&job) = self.indices.get(job) else { return };
        match *record {
            Record::Granted { subtask, attempt } => _ = self.granted.insert((job, subtask, attempt)),
            Record::Launched { subtask, attempt, node, .. } => {
                _ = self.placed.insert((job, subtask, attempt), node)
            }
            Record::Done { subtask, attempt, .. } => {
                let (key, is_first) = ((job, subtask, attempt), self.committed.insert((job, subtask)));
                let Run { exit, number, .. } = *self.run(key);
                self.require(is_first, Violation::CommittedTwice(key));
                self.require(exit == Some(0), Violation::WrongResult(key));
                let named = self.placed.get(&key).and_then(|node| self.names.get(node));
                self.require(named == self.names.get(&number), Violation::ResultMisplaced(key));
            }
            _ => {}
        }
    }

    pub fn is_submitted(&self, job: usize) -> bool {
        self.indices.values().any(|it| *it == job)
    }
}
