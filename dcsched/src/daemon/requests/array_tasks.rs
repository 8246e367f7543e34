//! Array tasks. Clients name them by array index, the core by subtask id.

use crate::daemon::net::authorization::{Permission, Principal};
use crate::daemon::net::connections::ConnectionId;
use crate::daemon::{Daemon, DaemonError};
use dc_job::job::SubtaskPhase;
use dc_model::SubtaskId;
use dc_model::cluster::ToClient;
use dc_model::cluster::client::JobRef;
use dc_model::job::Array;
use dcsched_core::cluster::{ClusterEvent, JobId};
use tracing::info;

impl Daemon {
    /// The number by which users know a subtask: its array index, or else its id.
    pub(crate) fn user_subtask_number(&self, job: JobId, subtask: SubtaskId) -> SubtaskId {
        self.job_cache.arrays.get(&job).and_then(|array| array.index(subtask)).map_or(subtask, SubtaskId)
    }

    /// Converts the number by which users know a subtask to its id; the inverse of [`Daemon::user_subtask_number`].
    pub(crate) fn subtask_from_user_number(&self, job: JobId, shown: SubtaskId) -> Option<SubtaskId> {
        self.job_cache.arrays.get(&job).map_or(Some(shown), |array| array.subtask(shown.0))
    }

    pub(crate) fn on_cancel_tasks(
        &mut self,
        connection: ConnectionId,
        principal: Principal,
        request: u64,
        job: JobId,
        tasks: &Array,
    ) -> Result<(), DaemonError> {
        if self.find_job_or_refuse(connection, request, JobRef::Id(job)).is_none()
            || !self.authorize_or_refuse(connection, principal, request, Permission::Stop, Some(job))
        {
            return Ok(());
        }
        match self.unfinished_tasks(job, tasks) {
            Err(why) => self.refuse_request(connection, request, why),
            Ok(subtasks) => {
                info!(job, tasks = subtasks.len(), uid = principal.uid(), "cancel");
                let text = match subtasks.len() {
                    1 => format!("1 task of job {job} is cancelled"),
                    count => format!("{count} tasks of job {job} are cancelled"),
                };
                self.record_self_stop(connection, job, Some(&subtasks))?;
                self.step_core(ClusterEvent::CancelTasks { job, subtasks })?;
                self.reply_when_durable(connection, &ToClient::Text { request, text });
            }
        }
        Ok(())
    }

    fn unfinished_tasks(&self, job: JobId, tasks: &Array) -> Result<Vec<SubtaskId>, &'static str> {
        let array = self.job_cache.arrays.get(&job).ok_or("it is not an array: give its number without _")?;
        let view =
            self.core.jobs().get(job).filter(|view| view.status().is_none()).ok_or("it has ended already")?;
        let is_unfinished = |subtask: &SubtaskId| {
            let entry = view.job().and_then(|job| job.durable().subtasks.get(subtask.index()));
            entry.is_none_or(|entry| entry.is_unfinished() && entry.phase != SubtaskPhase::Failed)
        };
        let (few, many) = if tasks.count() < array.count() { (tasks, array) } else { (array, tasks) };
        let common = few.indices().filter(|index| many.subtask(*index).is_some());
        let found: Vec<_> = common.filter_map(|index| array.subtask(index)).filter(is_unfinished).collect();
        if found.is_empty() { Err("no such task waits or runs: dcqueue -s lists them") } else { Ok(found) }
    }
}
