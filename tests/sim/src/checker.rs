//! Invariant checks on attempts. The checks see what happens in the simulation and what the journal says, never the
//! core's state.
//!
//! Work may be repeated only with an *excuse*: a fault that has hit that very attempt, or another rank of its gang.

use crate::features::gathers::GatherTrace;
use crate::random_jobs::{SimJob, job_index};
use crate::violation::{ClusterViolation, SimAttemptKey};
use crate::work::{SimJobKind, SimSubmitCommand};
use dc_model::cluster::ClusterRecord;
use dc_model::{Attempt, CpuBind, CpuSet, GiveUp, JobId, NodeId, Record, SubtaskId, Tick};
use std::collections::{BTreeMap, BTreeSet};

#[derive(Default, Debug)]
pub struct AttemptTrace {
    /// Index of the attempt's node in the simulation; `node_id` is its number in the journal.
    pub node: usize,
    pub node_id: NodeId,
    pub cpus: CpuSet,
    /// The limit on the attempt's memory; 0: none.
    pub mem_bytes: u64,
    /// When the attempt's launch was first ordered.
    pub ordered_at: Tick,
    /// The launch waits in the scheduler for a prolog.
    pub is_held: bool,
    pub has_started: bool,
    pub has_failed_to_start: bool,
    /// The attempt's exit status, if it has run to its end.
    pub exit_status: Option<u8>,
    pub is_excused: bool,
    has_lost_cores: bool,
    /// The starter has got an order to kill the attempt.
    pub is_killed: bool,
    /// A user has requeued the attempt's job.
    pub is_requeued: bool,
    /// The attempt was stopped for a preemption or a move.
    pub is_preempted: bool,
    pub has_saved: bool,
    /// Since when the attempt could leave its drained node.
    pub due_to_move_since: Option<Tick>,
    /// The attempt, or a task of one of its steps, was killed for lack of memory.
    pub is_out_of_memory: bool,
    /// The number of the occupancy in which a script has started.
    pub occupancy: Option<u64>,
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
    pub reported_at_seq: Option<usize>,
}

#[derive(Default, Debug)]
pub struct InvariantChecker {
    pub attempts: BTreeMap<SimAttemptKey, AttemptTrace>,
    /// Attempts that compute at this moment.
    running: BTreeSet<SimAttemptKey>,
    granted: BTreeSet<SimAttemptKey>,
    /// The node of each attempt, by the journal.
    journalled_nodes: BTreeMap<SimAttemptKey, NodeId>,
    pub committed: BTreeSet<(usize, SubtaskId)>,
    job_indices: BTreeMap<JobId, usize>,
    /// Node names by node number. A forgotten node comes back under a new number.
    node_names: BTreeMap<NodeId, String>,
    pub jobs_with_failed_prolog: BTreeSet<usize>,
    /// The run of a script for each of its steps that the scheduler has stopped.
    pub scripts_of_stopped_steps: BTreeMap<usize, SimAttemptKey>,
    pub gathers: BTreeMap<usize, GatherTrace>,
    pub counts: BTreeMap<&'static str, u32>,
    pub violation: Option<ClusterViolation>,
}

impl InvariantChecker {
    pub fn fail(&mut self, violation: ClusterViolation) {
        self.violation.get_or_insert(violation);
    }

    pub fn require(&mut self, holds: bool, violation: ClusterViolation) {
        if !holds {
            self.fail(violation);
        }
    }

    pub fn count(&mut self, what: &'static str) {
        *self.counts.entry(what).or_default() += 1;
    }

    pub fn attempt_mut(&mut self, key: SimAttemptKey) -> &mut AttemptTrace {
        self.attempts.entry(key).or_default()
    }

    pub fn attempts_of_job(
        &self,
        job: usize,
    ) -> impl DoubleEndedIterator<Item = (&SimAttemptKey, &AttemptTrace)> {
        self.attempts.range((job, SubtaskId(0), Attempt(0))..(job + 1, SubtaskId(0), Attempt(0)))
    }

    pub fn running_attempts(&self) -> Vec<SimAttemptKey> {
        self.running.iter().copied().collect()
    }

    /// Marks the attempts that a fault has hit, which may therefore be repeated.
    pub fn excuse_attempts(&mut self, is_hit: impl Fn(SimAttemptKey, &AttemptTrace) -> bool) {
        for (key, run) in &mut self.attempts {
            run.is_excused |= !run.is_acknowledged && is_hit(*key, run);
        }
    }

    pub fn on_launch_ordered(
        &mut self,
        key: SimAttemptKey,
        node: usize,
        number: NodeId,
        cpus: &CpuSet,
        now: Tick,
    ) {
        let run = self.attempt_mut(key);
        (run.node, run.node_id, run.cpus) = (node, number, cpus.clone());
        run.is_held = false;
        if run.ordered_at == 0 {
            run.ordered_at = now;
        }
    }

