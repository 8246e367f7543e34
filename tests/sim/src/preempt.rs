//! Runs with a queue that preempts: their policy, and the checks of the scheduler's victims.

use crate::checker::AttemptTrace;
use crate::random_jobs::{SimJob, job_uuid};
use crate::run::{ClusterSimulation, SECOND, SIGKILL};
use crate::starter::{SimStarter, SimStarterContext};
use crate::violation::ClusterViolation;
use crate::work::SimJobKind;
use dc_model::cluster::{ClusterRecord, StopNote};
use dc_model::{Attempt, Outcome, Record, SubtaskId};
use dcsched::sim::SimRng;
use dcsched_core::cluster::{QueuePolicy, SchedulingPolicy};

const URGENT_QUEUE: &str = "urgent";

pub fn preemption_policy() -> SchedulingPolicy {
    let queues = vec![
        QueuePolicy { name: "main".to_owned(), preempt_grace_ns: 2 * SECOND, ..QueuePolicy::default() },
        QueuePolicy { name: URGENT_QUEUE.to_owned(), preempts: vec![0], ..QueuePolicy::default() },
    ];
    SchedulingPolicy { queues, ..SchedulingPolicy::default() }
}

pub fn make_some_urgent(random: &mut SimRng, jobs: &mut [SimJob]) {
    jobs.iter_mut()
        .filter(|_| random.chance(400))
        .for_each(|job| job.request.scheduling.queue = URGENT_QUEUE.to_owned());
}

impl AttemptTrace {
    /// Whether a script has lost its step while it was being stopped.
    pub fn is_cut_short(&self) -> bool {
        self.has_lost_step && (self.is_preempted || self.is_requeued)
    }
}

impl SimStarter {
    /// Lets some scripts end before the signal of their stop: at once, or when their step is over.
    pub fn maybe_end_before_signal(
        &mut self,
        subtask: SubtaskId,
        attempt: Attempt,
        signal: u8,
        cx: &mut SimStarterContext,
    ) -> bool {
        let job = &cx.jobs[self.job];
        let may_end = signal != SIGKILL
            && self.paused_since().is_none()
            && job.work.kind.is_script()
            && job.client.dies_at.is_none();
        let Some(process) = self.processes.get_mut(&subtask).filter(|it| it.launch.attempt == attempt) else {
            return false;
        };
        let is_step_accepted = process.step.is_none_or(|step| cx.jobs[step].id.is_some());
        if !(may_end && process.ends_at.is_some() && is_step_accepted && cx.random.chance(400)) {
            return false;
        }
        (process.ends_at, process.steps_left) = (Some(cx.clock), 0);
        self.reap(cx);
        true
    }
}

impl ClusterSimulation {
    /// Checks that a script that ended by itself keeps its status, unless the stop has taken its step from it.
    /// [`ClusterViolation::Recomputed`] checks that it never runs again.
    pub fn check_own_ends(&mut self, at: usize, status: u8) {
        let (job, mut counts, mut violations) = (&self.jobs[at], Vec::new(), Vec::new());
        let stopped = self.checker.attempts_of_job(at).filter(|(_, run)| {
            (run.is_preempted || run.is_requeued) && !run.is_stopped_for_step && !run.is_out_of_memory
        });
        for (&key, run) in
            stopped.filter(|(_, run)| job.work.kind.is_script() && run.reported_at_seq.is_some())
        {
            let records = || self.disk.records.iter();
            let is_of_run = |subtask: &SubtaskId, attempt: &Attempt| (at, *subtask, *attempt) == key;
            let recorded = records().find_map(|it| match it {
                ClusterRecord::Job { job: id, record } if Some(*id) == job.id => match record {
                    Record::Done { subtask, attempt, .. } if is_of_run(subtask, attempt) => Some(0),
                    Record::AttemptFailed { subtask, attempt, outcome, .. }
                        if is_of_run(subtask, attempt) =>
                    {
                        Some(outcome.exit_status())
                    }
                    _ => None,
                },
                _ => None,
            });
            let is_noted = records().any(|it| {
                matches!(it, ClusterRecord::StopNoted { job: id, note: StopNote::Known { subtask, attempt } }
                    if Some(*id) == job.id && is_of_run(subtask, attempt))
            });
            // With `--no-requeue` a script ends for good when its node is lost; a later report cannot change that.
            if job.request.no_requeue
                && records().any(|it| *it == ClusterRecord::NodeLost { node: run.node_id })
            {
                continue;
            }
            if !run.has_lost_step {
                counts.push("scripts ended before their signal");
                let is_status_kept = recorded == run.exit_status
                    && (job.work.kind != SimJobKind::Script || run.exit_status == Some(status));
                violations.extend((!is_status_kept).then_some(ClusterViolation::OwnEndIgnored(key)));
            } else if is_noted || !self.faults.loses_nodes() {
                // With other faults the step may have failed before the stop.
                counts.push("scripts ended without their stopped step");
                violations.extend((recorded == Some(0)).then_some(ClusterViolation::StepNotDone(key)));
            }
        }
        counts.into_iter().for_each(|what| self.checker.count(what));
        violations.into_iter().for_each(|violation| self.checker.fail(violation));
    }

    /// Checks a preemption, and excuses the loss of its attempts. Their stops wait for the disk, as those of dcsched
    /// do.
    pub fn check_preemption(&mut self, record: &ClusterRecord) {
        let (ClusterRecord::Preempted { job, .. }
        | ClusterRecord::Changed { job, .. }
        | ClusterRecord::Job { job, .. }) = record
        else {
            return;
        };
        if !self.faults.preempts && !self.faults.features.moves_jobs() {
            return;
        }
        let Some(at) = self.job_index_of(*job) else { return };
        let script = self.jobs[at].parent_run;
        match record {
            ClusterRecord::Preempted { subtask, by, .. } => {
                let is_urgent = |at: usize| self.jobs[at].request.scheduling.queue == URGENT_QUEUE;
                let is_right =
                    !is_urgent(at) && script.is_none() && self.job_index_of(*by).is_some_and(is_urgent);
                self.checker.require(is_right, ClusterViolation::WronglyPreempted(at));
                self.checker.count(if subtask.is_some() { "subtasks preempted" } else { "jobs preempted" });
                for (_, run) in self
                    .checker
                    .attempts
                    .iter_mut()
                    .filter(|(key, _)| key.0 == at && subtask.is_none_or(|it| it == key.1))
                {
                    (run.is_excused, run.is_preempted) = (true, true);
                }
            }
            ClusterRecord::Job {
                record: Record::AttemptFailed { subtask, attempt, outcome, .. }, ..
            } => {
                let is_own = matches!(outcome, Outcome::Exited(_) | Outcome::OutOfMemory)
                    || self.jobs[at].request.no_requeue;
                let is_counted = !is_own
                    && self
                        .checker
                        .attempts
                        .get(&(at, *subtask, *attempt))
                        .is_some_and(|run| run.is_preempted);
                return self.checker.require(
                    !is_counted || self.faults.loses_nodes(),
                    ClusterViolation::PreemptionCounted(at),
                );
            }
            ClusterRecord::Changed { change, .. } if change.requeue => {}
            ClusterRecord::Job { record: Record::Stopping { .. }, .. } if script.is_some() => {}
            _ => return,
        }
        if let Some(scheduler) = &mut self.scheduler {
            scheduler.held_until_durable.insert(job_uuid(at), self.disk.records.len() + 1);
        }
    }
}
