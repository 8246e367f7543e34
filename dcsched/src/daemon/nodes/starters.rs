//! Where jobs have starters, the frames that are queued for them, and which of their reports are new.

use super::NodeLinks;
use super::stop_signals::StopSignal;
use crate::daemon::clock;
use crate::daemon::journal::SchedulerJournal;
use crate::daemon::net::connections::Connections;
use dc_job::job::SubtaskPhase;
use dc_model::cluster::ToNode;
use dc_model::wire::{AttemptLaunch, FrameBuffer, FromStarter, ToStarter};
use dc_model::{Attempt, JobUuid, SubtaskId};
use dcsched_core::cluster::{Cluster, JobId, JobView, NodeId};
use std::ops::RangeInclusive;
use tracing::error;

/// The frames queued for one starter are sent before the end of the loop iteration once they exceed this many bytes.
const STARTER_BATCH_BYTES: usize = 1 << 20;
/// The longest frame that a starter accepts.
pub(super) const FRAME_BYTES_MAX: usize = (15 << 20) - 64;

/// Decodes a starter's report, which must fill the frame.
pub fn decode_starter_report(frame: &[u8]) -> Result<FromStarter, String> {
    let mut buffer = FrameBuffer::default();
    buffer.push(frame);
    let report = match buffer.next_frame().map_err(|error| error.to_string())? {
        Some((kind, body)) => FromStarter::decode(kind, body).map_err(|error| error.to_string())?,
        None => return Err("the frame is truncated".to_owned()),
    };
    if buffer.has_partial_frame() { Err("extra bytes follow the frame".to_owned()) } else { Ok(report) }
}

/// The node on which a subtask's attempt runs. After a restart, the journal names it until the node reports.
pub fn node_of_subtask(view: &JobView<'_>, subtask: SubtaskId) -> Option<NodeId> {
    let job = view.job()?;
    let entry = job.durable().subtasks.get(subtask.index())?;
    if entry.phase == SubtaskPhase::Computing && job.is_unreported(subtask, entry.attempt) {
        return Some(NodeId(entry.node));
    }
    let running = job.running(subtask).filter(|running| running.predecessor.is_none())?;
    view.node_of_share(running.placement.node_share)
}

impl NodeLinks {
    pub fn has_starter(&self, job: JobId, node: NodeId) -> bool {
        matches!(self.starter_nodes.get(&job), Some(nodes) if nodes.contains(&node))
    }

    /// Whether a job that has not ended has been on any node since this scheduler started.
    pub fn has_reached_a_node(&self, job: JobId) -> bool {
        self.starter_nodes.contains_key(&job)
    }

    /// Has a node start a starter for a job. `open` is the message for that.
    pub fn open_starter(
        &mut self,
        connections: &mut Connections,
        node: NodeId,
        job: JobId,
        uuid: JobUuid,
        open: &ToNode,
    ) {
        self.flush_starter_outbox(connections, node, uuid);
        self.send_to_node(connections, node, open);
        self.starter_nodes.entry(job).or_default().insert(node);
        if let Some(since_ns) = self.output_clocks.since_ns(uuid) {
            self.queue_for_starter(connections, node, uuid, &ToStarter::OutputSince { since_ns });
        }
        if self.stop_signals.is_job_stopped(job) {
            self.queue_for_starter(connections, node, uuid, &StopSignal::Stop.to_message(None));
        }
    }

    /// Notes a starter that a node has listed after its registration, and that may have missed messages.
    pub fn on_starter_listed(&mut self, job: JobId, node: NodeId) {
        self.starter_nodes.entry(job).or_default().insert(node);
        self.sent_node_lists.reset_starter(job, node);
    }

    /// Tells a node to end a job's starter, and with `remove` to delete the job's directory.
    pub fn close_starter(
        &mut self,
        connections: &mut Connections,
        core: &Cluster,
        node: NodeId,
        job: JobUuid,
        remove: bool,
    ) {
        self.flush_starter_outbox(connections, node, job);
        self.remove_starter_node(core, node, job);
        let is_removed_later = !remove && core.tables().will_remove_directories(job);
        self.send_to_node(connections, node, &ToNode::Close { job, remove, is_removed_later });
    }

    /// Handles a node's answer to [`Self::close_starter`]. Orders that were queued since then are for the job's next
    /// starter there, so they stay.
    pub fn on_close_confirmed(&mut self, node: NodeId, job: JobUuid) {
        self.forget_forwarded_reports((job, node, 0)..=(job, node, u64::MAX));
    }

    /// Forgets a starter that has ended unasked, or that could not be started.
    pub fn forget_starter(&mut self, core: &Cluster, node: NodeId, job: JobUuid) {
        self.forget_forwarded_reports((job, node, 0)..=(job, node, u64::MAX));
        self.remove_starter_node(core, node, job);
        self.starter_outbox.remove(&(node, job));
        self.output_clocks.give_up_on_starter(job, node);
    }