    pub fn on_start(&mut self, key: SimAttemptKey, jobs: &[SimJob]) {
        let job = &jobs[key.0];
        // A gang is committed by all its records together, of which a crash may leave only some.
        if job.work.kind == SimJobKind::Gang
            && self.committed.iter().filter(|it| it.0 == key.0).count() < job.work.needs.len()
        {
            self.committed.retain(|it| it.0 != key.0);
        }
        let is_again = std::mem::replace(&mut self.attempt_mut(key).has_started, true);
        // An attempt that has failed to start may be launched again under its number.
        self.attempt_mut(key).is_acknowledged = false;
        self.require(!is_again, ClusterViolation::StartedTwice(key));
        self.require(self.granted.contains(&key), ClusterViolation::LaunchedBeforeDurable(key));
        self.require(!self.committed.contains(&(key.0, key.1)), ClusterViolation::RanAfterCommit(key));
        self.on_running(key, jobs);
        let is_earlier = |(other, run): &(&SimAttemptKey, &AttemptTrace)| {
            other.1 == key.1 && **other != key && run.has_started
        };
        let Some((&earlier, run)) = self.attempts_of_job(key.0).rfind(is_earlier) else { return };
        let is_broken = |(other, run): (&SimAttemptKey, &AttemptTrace)| {
            other.2 == earlier.2 && (run.is_excused || !run.has_started || run.has_failed_to_start)
        };
        let is_lost_task = |(task, run): (&SimAttemptKey, &AttemptTrace)| {
            run.is_excused && jobs[task.0].parent_run == Some(earlier)
        };
        let may_repeat = match job.work.kind {
            SimJobKind::Gang => job.request.step.is_none() && self.attempts_of_job(key.0).any(is_broken),
            _ if run.is_out_of_memory => true,
            _ if run.is_stopped_for_step || run.is_cut_short() => true,
            // The script's starter is lost while its end waits for a step that is lost too.
            _ if run.has_lost_step && self.attempts.iter().any(is_lost_task) => true,
            _ => run.is_excused && run.reported_at_seq.is_none(),
        };
        let is_forbidden = job.request.no_requeue && !run.is_requeued && !job.has_movable_placeholder();
        let loss = if run.exit_status.is_some() {
            ClusterViolation::Recomputed
        } else {
            ClusterViolation::AttemptLost
        };
        self.require(!is_forbidden, ClusterViolation::RerunForbidden(key));
        self.require(may_repeat, loss(earlier));
        self.count(if job.work.kind.is_script() { "scripts rerun" } else { "ranks restarted" });
    }

    /// Notes that a gang's lost launch is repeated. An earlier scheduler may have given it up and killed the other ranks,
    /// and crashed before the gang's end. The gang then starts anew all the same.
    pub fn on_gang_launch_repeated(&mut self, key: SimAttemptKey) {
        self.count("lost launches repeated");
        if self.attempts_of_job(key.0).any(|(other, run)| other.2 == key.2 && run.is_killed) {
            self.attempt_mut(key).is_excused = true;
        }
    }

    /// Checks an attempt that starts, or resumes after a pause, for conflicts with running ones.
    pub fn on_running(&mut self, key: SimAttemptKey, jobs: &[SimJob]) {
        self.running.remove(&key);
        let conflict = self.running.iter().find_map(|other| self.conflict(key, *other, jobs));
        conflict.into_iter().for_each(|violation| self.fail(violation));
        self.running.insert(key);
    }

    fn conflict(
        &self,
        key: SimAttemptKey,
        other: SimAttemptKey,
        jobs: &[SimJob],
    ) -> Option<ClusterViolation> {
        if (key.0, key.1) == (other.0, other.1) {
            return Some(ClusterViolation::TwoAttempts(key));
        }
        for (step, script) in [(key, other), (other, key)] {
            // A script shares its CPUs with its steps, and a gather shares those of any job.
            match jobs[step.0].parent_run {
                Some(run) if run == script => return None,
                Some(run) if run.0 == script.0 && jobs[run.0].has_movable_placeholder() => return None,
                Some(run) if run.0 == script.0 && run.1 == script.1 => {
                    return Some(ClusterViolation::StepOutlived(step));
                }
                _ if jobs[step.0].gather.is_some() => return None,
                // The step of mpirun overlaps those that a moved placeholder has left running.
                Some(run)
                    if jobs[step.0].work.launcher == SimSubmitCommand::Mpirun
                        && jobs[run.0].has_movable_placeholder()
                        && matches!(jobs[script.0].parent_run, Some(other) if other.0 == run.0) =>
                {
                    return None;
                }
                _ => {}
            }
        }
        let (a, b) = (&self.attempts[&key], &self.attempts[&other]);
        // The subtasks of a gang's rank are one process.
        let is_same = key.0 == other.0 && jobs[key.0].work.kind == SimJobKind::Gang && a.cpus == b.cpus;
        let may_share = key.0 == other.0 && jobs[key.0].work.bind() != CpuBind::Core;
        (a.node == b.node && a.cpus.intersects(&b.cpus) && !is_same && !may_share)
            .then_some(ClusterViolation::Overbooked(key, other))
    }

