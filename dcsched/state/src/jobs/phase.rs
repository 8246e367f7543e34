//! Simple questions about what a job and its attempts are doing. The job may be unknown, undecoded or ended.

use crate::tables::Tables;
use dc_job::job::{Job, JobSpec, is_unfinished};
use dc_model::cluster::JobKind;
use dc_model::job::Array;
use dc_model::{Attempt, JobId, NodeId, Outcome, SubtaskId, Tick, exit};
use std::borrow::Cow;

impl Tables {
    pub fn is_script(&self, id: JobId) -> bool {
        matches!(self.job(id), Some(view) if view.is_script())
    }

    /// Returns the outcome to record for an attempt that has ended without being stopped by dc.
    pub fn effective_outcome(&self, id: JobId, subtask: SubtaskId, began: Tick, outcome: Outcome) -> Outcome {
        match outcome {
            Outcome::CANCELLED if self.decoded_kind(id) == Some(JobKind::Array) => {
                Outcome::Exited(exit::CANCELLED)
            }
            Outcome::Exited(_) if self.had_step_out_of_memory(id, subtask, began) => Outcome::OutOfMemory,
            Outcome::Exited(1) => match self.jobs.live(id) {
                Some(live) => live.faults().command_outcome.unwrap_or(outcome),
                None => outcome,
            },
            outcome => outcome,
        }
    }

    /// Whether a step of a script, or of the run of a task that `began` then, has run out of memory.
    fn had_step_out_of_memory(&self, id: JobId, subtask: SubtaskId, began: Tick) -> bool {
        let Some(entry) = self.jobs.get(id) else { return false };
        let incidents = entry.incidents();
        if incidents.tasks_out_of_memory.is_empty() {
            return incidents.has_step_out_of_memory && self.decoded_kind(id) != Some(JobKind::Array);
        }
        let Some(array) = self.decoded_array(id) else { return false };
        let Some(task) = array.index(subtask) else { return false };
        // `began` comes from the node's clock, so it decides only for an entry of release 0.4.0.
        let is_first_run = incidents.interruptions.get(subtask).is_none();
        matches!(incidents.tasks_out_of_memory.get(&task), Some(at) if is_first_run || *at > began)
    }

    /// Whether a script that is no array was interrupted, and has not been launched again.
    pub fn awaits_rerun(&self, id: JobId) -> bool {
        let Some(entry) = self.jobs.get(id) else { return false };
        !entry.incidents().interruptions.awaiting_rerun().is_empty()
            && self.decoded_kind(id) != Some(JobKind::Array)
    }

    /// Whether a script's allocation still includes this node. True for an array without an allocation, whose tasks
    /// hold the nodes that they run on.
    pub fn script_holds_node(&self, script: JobId, node: NodeId) -> bool {
        match self.allocation_cpus(script) {
            Some(held) => held.contains_key(&node),
            None => true,
        }
    }

    /// Returns a job's attempts that should run on a node. For a script this includes attempts from before a scheduler
    /// restart.
    pub fn expected_attempts_on(&self, id: JobId, node: NodeId) -> Vec<(SubtaskId, Attempt)> {
        let Some(live) = self.jobs.live(id) else { return Vec::new() };
        let Some(job) = &live.job else { return Vec::new() };
        let is_there = |node_share: u32| live.node_shares.node_of(node_share) == Some(node);
        let launched = job.attempts_launched_in(is_there);
        let mut expected: Vec<_> =
            launched.iter().map(|running| (running.subtask, running.attempt)).collect();
        if self.is_script(id) {
            expected.extend(job.unreported_attempts_on(node.0));
        }
        expected
    }

    pub fn is_attempt_running(&self, id: JobId, subtask: SubtaskId, attempt: Attempt) -> bool {
        let Some(job) = self.decoded_job(id) else { return false };
        let Some(running) = job.running(subtask) else { return false };
        running.attempt == attempt
    }

    /// Whether a job still accepts the reports of an attempt.
    pub fn is_attempt_current(&self, id: JobId, subtask: SubtaskId, attempt: Attempt) -> bool {
        let Some(job) = self.decoded_job(id) else { return false };
        job.accepts_reports_of(subtask, attempt)
    }

    /// Whether a job's attempts are the ranks of one MPI program.
    pub fn is_decoded_gang(&self, id: JobId) -> bool {
        let Some(job) = self.decoded_job(id) else { return false };
        job.spec().is_gang()
    }

    /// Whether a job is running: it has had cores since it was last queued.
    #[must_use]
    pub fn is_job_running(&self, id: JobId) -> bool {
        let mut has_started =
            matches!(self.durable.allocations.get(&id), Some(held) if held.started_at.is_some());
        if !has_started && let Some(view) = self.job(id) {
            let (cores, _) = view.cores_and_nodes();
            has_started = view.first_launch().is_some() || cores > 0;
        }
        has_started && !self.is_being_requeued(id)
    }

