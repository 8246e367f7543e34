//! Scripts that cancel or requeue themselves. The command's answer can reach such a script before the signal does, and
//! its exit must not undo what it has asked for.

use crate::daemon::net::connections::ConnectionId;
use crate::daemon::{Daemon, DaemonError};
use dc_model::{SubtaskId, VERSION_7};
use dcsched_core::cluster::{ClusterEvent, JobId};

impl Daemon {
    /// If the client runs inside the job script that it asks to stop, records that the script is stopping itself. Call
    /// before a client's request stops a job or some of its tasks.
    pub(crate) fn record_self_stop(
        &mut self,
        connection: ConnectionId,
        job: JobId,
        tasks: Option<&[SubtaskId]>,
    ) -> Result<(), DaemonError> {
        if !self.core.jobs().get(job).is_some_and(|view| view.is_script() && view.job().is_some()) {
            return Ok(());
        }
        let caller = match self.protocol_version(connection) {
            // An older command does not say where it runs, so it may be any of the stopped scripts.
            ..VERSION_7 => Some((job, None)),
            _ => self
                .connections
                .get(connection)
                .and_then(|it| it.in_job)
                .and_then(|(id, task)| self.core.jobs().script_of(id, task)),
        };
        let subtasks = match (caller.filter(|(script, _)| *script == job), tasks) {
            (None, _) => Vec::new(),
            (Some((_, own)), None) => vec![own],
            (Some((_, own)), Some(tasks)) => {
                tasks.iter().copied().filter(|task| own.is_none_or(|own| own == *task)).map(Some).collect()
            }
        };
        subtasks.into_iter().try_for_each(|subtask| self.step_core(ClusterEvent::StopKnown { job, subtask }))
    }
}
