//! The messages of preemption and of moves: requests to save, the fetching of checkpoints, and the lines for the victim's user.

use crate::daemon::Daemon;
use dc_model::cluster::{MoveCause, MoveNote, ToNode};
use dc_model::wire::ToStarter;
use dc_model::{Attempt, JobUuid, SubtaskId, VERSION_6};
use dcsched_core::cluster::{JobId, NodeId};
use tracing::info;

impl Daemon {
    fn supports_version_6(&self, node: NodeId) -> bool {
        self.node_facts.get(&node).is_some_and(|facts| facts.version >= VERSION_6)
    }

    pub(crate) fn request_checkpoint(
        &mut self,
        node: NodeId,
        job: JobUuid,
        (subtask, attempt): (SubtaskId, Attempt),
        within_ns: u64,
    ) {
        const SIGCONT: u8 = 18;
        let request = match self.supports_version_6(node) {
            true => ToStarter::Save { subtask, attempt, within_ms: within_ns / 1_000_000 },
            // An older node does not answer, so its ranks get the whole grace period.
            false => ToStarter::Signal {
                signal: SIGCONT,
                only: Some(subtask),
                leaders_only: true,
                wants_checkpoint: true,
            },
        };
        self.queue_for_starter(node, job, &request);
    }

    /// Notifies the user of a preempted job. The messages that stop the job follow.
    pub(crate) fn notify_preempted(&mut self, id: JobId, subtask: Option<SubtaskId>, by: JobId) {
        info!(job = id, subtask = subtask.map(|it| it.0), by, "preempted");
        let Some(view) = self.core.jobs().get(id) else { return };
        let then = match view.is_script() && view.resource_request().no_requeue {
            true => "it does not run again (--no-requeue)",
            false if self.core.jobs().protects_files(id) => {
                "it starts again only if it has written no files (--restarts)"
            }
            false => "it starts again when cores are free",
        };
        self.notify_victim(id, subtask, &format!("is preempted by job {by}; {then}"));
    }

    pub(crate) fn on_move_noted(&mut self, id: JobId, note: MoveNote) {
        self.replan_time_limit_warnings(id);
        let MoveNote::Stopped { subtask, cause, .. } = note else { return };
        info!(job = id, subtask = subtask.map(|it| it.0), ?cause, "moves");
        let is_script = self.core.jobs().get(id).is_some_and(|view| view.is_script());
        let what = match cause {
            MoveCause::Drain if is_script => {
                "has saved and leaves a drained node; it continues ahead of the queue, from the script's first line"
            }
            MoveCause::Drain => "has saved and leaves a drained node; it continues ahead of the queue",
            MoveCause::GapEnd => "stops at the end of its gap (--time-min); it continues when cores are free",
        };
        self.notify_victim(id, subtask, what);
    }

    /// Tells a user that `what` happens to a job or a subtask.
    fn notify_victim(&mut self, id: JobId, subtask: Option<SubtaskId>, what: &str) {
        let Some(view) = self.core.jobs().get(id) else { return };
        let Some(job) = view.job() else { return };
        let (uuid, is_script) = (view.uuid(), view.is_script());
        let running = match subtask {
            Some(subtask) => job.running(subtask).cloned().into_iter().collect(),
            None => job.all_running(),
        };
        let who = match subtask
            .map(|it| (it, job.spec().options.array.as_ref().and_then(|array| array.index(it))))
        {
            Some((_, Some(index))) => format!("task {id}_{index}"),
            Some((subtask, None)) => format!("subtask {subtask} of job {id}"),
            None => format!("job {id}"),
        };
        let text = format!("{who} {what}");
        for it in running.iter().filter(|_| is_script) {
            let remark =
                ToStarter::StderrNotice { subtask: it.subtask, attempt: it.attempt, text: text.clone() };
            self.queue_for_starter(it.placement.node, uuid, &remark);
        }
        if let Some(first) = running.first().filter(|_| !is_script) {
            self.send_notice_to_subscribers(first.placement.node, uuid, &text);
        }
    }

    /// Has the node fetch checkpoints before a preempted, moved or rebalanced subtask or MPI job is launched there. `prints_notice`: this
    /// subtask writes the notice to a detached job's output.
    pub(crate) fn prepare_restart_after_preemption(
        &mut self,
        node: NodeId,
        id: JobId,
        (subtask, attempt): (SubtaskId, Attempt),
        prints_notice: bool,
    ) {
        // After a restore too, a job's checkpoints may be on other nodes than those that it gets.
        let is_restored = id <= self.core.jobs().last_job_at_restore();
        let Some(view) = self.core.jobs().get(id).filter(|view| {
            let rebalances = view.job().is_some_and(|job| job.spec().options.rebalances());
            let has_restarted = !view.step_history().restarted_attempts(subtask).is_empty();
            (is_restored
                || rebalances
                || has_restarted
                || view.preemptions().count > 0
                || view.move_count() > 0)
                && attempt > Attempt(1)
        }) else {
            return;
        };
        let (uuid, past) = (view.uuid(), view.preemptions());
        let was_stopped =
            past.count > 0 && (past.subtasks.is_empty() || past.subtasks.contains_key(&subtask));
        if prints_notice && was_stopped && view.resource_request().detached && !view.is_script() {
            let text =
                format!("job {id} was preempted by job {}, and goes on on {}", past.by, self.node_name(node));
            self.queue_for_starter(node, uuid, &ToStarter::StderrNotice { subtask, attempt, text });
        }
        if self.supports_version_6(node) {
            self.broadcast_addresses_now();
            self.send_to_node(node, &ToNode::FetchCheckpoints { job: uuid });
        }
    }
}