    fn remove_starter_node(&mut self, core: &Cluster, node: NodeId, job: JobUuid) {
        if let Some(id) = core.tables().job_by_uuid(job)
            && let Some(nodes) = self.starter_nodes.get_mut(&id)
        {
            nodes.remove(&node);
        }
    }

    pub fn on_job_ended(&mut self, job: JobId, uuid: JobUuid) {
        self.stop_signals.on_job_ended(job);
        self.starter_nodes.remove(&job);
        self.sent_node_lists.on_ended(job);
        self.fences.on_ended(uuid);
        self.output_clocks.on_job_ended(uuid);
        self.forget_forwarded_reports((uuid, NodeId::MIN, 0)..=(uuid, NodeId::MAX, u64::MAX));
    }

    fn forget_forwarded_reports(&mut self, starters: RangeInclusive<(JobUuid, NodeId, u64)>) {
        while let Some((&starter, _)) = self.last_forwarded_reports.range(starters.clone()).next() {
            self.last_forwarded_reports.remove(&starter);
        }
    }

    /// Notes the number of a starter's report. Returns false for a repeated report, which subscribers have seen.
    pub fn note_report(
        &mut self,
        core: &Cluster,
        node: NodeId,
        job: JobUuid,
        starter: u64,
        seq: u64,
    ) -> bool {
        let newest = self.last_forwarded_reports.get(&(job, node, starter)).copied().unwrap_or(0);
        if seq > newest
            && let Some(id) = core.tables().job_by_uuid(job)
            && matches!(core.tables().job(id), Some(view) if view.status().is_none())
        {
            self.last_forwarded_reports.insert((job, node, starter), seq);
        }
        seq == 0 || seq > newest
    }

    /// Queues a frame for a starter, to be sent at the end of the loop iteration.
    pub fn queue_for_starter(
        &mut self,
        connections: &mut Connections,
        node: NodeId,
        job: JobUuid,
        message: &ToStarter,
    ) {
        if !self.is_connected(node) {
            return;
        }
        let mut frame = Vec::new();
        message.encode(&mut frame);
        if frame.len() > FRAME_BYTES_MAX {
            error!(%job, bytes = frame.len(), "a message to a node is too long to send");
            return;
        }
        if let Some(waiting) = self.starter_outbox.get(&(node, job))
            && waiting.len() + frame.len() > STARTER_BATCH_BYTES
        {
            self.flush_starter_outbox(connections, node, job);
        }
        self.starter_outbox.entry((node, job)).or_default().extend_from_slice(&frame);
    }

    /// Queues a frame for all starters of a job. Returns the number of nodes.
    pub fn queue_for_job_starters(
        &mut self,
        connections: &mut Connections,
        core: &Cluster,
        job: JobId,
        message: &ToStarter,
    ) -> usize {
        let Some(view) = core.tables().job(job) else { return 0 };
        let nodes = self.starter_nodes.get(&job).cloned().unwrap_or_default();
        for node in &nodes {
            self.queue_for_starter(connections, *node, view.uuid(), message);
        }
        nodes.len()
    }

    /// Passes a changed time limit on to an array's running tasks, or to those on one node.
    pub fn send_task_time_limit(
        &mut self,
        connections: &mut Connections,
        core: &Cluster,
        job: JobId,
        only_on: Option<NodeId>,
    ) {
        let Some(view) = core.tables().job(job) else { return };
        let of_array = view.resource_request().task_time_s.map(|seconds| ToStarter::TimeLimit { seconds });
        if core.tables().task_orders(job).is_empty() {
            match (of_array, only_on) {
                (Some(message), Some(node)) => {
                    self.queue_for_starter(connections, node, view.uuid(), &message)
                }
                (Some(message), None) => _ = self.queue_for_job_starters(connections, core, job, &message),
                (None, _) => {}
            }
            return;
        }
        // The array's limit would kill a task that has a longer one of its own, so each task gets its own order.
        let Some(machine) = view.job() else { return };
        for running in machine.all_running() {
            let Some((node, order)) = core.tables().task_order(job, running.subtask) else { continue };
            if matches!(only_on, Some(other) if other != node) {
                continue;
            }
            self.queue_for_starter(connections, node, view.uuid(), &ToStarter::Task(order));
        }
    }

    /// Keeps a job's queued frames back until the last record of the journal is durable.
    pub fn hold_frames_until_durable(&mut self, journal: &SchedulerJournal, job: JobUuid) {
        self.launch_marks.insert(job, journal.last_appended_record());
    }

    /// Keeps a job's queued frames back until the decisions of this loop iteration are durable. An order that stops ranks
    /// needs that: a scheduler that does not know its cause would run them again, or never let them continue.
    pub fn hold_frames_for_iteration(&mut self, job: JobUuid) {
        self.jobs_to_hold.insert(job);
    }

