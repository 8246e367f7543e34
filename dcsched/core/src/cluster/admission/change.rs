//! Changes of single jobs: hold, release, update and requeue.

use super::{multi_queue, transfer};
use crate::cluster::allocations::allocation;
use crate::cluster::allocations::allocation::STOPPED_BY_SIGTERM;
use crate::cluster::control::{held_tasks, tasks};
use crate::cluster::priority::policy::SECOND_NS;
use crate::cluster::{Cluster, ClusterAction, JobId, JobKind, Refusal, Tables, Target};
use dc_job::job::{JobEvent, JobPhase};
use dc_model::cluster::control::TaskChange;
use dc_model::cluster::{Change, ClusterRecord, Hold};
use dc_model::job::Array;
use dc_model::{StopReason, SubtaskId, Tick};

/// A function that returns a copy of an encoded job record with another job name. Must be deterministic.
pub type RenameJobFn = fn(&[u8], &str) -> Option<Vec<u8>>;

/// Whether a batch script is being stopped only because of its time limit. It can still be requeued, as its trap of
/// SIGTERM may do.
fn is_script_at_time_limit(tables: &Tables, id: JobId) -> bool {
    let Some(view) = tables.job(id) else { return false };
    let is_cancelled = matches!(tables.jobs.live(id), Some(live) if live.faults().is_cancelled_late);
    view.kind() == JobKind::Script
        && view.phase() == JobPhase::Stopping(StopReason::TimeLimit)
        && !is_cancelled
}

impl Tables {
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
    pub(crate) fn is_being_requeued(&self, id: JobId) -> bool {
        matches!(self.jobs.get(id), Some(entry) if entry.resource_request.waits.is_requeued)
    }

    /// Checks that a job can be held, released, updated or requeued as `change` asks.
    pub fn check_change(&self, id: JobId, change: &Change) -> Result<(), Refusal> {
        let Some(view) = self.job(id) else {
            return Err(format!("there is no job {id}").into());
        };
        if !self.is_unfinished(id) {
            let requeue =
                Change { requeue: true, held: change.held, tasks: change.tasks.clone(), ..Change::default() };
            if *change == requeue {
                return Ok(self.check_requeue_of_ended_job(id, change.tasks.as_ref())?);
            }
            return Err(format!("job {id} has ended, and cannot be changed: submit it again").into());
        }
        let is_late_requeue = change.requeue && is_script_at_time_limit(self, id);
        if !matches!(view.phase(), JobPhase::New | JobPhase::Running) && !is_late_requeue {
            return Err(format!("job {id} is ending, and cannot be changed any more").into());
        }
        if let Some(ranks_max) = change.ranks_max {
            return self.check_throttle_change(id, change, ranks_max);
        }
        if let Some(tasks) = &change.tasks {
            return self.check_task_change(id, change, tasks);
        }
        if change.no_requeue.is_some() && !view.kind().is_batch() {
            return Err(format!("job {id} is no batch script, so that requeue does not apply to it").into());
        }
        if change.size.is_some() {
            self.check_size_change(id)?;
        }
        let is_running = self.is_job_running(id);
        if change.top_rank.is_some() && is_running && view.kind() != JobKind::Array {
            return Err(format!("job {id} is running, and only a waiting job can be put on top").into());
        }
        if self.needs_waiting_job(id, change) && is_running && !change.requeue {
            return Err(format!(
                "job {id} is running, and only a waiting job can be changed in this way: dcctl requeue {id} stops and requeues it"
            ).into());
        }
        if change.requeue && view.kind() == JobKind::Interactive {
            return Err(format!(
                "job {id} belongs to an srun or salloc, which cannot run again: cancel it instead"
            )
            .into());
        }
        if change.requeue && view.kind() == JobKind::Step {
            let script = view.resource_request().allocation.unwrap_or(id);
            return Err(format!(
                "job {id} is a step, which runs again only with its script: requeue job {script}"
            )
            .into());
        }
        if change.requeue && !is_running {
            return Err(format!("job {id} waits already: only a job that runs can be requeued").into());
        }
        let task_time_ns = change.task_time_s.map(|seconds| u64::from(seconds) * SECOND_NS);
        // An operator may extend what runs beyond its queue's maximum. An array that has begun may run nothing.
        let is_idle_array = self.is_idle_array(id);
        if let Some(limit_ns) = change.time_limit_ns.or(task_time_ns)
            && change.ticket.is_none()
            && (!is_running || is_idle_array || change.requeue)
        {
            self.check_time_limit(id, limit_ns)?;
        }
        match &change.others {
            Some(others) => Ok(self.check_dependencies(&others.after, id)?),
            None => Ok(()),
        }
    }