    /// Records that an attempt is paused, has ended, or was killed.
    pub fn on_halted(&mut self, key: SimAttemptKey) {
        self.running.remove(&key);
    }

    /// Whether the scheduler must accept this end now. A script's end counts until another run is launched.
    pub fn must_accept_end(&self, key: SimAttemptKey, kind: SimJobKind) -> bool {
        let is_latest = || !self.attempts_of_job(key.0).any(|(other, _)| other.1 == key.1 && other.2 > key.2);
        self.attempts.get(&key).is_some_and(|run| {
            run.exit_status.is_some() && (!run.is_excused || kind.is_script() && is_latest())
        })
    }

    /// Records a scheduler crash that leaves this many journal records.
    pub fn on_crash(&mut self, records: usize) {
        for run in self.attempts.values_mut() {
            run.reported_at_seq.take_if(|needed| *needed > records);
        }
    }

    /// An attempt is killed if a crash gives its cores back to the allocation that had freed them.
    pub fn on_records_lost(&mut self, lost: &[ClusterRecord]) {
        for record in lost {
            if let ClusterRecord::Job { job, record: Record::Stopping { .. } } = record
                && let Some(&job) = self.job_indices.get(job)
            {
                self.on_stop_lost(job);
            }
        }
        let frees_cores = |it: &&ClusterRecord| {
            matches!(it, ClusterRecord::AllocationEnded { .. } | ClusterRecord::Requeued { .. })
        };
        for record in lost.iter().skip_while(|it| !frees_cores(it)) {
            if let ClusterRecord::Job { job, record: Record::Launched { subtask, attempt, .. } } = record
                && let Some(&job) = self.job_indices.get(job)
            {
                let run = self.attempt_mut((job, *subtask, *attempt));
                (run.is_excused, run.has_lost_cores) = (true, true);
            }
        }
    }

    /// Notes that a crash has lost the stop of a job. If that is the step of a script that was lost or being stopped, its
    /// ranks may run again. A script that was being stopped may run again too, since nobody knows what its step has done.
    fn on_stop_lost(&mut self, job: usize) {
        let Some(&script) = self.scripts_of_stopped_steps.get(&job) else { return };
        let run = self.attempt_mut(script);
        run.is_stopped_for_step |= run.is_preempted;
        if run.is_excused {
            self.excuse_attempts(|key, _| key.0 == job);
        }
    }

    /// Checks a record when the scheduler appends it.
    pub fn on_record_appended(&mut self, record: &ClusterRecord, jobs: &[SimJob]) {
        if let ClusterRecord::Job { job, record } = record
            && let Record::GivenUp { subtask, attempt, why: GiveUp::NodeLost } = *record
            && let Some(job) =
                self.job_indices.get(job).filter(|job| jobs[**job].work.kind != SimJobKind::Gang)
        {
            let key = (*job, subtask, attempt);
            let is_killed = self.attempts.get(&key).is_some_and(|run| run.has_lost_cores);
            self.require(
                is_killed || !self.running.contains(&key),
                ClusterViolation::AbandonedWhileRunning(key),
            );
        }
    }

    /// Checks a record when it becomes durable.
    pub fn on_durable(&mut self, record: &ClusterRecord) {
        match record {
            ClusterRecord::Submitted { job, uuid, .. } => _ = self.job_indices.insert(*job, job_index(*uuid)),
            ClusterRecord::NodeSeen { node, name } => _ = self.node_names.insert(*node, name.clone()),
            _ => {}
        }
        let ClusterRecord::Job { job, record } = record else { return };
        let Some(&job) = self.job_indices.get(job) else { return };
        match *record {
            Record::Granted { subtask, attempt } => _ = self.granted.insert((job, subtask, attempt)),
            Record::Launched { subtask, attempt, node, .. } => {
                _ = self.journalled_nodes.insert((job, subtask, attempt), NodeId(node))
            }
            Record::Done { subtask, attempt, .. } => {
                let (key, is_first) = ((job, subtask, attempt), self.committed.insert((job, subtask)));
                let AttemptTrace { exit_status, node_id, .. } = *self.attempt_mut(key);
                self.require(is_first, ClusterViolation::CommittedTwice(key));
                self.require(exit_status == Some(0), ClusterViolation::WrongResult(key));
                let named = self.journalled_nodes.get(&key).and_then(|node| self.node_names.get(node));
                self.require(named == self.node_names.get(&node_id), ClusterViolation::ResultMisplaced(key));
            }
            _ => {}
        }
    }

    /// Whether the record of an attempt's launch has ever reached the disk.
    pub fn is_launch_journalled(&self, key: SimAttemptKey) -> bool {
        self.journalled_nodes.contains_key(&key)
    }

    pub fn is_submitted(&self, job: usize) -> bool {
        self.job_indices.values().any(|it| *it == job)
    }
}