    /// Returns the running tasks of an array job among these indices, also on nodes that have not reported since a
    /// restart.
    #[must_use]
    pub fn running_tasks(&self, id: JobId, tasks: &Array) -> Vec<SubtaskId> {
        let Some(job) = self.decoded_job(id) else { return Vec::new() };
        let is_prelaunched =
            |subtask| matches!(job.running(subtask), Some(running) if running.predecessor.is_some());
        let mut subtasks = self.unfinished_tasks(id, Some(tasks));
        subtasks.retain(|subtask| job.can_requeue(*subtask) && !is_prelaunched(*subtask));
        subtasks
    }

    /// Whether a job is being stopped in order to be requeued.
    pub fn is_being_requeued(&self, id: JobId) -> bool {
        matches!(self.jobs.get(id), Some(entry) if entry.resource_request.waits.is_requeued)
    }

    /// Whether a job is known and has not been archived.
    pub fn is_unfinished(&self, id: JobId) -> bool {
        matches!(self.jobs.live(id), Some(live) if live.ended_at.is_none())
    }

    pub fn decoded_job(&self, id: JobId) -> Option<&Job> {
        self.jobs.live(id)?.job.as_deref()
    }

    /// The task indices of a decoded array.
    pub fn decoded_array(&self, id: JobId) -> Option<&Array> {
        self.decoded_job(id)?.spec().options.array.as_ref()
    }

    /// Whether an attempt of a job runs, or may have run since before the scheduler's restart.
    pub fn has_active_attempts(&self, id: JobId) -> bool {
        matches!(self.decoded_job(id), Some(job) if !job.is_idle())
    }

    /// Whether a job has cores in its node shares. What its allocation holds does not count.
    pub fn has_cores(&self, id: JobId) -> bool {
        matches!(self.jobs.live(id), Some(live) if live.node_shares.cores() > 0)
    }

    pub fn cores_on(&self, id: JobId, node: NodeId) -> u32 {
        match self.jobs.live(id) {
            Some(live) => live.node_shares.cores_on(node),
            None => 0,
        }
    }

    /// The subtasks that have ended among those that a requeue names. Without `tasks` it names all of an ended job, and
    /// only the running ones of another.
    #[must_use]
    pub fn ended_runs(&self, id: JobId, tasks: Option<&Array>) -> Vec<SubtaskId> {
        let has_ended = !self.is_unfinished(id);
        if !has_ended && tasks.is_none() {
            return Vec::new();
        }
        let Some(spec) = self.spec_of(id) else { return Vec::new() };
        let mut subtasks: Vec<SubtaskId> = match (tasks, &spec.options.array) {
            (None, _) => (0..spec.needs.len() as u32).map(SubtaskId).collect(),
            (Some(tasks), Some(array)) => array.subtasks_among(tasks).collect(),
            (Some(_), None) => Vec::new(),
        };
        if !has_ended {
            let Some(job) = self.decoded_job(id) else { return Vec::new() };
            subtasks.retain(|subtask| !is_unfinished(job.durable().subtasks[subtask.index()].phase));
        }
        subtasks
    }

    /// The spec of a job, which is decoded for the caller if need be.
    pub fn spec_of(&self, id: JobId) -> Option<Cow<'_, JobSpec>> {
        if let Some(job) = self.decoded_job(id) {
            return Some(Cow::Borrowed(job.spec()));
        }
        let entry = self.jobs.get(id)?;
        let decode_spec = self.jobs.spec_decoder()?;
        let spec = decode_spec(&entry.resource_request, &entry.record.bytes())?;
        Some(Cow::Owned(self.with_present_size(id, spec)))
    }

    pub fn enqueue_undecoded_job(&mut self, id: JobId) {
        let live = &mut self.jobs[id].live;
        live.needs_cores = true;
        self.jobs.mark_pending_undecoded(id);
    }

    /// Whether a job, or the script that it runs in, is suspended.
    #[must_use]
    pub fn is_suspended(&self, id: JobId) -> bool {
        if self.durable.control.suspended.is_empty() {
            return false;
        }
        let Some(view) = self.job(id) else { return false };
        view.suspended_since().is_some()
    }

    /// Whether a job fails instead of running again if it is stopped after it has written files, which a rerun would
    /// overwrite.
    #[must_use]
    pub fn protects_files(&self, id: JobId) -> bool {
        matches!(self.decoded_job(id), Some(job) if job.protects_files())
    }

    /// Whether this run of a script has lost a step.
    pub fn has_lost_step(&self, script: JobId, subtask: SubtaskId, attempt: Attempt) -> bool {
        matches!(self.job(script), Some(view) if view.node_of_lost_step(subtask, attempt).is_some())
    }

    pub fn is_held_back(&self, id: JobId) -> bool {
        matches!(self.jobs.live(id), Some(live) if live.is_held_back)
    }
}