    fn is_idle_array(&self, id: JobId) -> bool {
        let Some(view) = self.job(id) else { return false };
        matches!(view.job(), Some(job) if view.kind() == JobKind::Array && job.is_idle())
    }

    /// Whether this change can only be made to a job that waits.
    fn needs_waiting_job(&self, id: JobId, change: &Change) -> bool {
        // A restore from backup holds running jobs of any kind.
        let may_hold = self.is_script(id) || self.is_held_back(id);
        if change.held.is_some() && !may_hold {
            return true;
        }
        if change.ticket.is_some()
            && self.policy_hold_reason(id).is_none()
            && !(change.policy.is_some() && self.is_idle_array(id))
            && !self.resizes_waiting_tasks(id, change)
        {
            return true;
        }
        // An array that has begun may lose its dependencies, which frees the tasks that `aftercorr` blocks.
        let frees_tasks = self.job_kind(id) == Some(JobKind::Array)
            && matches!(&change.others, Some(others) if others.after.is_empty() && !others.is_singleton);
        change.begin_ns.is_some() || change.others.is_some() && !frees_tasks || change.name.is_some()
    }

    fn check_throttle_change(&self, id: JobId, change: &Change, ranks_max: u32) -> Result<(), Refusal> {
        self.rank_limit(id, ranks_max)?;
        if change.tasks.is_some()
            && let Some(spec) = self.spec_of(id)
            && spec.options.array.is_some()
        {
            return Err(format!("a throttle is that of the whole array: name it, as {id}").into());
        }
        let alone = Change { ranks_max: Some(ranks_max), tasks: change.tasks.clone(), ..Change::default() };
        if *change != alone {
            return Err("the throttle is changed by itself: give the other settings in a second command"
                .to_owned()
                .into());
        }
        Ok(())
    }

    fn check_task_change(&self, id: JobId, change: &Change, tasks: &Array) -> Result<(), Refusal> {
        let Change { requeue, held, task_time_s, .. } = *change;
        let allowed = Change { requeue, held, task_time_s, tasks: Some(tasks.clone()), ..Change::default() };
        if *change != allowed {
            return Err(format!(
                "the tasks of an array share all settings but their time limits and holds: name the whole array, as {id}"
            ).into());
        }
        if requeue {
            let ended = self.ended_runs(id, Some(tasks));
            if ended.is_empty() && self.running_tasks(id, tasks).is_empty() {
                return Err(format!(
                    "no such task of job {id} runs or has ended, and one that is being stopped must end first: dcqueue -s {id} lists them"
                )
                .into());
            }
            self.check_ended_runs_can_begin(id, &ended)?;
        } else if self.unfinished_tasks(id, Some(tasks)).is_empty() {
            return Err(format!("no such task of job {id} waits or runs: dcqueue -s {id} lists them").into());
        }
        if let Some(seconds) = task_time_s {
            self.check_task_time_limit(id, tasks, seconds)?;
        }
        Ok(())
    }
}

impl Cluster {
    /// Enables renaming of jobs. Call before replay.
    #[must_use]
    pub fn with_job_renamer(mut self, rename: RenameJobFn) -> Self {
        self.tables.durable.rename = Some(rename);
        self
    }

    /// Changes a job that passes [`Admission::check_change`] and [`Cluster::check_transfers`].
    pub(crate) fn on_change(
        &mut self,
        now: Tick,
        id: JobId,
        mut change: Box<Change>,
        out: &mut Vec<ClusterAction>,
    ) {
        if self.tables.check_change(id, &change).is_err() {
            return;
        }
        if let Some(ranks_max) = change.ranks_max {
            change.ranks_max = self.tables.rank_limit(id, ranks_max).ok();
            let mut subtasks = Vec::new();
            if let Some(released) = change.tasks.take()
                && let Some(job) = self.tables.decoded_job(id)
            {
                let count = job.spec().needs.len();
                let named = released.indices().take(count).map(SubtaskId);
                subtasks.extend(named.filter(|subtask| subtask.index() < count));
            }
            self.tables.commit_record(ClusterRecord::Changed { job: id, change }, out);
            return self.step_job(now, id, JobEvent::Requeue { subtasks }, out);
        }
        let ended =
            if change.requeue { self.tables.ended_runs(id, change.tasks.as_ref()) } else { Vec::new() };
        if !ended.is_empty() {
            self.requeue_ended_runs(now, id, ended, out);
            // Other named tasks may run.
            change.requeue = change.tasks.is_some();
            if *change == Change::default() {
                return;
            }
        }
        if let Some(tasks) = &change.tasks {
            if let Some(seconds) = change.task_time_s {
                let subtasks = self.tables.unfinished_tasks(id, Some(tasks));
                tasks::change_tasks(&mut self.tables, id, subtasks, TaskChange::TimeLimit { seconds }, out);
            }
            if let Some(held) = change.held {
                self.set_task_holds(now, id, tasks, held, out);
            }
            let subtasks = if change.requeue { self.tables.running_tasks(id, tasks) } else { Vec::new() };
            tasks::change_tasks(&mut self.tables, id, subtasks.clone(), TaskChange::Requeued, out);
            return self.step_job(now, id, JobEvent::Requeue { subtasks }, out);
        }
        if change.top_rank.is_some() {
            self.tables.complete_move_to_top(id, &mut change);
        }
        if transfer::transfer_job(&mut self.tables, id, &mut change, out).is_ok() {
            if change.held == Some(Hold::No) {
                held_tasks::release_all_tasks(&mut self.tables, id, out);
            }
            self.commit_change(now, id, change, out);
        }
    }