    /// Asks a node for the clock of the shared output files, if `launch` is the first of a job that has such files.
    pub fn ask_for_output_clock(
        &mut self,
        connections: &mut Connections,
        node: NodeId,
        job: JobUuid,
        launch: &AttemptLaunch,
    ) {
        let can_answer = self.is_connected(node);
        if self.output_clocks.on_launch(clock::now(), job, node, can_answer) {
            let question = ToStarter::ReadOutputClock(Box::new(launch.clone()));
            self.send_ahead_of_outbox(connections, node, job, &question);
        }
    }

    /// Passes a node's answer on to the job's starters, before the launches that have waited for it.
    pub fn on_output_clock(
        &mut self,
        connections: &mut Connections,
        core: &Cluster,
        node: NodeId,
        job: JobUuid,
        now_ns: u64,
    ) {
        if self.output_clocks.on_answer(job, node, now_ns)
            && let Some(id) = core.tables().job_by_uuid(job)
            && let Some(nodes) = self.starter_nodes.get(&id)
        {
            for node in nodes {
                self.send_ahead_of_outbox(
                    connections,
                    *node,
                    job,
                    &ToStarter::OutputSince { since_ns: now_ns },
                );
            }
        }
    }

    fn send_ahead_of_outbox(
        &self,
        connections: &mut Connections,
        node: NodeId,
        job: JobUuid,
        message: &ToStarter,
    ) {
        let mut frames = Vec::new();
        message.encode(&mut frames);
        self.send_to_node(connections, node, &ToNode::StarterFrames { job, frames });
    }

    /// Sends the queued frames of one starter.
    pub fn flush_starter_outbox(&mut self, connections: &mut Connections, node: NodeId, job: JobUuid) {
        if let Some(frames) = self.starter_outbox.remove(&(node, job)) {
            self.output_clocks.give_up(job);
            self.send_to_node(connections, node, &ToNode::StarterFrames { job, frames });
        }
    }

    /// Sends the queued frames of all starters, except those that wait for the journal or for the clock of their output.
    pub fn flush_all_starter_outboxes(&mut self, connections: &mut Connections, journal: &SchedulerJournal) {
        for job in std::mem::take(&mut self.jobs_to_hold) {
            self.hold_frames_until_durable(journal, job);
        }
        self.launch_marks.retain(|_, mark| !journal.is_durable(*mark));
        self.output_clocks.give_up_overdue(clock::now());
        for ((node, job), frames) in std::mem::take(&mut self.starter_outbox) {
            if self.launch_marks.contains_key(&job) || self.output_clocks.is_awaited(job) {
                self.starter_outbox.insert((node, job), frames);
            } else {
                self.send_to_node(connections, node, &ToNode::StarterFrames { job, frames });
            }
        }
    }

    /// Continues what a user's SIGSTOP has stopped of a script or task that is to end, so that it can save.
    pub fn continue_before_stop(
        &mut self,
        connections: &mut Connections,
        core: &Cluster,
        node: NodeId,
        uuid: JobUuid,
        (subtask, attempt): (SubtaskId, Attempt),
    ) {
        let signalled = self.stop_signals.signalled_jobs();
        if signalled.is_empty() {
            return;
        }
        let script = core.tables().job_by_uuid(uuid).and_then(|id| core.tables().job(id));
        let Some(script) = script.filter(|view| view.is_script()) else { return };
        let array = script.job().and_then(|job| job.spec().options.array.as_ref());
        let task = array.and_then(|array| array.index(subtask));
        for id in signalled {
            let Some(view) = core.tables().job(id) else { continue };
            let request = view.resource_request();
            let is_step = request.allocation == Some(script.id) && request.parent_task() == task;
            if (is_step || id == script.id && task.is_none()) && self.stop_signals.is_job_stopped(id) {
                self.stop_signals.on_sent(id, None, StopSignal::Continue);
                self.queue_for_job_starters(connections, core, id, &StopSignal::Continue.to_message(None));
            }
        }
        if self.stop_signals.is_attempt_stopped(script.id, subtask, attempt) {
            self.stop_signals.on_sent(script.id, Some((subtask, attempt)), StopSignal::Continue);
            self.queue_for_starter(connections, node, uuid, &StopSignal::Continue.to_message(Some(subtask)));
        }
    }

    /// Sends a node that has registered the last SIGSTOP or SIGCONT of each job and subtask, which it may have missed.
    pub fn resend_stop_signals(&mut self, connections: &mut Connections, core: &Cluster, node: NodeId) {
        for job in self.stop_signals.signalled_jobs() {
            let Some(view) = core.tables().job(job) else { continue };
            if !self.has_starter(job, node) {
                continue;
            }
            if let Some(signal) = self.stop_signals.last_to_all(job) {
                self.queue_for_starter(connections, node, view.uuid(), &signal.to_message(None));
            }
            for (subtask, attempt, signal) in self.stop_signals.last_to_attempts(job) {
                let running = view.job().and_then(|job| job.running(subtask));
                if matches!(running, Some(running) if running.attempt == attempt)
                    && node_of_subtask(&view, subtask) == Some(node)
                {
                    self.queue_for_starter(connections, node, view.uuid(), &signal.to_message(Some(subtask)));
                }
            }
        }
    }
}
