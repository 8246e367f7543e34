//! Applies a change of one job: hold, release, update and requeue.

use super::allocation::{self, STOPPED_BY_SIGTERM};
use super::held_tasks;
use crate::cluster::Cluster;
use crate::cluster::planning::admission::change::{check_change, is_script_at_time_limit};
use crate::cluster::planning::admission::resize::rank_limit;
use crate::cluster::planning::admission::{multi_queue, transfer};
use crate::cluster::planning::priority::multifactor::complete_move_to_top;
use crate::cluster::planning::priority::reindex::remove_from_queue_index;
use dc_job::job::{Job, JobEvent, JobPhase};
use dc_model::cluster::control::TaskChange;
use dc_model::cluster::{Change, ClusterRecord, Hold, Target};
use dc_model::{JobId, SubtaskId, Tick};
use dcsched_state::{ClusterAction, RenameJobFn, change_tasks};

impl Cluster {
    /// Enables renaming of jobs. Call before replay.
    #[must_use]
    pub fn with_job_renamer(mut self, rename: RenameJobFn) -> Self {
        self.tables.durable.rename = Some(rename);
        self
    }

    /// Changes a job that passes [`check_change`] and [`Cluster::check_transfers`].
    pub(crate) fn on_change(
        &mut self,
        now: Tick,
        id: JobId,
        mut change: Box<Change>,
        out: &mut Vec<ClusterAction>,
    ) {
        if check_change(&self.tables, id, &change).is_err() {
            return;
        }
        if let Some(ranks_max) = change.ranks_max {
            change.ranks_max = rank_limit(&self.tables, id, ranks_max).ok();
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
                change_tasks(&mut self.tables, id, subtasks, TaskChange::TimeLimit { seconds }, out);
            }
            if let Some(held) = change.held {
                self.set_task_holds(now, id, tasks, held, out);
            }
            let subtasks = if change.requeue { self.tables.running_tasks(id, tasks) } else { Vec::new() };
            change_tasks(&mut self.tables, id, subtasks.clone(), TaskChange::Requeued, out);
            return self.step_job(now, id, JobEvent::Requeue { subtasks }, out);
        }
        if change.top_rank.is_some() {
            complete_move_to_top(&self.tables, id, &mut change);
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
            remove_from_queue_index(&mut self.tables, id, out);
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
    pub(crate) fn try_requeue(&mut self, now: Tick, id: JobId, out: &mut Vec<ClusterAction>) -> bool {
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

    /// Rebuilds the state machine of an idle array whose tasks were plain subtasks, as a restart would.
    pub(crate) fn rebuild_resized_array(&mut self, now: Tick, id: JobId, out: &mut Vec<ClusterAction>) {
        let Some(old) = self.tables.decoded_job(id) else { return };
        let spec = self.tables.with_present_size(id, old.spec().clone());
        let job = Job::from_durable(spec, old.durable().clone());
        self.tables.jobs[id].live.set_job(job);
        self.step_job_with_events(
            now,
            id,
            [JobEvent::Recover, JobEvent::AbandonUnreported { node: None }],
            out,
        );
    }
}
