//! Notices that the scheduler adds to a script's output. Each is sent ahead of the launch or stop that it explains.

use crate::daemon::Daemon;
use dc_job::job::JobPhase;
use dc_model::job::FailurePolicy;
use dc_model::syntax::size::format_size;
use dc_model::wire::ToStarter;
use dc_model::{Attempt, JobUuid, StopReason, SubtaskId};
use dcsched_core::cluster::{JobId, NodeId};

impl Daemon {
    pub(crate) fn send_rerun_notice(
        &mut self,
        node: NodeId,
        id: JobId,
        subtask: SubtaskId,
        attempt: Attempt,
    ) {
        let Some(view) = self.core.jobs().get(id) else { return };
        let Some(lost) = view.interruption(subtask) else { return };
        let (here, there) = (self.node_name(node), self.node_name(lost.node));
        let shape =
            view.resource_request().shape.as_ref().filter(|_| view.follows_lack_of_memory(subtask, attempt));
        let why = match shape.and_then(|it| Some((it.memory.option(), it.memory.bytes()?))) {
            Some((option, bytes)) => {
                format!("was out of memory, and this one has {option}={}", format_size(bytes))
            }
            None => "was interrupted".to_owned(),
        };
        let text = format!("rerun {} of job {id} on {here}: the run on {there} {why}", lost.reruns);
        self.queue_for_starter(node, view.uuid(), &ToStarter::StderrNotice { subtask, attempt, text });
    }

    pub(crate) fn send_stop_notice(
        &mut self,
        node: NodeId,
        job: JobUuid,
        subtask: SubtaskId,
        attempt: Attempt,
    ) {
        let Some(view) = self.core.jobs().job_by_uuid(job).and_then(|id| self.core.jobs().get(id)) else {
            return;
        };
        let restarted = view.step_history().restarted_attempts(subtask);
        let text = match (view.phase(), view.node_of_lost_step(subtask, attempt)) {
            (JobPhase::Stopping(StopReason::TimeLimit), _) if view.is_script() => {
                format!("job {} has reached its time limit (-t), and is stopped", view.id)
            }
            (JobPhase::Running, Some(killed_on)) if restarted.contains(&attempt) => format!(
                "job {} is stopped: a task of srun was killed on {}; it restarts from its first line ({} of {})",
                view.id,
                self.node_name(killed_on),
                restarted.len(),
                FailurePolicy::default().restarts
            ),
            (JobPhase::Running, Some(lost)) => {
                let then = match view.resource_request().no_requeue {
                    true => "it does not run again (--no-requeue)",
                    false => "it runs again from its beginning",
                };
                format!("job {} is stopped: an srun step has lost {}; {then}", view.id, self.node_name(lost))
            }
            _ => return,
        };
        self.queue_for_starter(node, job, &ToStarter::StderrNotice { subtask, attempt, text });
    }
}