    /// Journals a complete change of a whole job, and acts on it.
    pub(crate) fn commit_change(
        &mut self,
        now: Tick,
        id: JobId,
        change: Box<Change>,
        out: &mut Vec<ClusterAction>,
    ) {
        self.dependencies.remove_from_name_index(&self.tables, id);
        let is_reordered = change.nice.is_some() || change.top_rank.is_some();
        if is_reordered {
            self.tables.queue_index.keep_waiting_time(id);
        }
        if is_reordered || change.priority.is_some() {
            self.tables.remove_from_queue_index(id, out);
        }
        // A shorter job may fit before a maintenance, in a gap or under a limit.
        if change.time_limit_ns.is_some() || change.task_time_s.is_some() {
            self.tables.pass.request_pass();
        }
        let is_resized = change.size.is_some();
        let had_plain_tasks = self.tables.is_array_of_subtasks(id);
        self.tables.commit_record(ClusterRecord::Changed { job: id, change }, out);
        if is_resized {
            self.tables.pass.drop_backfill_reservations(id);
            if had_plain_tasks {
                self.rebuild_resized_array(now, id, out);
            }
        }
        self.hold_back_if_waiting(id);
        self.tables.set_time_limit_deadline(now, id);
        self.tables.set_allocation_deadline(id);
        self.refresh_job_rules(now, id, out);
    }

    /// Lets a decoded job act on its changed rules, such as a hold.
    pub(crate) fn refresh_job_rules(&mut self, now: Tick, id: JobId, out: &mut Vec<ClusterAction>) {
        if self.tables.decoded_job(id).is_some() {
            self.step_job_with_events(now, id, [], out);
        }
    }

    /// Stops a requeued job's attempts and the jobs in its own allocation. Returns whether all of them have ended;
    /// its cores are free then.
    pub(super) fn try_requeue(&mut self, now: Tick, id: JobId, out: &mut Vec<ClusterAction>) -> bool {
        self.ensure_job_decoded(now, id, out);
        let inside: Vec<JobId> = self.tables.inner_jobs(id).collect();
        let live = &self.tables.jobs[id].live;
        let Some(job) = &live.job else { return false };
        let takes_back_stop = !job.is_paused() && is_script_at_time_limit(&self.tables, id);
        if job.durable().phase != JobPhase::Running && !takes_back_stop {
            return false;
        }
        if !job.is_paused() {
            if takes_back_stop {
                self.tables.jobs[id].live.faults_mut().failure_reason.clear();
            }
            self.end_suspension(now, Target::whole(id), out);
            self.step_job(now, id, JobEvent::Paused(true), out);
            let spares_steps = self.tables.stops_its_own_steps(id);
            for job in inside.into_iter().filter(|_| !spares_steps) {
                self.stop_job(now, job, STOPPED_BY_SIGTERM, format!("its script {id} was requeued"), out);
            }
            self.dependencies.recheck_held_job(&self.tables, id);
            return false;
        }
        if !job.is_idle() || !live.node_shares.is_empty() || !inside.is_empty() {
            if job.is_idle() && job.spec().options.failure.has_restart_files {
                self.stop_remaining_steps(now, id, &format!("its script {id} was requeued"), out);
            }
            return false;
        }
        self.tables.update_job_deadline(id, |live| live.time_limit_deadline = None);
        allocation::release_allocation_cores(&mut self.tables, id);

        multi_queue::remember_queue_of_run(&mut self.tables, id);
        self.tables.commit_record(ClusterRecord::Requeued { job: id }, out);
        self.step_job(now, id, JobEvent::Paused(false), out);
        true
    }

    pub(crate) fn requeue_job(&mut self, now: Tick, id: JobId, out: &mut Vec<ClusterAction>) {
        self.on_change(now, id, Box::new(Change { requeue: true, ..Change::default() }), out);
        self.resolve_dependencies(now, out);
    }
}

#[cfg(test)]
#[path = "change_tests.rs"]
mod tests;
