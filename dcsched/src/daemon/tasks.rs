//! Array tasks. Clients name them by array index, the core by subtask id.

use super::authority::{Party, Verb};
use super::links::LinkId;
use super::{Daemon, Failed};
use dc_model::SubtaskId;
use dc_model::cluster::ToClient;
use dc_model::cluster::client::WhichJob;
use dc_model::job::Array;
use dcsched_core::cluster::{Event, JobId};
use dcsched_core::job::Phase;
use tracing::info;

impl Daemon {
    /// The number by which users know a subtask: its array index, or else its id.
    pub(super) fn shown_subtask(&self, job: JobId, subtask: SubtaskId) -> SubtaskId {
        self.known.arrays.get(&job).and_then(|array| array.index(subtask)).map_or(subtask, SubtaskId)
    }

    /// The inverse of [`Daemon::user_subtask_number`].
    pub(super) fn meant_subtask(&self, job: JobId, shown: SubtaskId) -> Option<SubtaskId> {
        self.known.arrays.get(&job).map_or(Some(shown), |array| array.subtask(shown.0))
    }

    pub(super) fn on_cancel_tasks(
        &mut self,
        link: LinkId,
        party: Party,
        request: u64,
        job: JobId,
        tasks: &Array,
    ) -> Result<(), Failed> {
        if self.which(link, request, WhichJob::Id(job)).is_none()
            || !self.may(link, party, request, Verb::Stop, Some(job))
        {
            return Ok(());
        }
        match self.unfinished_tasks(job, tasks) {
            Err(why) => self.refuse(link, request, why),
            Ok(subtasks) => {
                info!(job, tasks = subtasks.len(), uid = party.uid(), "cancel");
                let text = match subtasks.len() {
                    1 => format!("1 task of job {job} is cancelled"),
                    count => format!("{count} tasks of job {job} are cancelled"),
                };
                self.note_own_stop(link, job, Some(&subtasks))?;
                self.step(Event::CancelTasks { job, subtasks })?;
                self.answer_durably(link, &ToClient::Text { request, text });
            }
        }
        Ok(())
    }

    fn unfinished_tasks(&self, job: JobId, tasks: &Array) -> Result<Vec<SubtaskId>, &'static str> {
        let array = self.known.arrays.get(&job).ok_or("it is not an array")?;
        let view = self.core.job(job).filter(|view| view.status().is_none()).ok_or("it has ended already")?;
        let is_unfinished = |subtask: &SubtaskId| {
            let entry = view.job().and_then(|job| job.durable().entries.get(subtask.index()));
            entry.is_none_or(|entry| entry.is_unfinished() && entry.phase != Phase::Failed)
        };
        let (few, many) = if tasks.count() < array.count() { (tasks, array) } else { (array, tasks) };
        let common = few.indices().filter(|index| many.subtask(*index).is_some());
        let found: Vec<_> = common.filter_map(|index| array.subtask(index)).filter(is_unfinished).collect();
        if found.is_empty() { Err("no such task waits or runs: dcqueue -s lists them") } else { Ok(found) }
    }
}
