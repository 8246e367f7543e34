//! Stops a job or some of its tasks, on request or at the end of their reservation.

use crate::cluster::Cluster;
use crate::cluster::planning::demand::held_resources::is_scheduled_per_task;
use crate::cluster::planning::preemption::stop_notes;
use crate::cluster::planning::rules::site_rules::next_reservation_end;
use dc_job::job::{JobEvent, JobPhase, SubtaskPhase};
use dc_model::cluster::control::TaskChange;
use dc_model::cluster::{ClusterRecord, StopNote, Target};
use dc_model::{JobId, StopReason, SubtaskId, Tick, exit};
use dcsched_fit::SECOND_NS;
use dcsched_state::{ClusterAction, Tables, change_tasks};
use std::collections::BTreeMap;

/// Lowers the time limit of each running task of an array to the time that it has had. The other tasks keep waiting.
fn time_out_running_tasks(tables: &mut Tables, now: Tick, id: JobId, out: &mut Vec<ClusterAction>) {
    let live = &tables.jobs[id].live;
    let mut by_seconds: BTreeMap<u32, Vec<SubtaskId>> = BTreeMap::new();
    for running in live.job.iter().flat_map(|job| job.all_running()) {
        let launched_at =
            live.node_shares.get(running.placement.node_share).and_then(|share| share.last_launch);
        let ran_s = now.saturating_sub(launched_at.unwrap_or(now)) / SECOND_NS;
        by_seconds.entry(u32::try_from(ran_s).unwrap_or(u32::MAX).max(1)).or_default().push(running.subtask);
    }
    for (seconds, subtasks) in by_seconds {
        change_tasks(tables, id, subtasks, TaskChange::TimeLimit { seconds }, out);
    }
}

impl Cluster {
    /// Ends the merge of a job that is being stopped, if no client is doing that merge.
    pub(crate) fn abandon_merge(
        &mut self,
        now: Tick,
        id: JobId,
        new_stop: Option<StopReason>,
        out: &mut Vec<ClusterAction>,
    ) {
        let Some(view) = self.tables.job(id) else { return };
        if matches!(new_stop, None | Some(StopReason::TimeLimit))
            && view.job().is_none_or(|job| job.spec().merges_after_failure())
        {
            return;
        }
        if view.waits_for_merge()
            && view.subscriber_count() == 0
            && matches!(view.phase(), JobPhase::Stopping(_))
        {
            self.step_job(now, id, JobEvent::MergeEnded { status: exit::DC_ERROR }, out);
        }
    }

    /// Stops a job. `why` replaces earlier failures as the reported reason of its end.
    pub(crate) fn stop_job(
        &mut self,
        now: Tick,
        id: JobId,
        reason: StopReason,
        why: String,
        out: &mut Vec<ClusterAction>,
    ) {
        if let Some(live) = self.tables.jobs.live_mut(id) {
            let phase = live.state().map(|state| state.phase());
            if matches!(phase, None | Some(JobPhase::Running)) {
                live.faults_mut().failure_reason = why;
                live.faults_mut().is_cancelled_late = false;
            } else if phase == Some(JobPhase::Stopping(StopReason::TimeLimit))
                && reason != StopReason::TimeLimit
            {
                live.faults_mut().is_cancelled_late = true;
            }
        }
        self.end_suspension(now, Target::whole(id), out);
        stop_notes::on_step_stopping(&mut self.tables, id, out);
        self.step_job(now, id, JobEvent::Stop { reason }, out);
        self.abandon_merge(now, id, Some(reason), out);
    }

    /// Stops the jobs of reservations that are over, as at a time limit.
    pub(crate) fn stop_jobs_of_ended_reservations(&mut self, now: Tick, out: &mut Vec<ClusterAction>) {
        while let Some((end, at)) = next_reservation_end(&self.tables)
            && end <= now
        {
            let why = format!(
                "stopped at the end of reservation {}",
                self.tables.queue_index.policy().operator_reservations[at].name
            );
            let jobs: Vec<JobId> = self
                .tables
                .queue_index
                .jobs_in_reservations()
                .range((at, JobId::MIN)..(at + 1, JobId::MIN))
                .map(|(_, id)| *id)
                .collect();
            for id in jobs {
                self.tables.queue_index.remove_from_reservation(at, id);
                if is_scheduled_per_task(&self.tables, id) {
                    time_out_running_tasks(&mut self.tables, now, id, out);
                    continue;
                }
                self.stop_job(now, id, StopReason::TimeLimit, why.clone(), out);
                self.free_allocation(now, id, StopReason::TimeLimit, out);
            }
        }
    }

    /// Cancels tasks of an array. For running tasks only the request is journalled: their nodes report whether the
    /// signal came in time.
    pub(crate) fn cancel_tasks(
        &mut self,
        now: Tick,
        id: JobId,
        subtasks: Vec<SubtaskId>,
        out: &mut Vec<ClusterAction>,
    ) {
        let mut notes = Vec::new();
        if let Some(view) = self.tables.job(id)
            && let Some(job) = view.job()
            && view.phase() == JobPhase::Running
        {
            for &subtask in &subtasks {
                if let Some(entry) = job.durable().subtasks.get(subtask.index())
                    && entry.phase == SubtaskPhase::Computing
                {
                    notes.push(StopNote::Cancelled { subtask, attempt: entry.attempt });
                }
            }
        }
        for note in notes {
            self.tables.commit_record(ClusterRecord::StopNoted { job: id, note }, out);
        }
        self.step_job(now, id, JobEvent::Cancel { subtasks }, out);
    }
}
