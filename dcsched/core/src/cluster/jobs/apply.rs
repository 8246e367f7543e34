//! Passes events to a job and applies its actions: decisions go to the journal, launches to nodes, released cores to
//! other jobs.

use crate::cluster::state::durable::ReplayedJobState;
use crate::cluster::state::live_job::LiveJob;
use crate::cluster::{Cluster, ClusterAction, JobId, NodeId};
use dc_job::job::{ArchivedJobState, Job, JobAction, JobEvent, JobPhase, JobRules};
use dc_model::cluster::ClusterRecord;
use dc_model::{GiveUp, Tick};

impl Cluster {
    /// Passes one event to a job's state machine and applies the resulting actions.
    pub(crate) fn step_job(&mut self, now: Tick, id: JobId, event: JobEvent, out: &mut Vec<ClusterAction>) {
        self.step_job_with_events(now, id, [event], out);
    }

    /// Passes several events to a job's state machine in one step, and applies the resulting actions.
    pub(crate) fn step_job_with_events(
        &mut self,
        now: Tick,
        id: JobId,
        events: impl IntoIterator<Item = JobEvent>,
        out: &mut Vec<ClusterAction>,
    ) {
        if self.jobs.get(&id).is_some_and(|live| live.job.is_none() && live.ended_at.is_none()) {
            self.ensure_job_decoded(now, id, out);
        }
        let has_allocation = self.durable.allocations.contains_key(&id);
        let lacks_nodes = has_allocation && (self.must_change_nodes(id) || self.has_unready_node(id));
        let can_move = has_allocation && self.can_move_placeholder(id);
        let Some(entry) = self.durable.jobs.get(&id) else { return };
        let awaits_steps = entry.incidents.is_some() && self.has_steps_of_lost_run(id);
        let requeues_script = entry.resource_request.step.is_some() && self.does_step_loss_requeue_script(id);
        let is_suspended =
            self.durable.control.suspended_since(id, entry.resource_request.allocation).is_some();
        let Some(live) = self.jobs.get_mut(&id).filter(|live| live.ended_at.is_none()) else { return };
        let Some(job) = live.job.as_mut() else { return };
        job.set_held_subtasks(self.durable.control.held_tasks.get(&id));
        job.set_rules(JobRules {
            is_script: entry.resource_request.own_allocation.is_some() || job.spec().options.array.is_some(),
            no_requeue: entry.resource_request.no_requeue && !can_move,
            no_kill: entry.resource_request.no_kill,
            requeues_script,
            is_preempted: entry.is_run_preempted(),
            is_held: live.is_held_back || lacks_nodes || awaits_steps || is_suspended,
            ranks_max: entry
                .resource_request
                .ranks_max
                .filter(|_| job.spec().options.items.is_some() || job.spec().options.array.is_some()),
            attempt_min: entry.incidents().attempt_min,
        });
        entry
            .resource_request
            .task_time_s
            .into_iter()
            .for_each(|seconds| job.set_subtask_time_limit(seconds));
        if entry.resource_request.own_allocation.is_some() || !entry.incidents().lost_steps.is_empty() {
            self.scripts_to_check.insert(id);
        }
        let is_paused = job.is_paused();
        let mut actions = std::mem::take(&mut self.scratch_actions);
        job.step_all(now.saturating_sub(live.first_cores_at.unwrap_or(now)), events, &mut actions);
        let most = job.max_need().mem_bytes;
        self.needs_pass |= std::mem::replace(&mut live.mem_bytes_max, most) != most;
        for action in actions.drain(..) {
            self.apply_job_action(now, id, action, out);
        }
        self.scratch_actions = actions;
        self.release_task_allocations(now, id, out);
        self.acknowledge_gang_reports(id, out);
        self.downtime.mark_changed(id);
        self.update_job_demand(id);
        if is_paused {
            self.recheck_held_job(id);
        }
    }

    /// Updates whether the job is among the pending jobs, which could use more cores.
    pub(crate) fn update_job_demand(&mut self, id: JobId) {
        self.pending_jobs.mark_changed(id);
        let Some(live) = self.jobs.get_mut(&id) else { return };
        let needs_cores = live.ended_at.is_none() && !live.is_held_back && live.core_demand().cores > 0;
        if std::mem::replace(&mut live.needs_cores, needs_cores) == needs_cores {
            return;
        }
        if needs_cores {
            self.pending_jobs.insert(id);
            self.needs_pass = true;
        } else if !self.is_waiting_for_nodes(id) {
            self.pending_jobs.remove(&id);
        }
    }

    pub(crate) fn apply_job_action(
        &mut self,
        now: Tick,
        id: JobId,
        action: JobAction,
        out: &mut Vec<ClusterAction>,
    ) {
        match action {
            JobAction::Append { seq: job_seq, record } => {
                if let dc_model::Record::Ended { status } = &record {
                    // Journal the usage before the end, so that the charge is durable when the end is reported.
                    if let Some(subqueue) = self.queue_index.subqueue_of(id) {
                        self.save_usage(subqueue.association, out);
                    }
                    self.record_job_end(now, id, *status, out);
                }
                if let dc_model::Record::Launched { subtask, attempt, .. } = record {
                    self.record_rerun_if_interrupted(id, subtask, attempt, out);
                }
                if let dc_model::Record::ResultLost { .. } = record {
                    self.jobs.entry(id).and_modify(|live| live.is_merge_requested = false);
                }
                self.on_task_record(id, &record);
                self.stop_steps_of_task(now, id, &record, out);
                self.preemption.checkpoint_marks.on_record(now, id, &record);
                self.append_to_journal(ClusterRecord::Job { job: id, record }, job_seq, out);
                self.unsynced_decisions.push_back((self.seq, id, job_seq));
            }
            JobAction::Interrupted { subtask, attempt, node } => {
                self.commit_record(ClusterRecord::Interrupted { job: id, subtask, attempt, node }, out);
            }
            JobAction::TasksLost { node } => _ = self.interrupt_script(id, node, out),
            JobAction::Sync => self.request_sync(out),
            JobAction::Launch { subtask, attempt, rank, mut placement, before, after } => {
                self.widen_placement_in_allocation(id, &mut placement);
                self.on_task_launch((id, subtask), &mut placement, out);
                self.occupy_for_launch(id, (subtask, attempt), &placement);
                let Some(node) = self.prepare_launch(now, id, placement.node_share, out) else { return };
                let launch =
                    ClusterAction::Launch { node, job: id, subtask, attempt, rank, placement, before, after };
                self.send_launch((id, node), (subtask, attempt), launch, out);
            }
            JobAction::LaunchGang { attempt, mut members, nodes, before } => {
                members
                    .iter_mut()
                    .for_each(|member| self.widen_placement_in_allocation(id, &mut member.placement));
                let Some(first) = members.first() else { return };
                let subtask = first.subtasks.first().copied().unwrap_or(dc_model::SubtaskId(0));
                self.occupy_for_launch(id, (subtask, attempt), &first.placement);
                if first.rank.0 == 0 {
                    self.occupy_for_gang(id, &nodes);
                }
                let Some(node) = self.prepare_launch(now, id, first.placement.node_share, out) else {
                    return;
                };
                let launch = ClusterAction::LaunchGang { node, job: id, attempt, members, nodes, before };
                self.send_launch((id, node), (subtask, attempt), launch, out);
            }
            JobAction::Stop { subtask, attempt, node_share, signal } => {
                let node = self.jobs.get(&id).and_then(|live| live.node_shares.node_of(node_share));
                let (Some(entry), Some(node)) = (self.durable.jobs.get(&id), node) else { return };
                if let Some(there) = self.nodes.get_mut(&node) {
                    there.stop_signals.entry(id).or_default().insert((subtask, attempt), signal);
                }
                let stop = ClusterAction::Stop { node, job: entry.uuid, subtask, attempt, signal };
                self.send_stop((id, node), (subtask, attempt), stop, out);
            }
            JobAction::DismissWorker { subtask, attempt, node_share } => {
                let node = self.jobs.get(&id).and_then(|live| live.node_shares.node_of(node_share));
                let (Some(entry), Some(node)) = (self.durable.jobs.get(&id), node) else { return };
                out.push(ClusterAction::DismissWorker { node, job: entry.uuid, subtask, attempt });
            }
            JobAction::RequestCheckpoint { subtask, attempt, node_share, within_ns } => {
                let node = self.jobs.get(&id).and_then(|live| live.node_shares.node_of(node_share));
                let (Some(entry), Some(node)) = (self.durable.jobs.get(&id), node) else { return };
                out.push(ClusterAction::RequestCheckpoint {
                    node,
                    job: entry.uuid,
                    subtask,
                    attempt,
                    within_ns,
                });
            }
            JobAction::CoresReleased { node_share, cores } => self.release_cores(id, node_share, &cores),
            // Starters are requested with the first launch on a node.
            JobAction::StartStarter => {}
            JobAction::Merge => {
                if let Some(live) = self.jobs.get_mut(&id) {
                    live.is_merge_requested = true;
                }
                out.push(ClusterAction::Merge { job: id });
            }
            JobAction::Finish { status } => self.on_job_finished(now, id, status, out),
        }
    }

    /// Records a launch in a node share and returns its node.
    fn prepare_launch(
        &mut self,
        now: Tick,
        id: JobId,
        node_share: u32,
        out: &mut Vec<ClusterAction>,
    ) -> Option<NodeId> {
        let live = self.jobs.get_mut(&id)?;
        let node = live.node_shares.node_of(node_share)?;
        live.node_shares.on_launch(node_share, now);
        live.grant_window.on_launch();
        self.downtime.on_launch(now, id);
        self.credit_delayed_launch(now, id, out);
        self.record_job_start(now, id, out);
        Some(node)
    }

    /// Requests a starter on a node if the job has none there.
    pub(crate) fn open_starters(&mut self, id: JobId, node: NodeId, out: &mut Vec<ClusterAction>) {
        if self.set_has_starter(id, node, true) {
            out.push(ClusterAction::OpenStarter { node, job: id });
            // The script's starter removes the TMPDIR that its steps use on this node.
            let continues =
                |script: &JobId| self.job(*script).is_some_and(|it| it.is_script() && it.job().is_some());
            let script = self
                .durable
                .jobs
                .get(&id)
                .and_then(|entry| entry.resource_request.allocation)
                .filter(continues);
            if let Some(job) = script.filter(|script| self.set_has_starter(*script, node, true)) {
                out.push(ClusterAction::OpenStarter { node, job });
            }
        }
    }

    /// Records when the job's first attempt ran: its time limit counts from there.
    pub(crate) fn record_job_start(&mut self, now: Tick, id: JobId, out: &mut Vec<ClusterAction>) {
        if self.durable.jobs.get(&id).is_some_and(|entry| entry.started_at.is_none()) {
            self.commit_record(ClusterRecord::JobBegan { job: id, at: now }, out);
            self.notify_dependents_of_start(id);
            self.open_starters_on_earlier_nodes(id, out);
            self.set_time_limit_deadline(now, id);
            // The end of a gap counts from here.
            self.needs_pass |= self.durable.jobs[&id].incidents().moves.gap.is_some();
        }
    }

    /// Sets the time limit deadline of a started job. Time without a running scheduler counts, unless the job was
    /// paused.
    pub(crate) fn set_time_limit_deadline(&mut self, now: Tick, id: JobId) {
        let Some(entry) = self.durable.jobs.get(&id) else { return };
        let (started_at, limit_ns) = (entry.started_at, entry.resource_request.time_limit_ns);
        let due = started_at.zip(limit_ns).map(|(started_at, ns)| started_at.min(now).saturating_add(ns));
        self.update_job_deadline(id, |live| live.time_limit_deadline = due);
    }

    /// Changes one of a job's deadlines.
    pub(crate) fn update_job_deadline(&mut self, id: JobId, change: impl FnOnce(&mut LiveJob)) {
        let Some(live) = self.jobs.get_mut(&id) else { return };
        let before = live.next_deadline();
        change(live);
        let after = live.next_deadline();
        if before != after {
            before.map(|due| self.job_deadlines.remove(&(due, id)));
            after.map(|due| self.job_deadlines.insert((due, id)));
            // The time limit of the job's allocation may have shared the removed entry.
            self.set_allocation_deadline(id);
        }
    }

    /// Returns cores of a node share to their pool.
    fn release_cores(&mut self, id: JobId, number: u32, released: &[u32]) {
        let released = self.jobs.get_mut(&id).and_then(|live| live.node_shares.release(number, released));
        let Some(released) = released else { return };
        self.give_back_share(id, released.node, &released.cores, released.memory_bytes);
        if released.has_left_node {
            self.remove_job_from_node(id, released.node);
        }
        self.update_free_node(released.node);
        // The cores of a script's own pool are of use to no other job.
        self.needs_pass |=
            !self.allocations.contains_key(&id) || self.is_array(id) || self.pending_jobs.contains(&id);
    }

    /// Removes a job's cores on a node, and abandons all attempts that it ran there.
    pub(crate) fn lose_node_shares(
        &mut self,
        now: Tick,
        id: JobId,
        node: NodeId,
        mut why: GiveUp,
        out: &mut Vec<ClusterAction>,
    ) {
        self.set_has_starter(id, node, false);
        let Some(live) = self.jobs.get_mut(&id) else { return };
        let mut events = Vec::new();
        for (number, node_share) in live.node_shares.remove_on_node(node) {
            self.give_back_share(id, node, &node_share.held_cores(), node_share.memory_bytes);
            events.push(JobEvent::NodeShareLost { node_share: number, why });
            // A starter is lost only once, however many node shares it had.
            why = GiveUp::NodeLost;
        }
        self.update_free_node(node);
        // All events at once: the job must not launch in one lost node share because another is gone.
        self.step_job_with_events(now, id, events, out);
        self.remove_job_from_node(id, node);
        if let Some(node) = self.nodes.get_mut(&node) {
            node.outstanding_ends.remove(&id);
        }
        self.needs_pass = true;
    }

    /// If a node has become usable or unusable for new work, notifies the jobs that have cores there.
    pub(crate) fn notify_node_usability(&mut self, now: Tick, node: NodeId, out: &mut Vec<ClusterAction>) {
        self.update_free_node(node);
        let usable = (self.is_node_ready(node), self.is_node_usable(node));
        let Some(live) = self.nodes.get_mut(&node).filter(|live| live.notified_usability != usable) else {
            return;
        };
        live.notified_usability = usable;
        for id in live.jobs.iter().copied().collect::<Vec<_>>() {
            self.step_job(now, id, self.node_usability_event(id, node), out);
        }
        self.needs_pass = true;
    }

    /// The event that tells a job whether it may launch on a node.
    pub(crate) fn node_usability_event(&self, id: JobId, node: NodeId) -> JobEvent {
        JobEvent::NodeWithdrawn {
            node,
            is_withdrawn: !self.is_node_usable_for(id, node) || self.has_node_refused(node, id),
        }
    }

    /// Releases the resources of a job whose end is durable, and archives the job.
    fn on_job_finished(&mut self, now: Tick, id: JobId, status: u8, out: &mut Vec<ClusterAction>) {
        self.update_job_deadline(id, |live| (live.orphan_deadline, live.time_limit_deadline) = (None, None));
        self.pending_jobs.remove(&id);
        self.unreconciled_jobs.remove(&id);
        let Some(entry) = self.durable.jobs.get(&id) else { return };
        let (uuid, remove, was_resumed) =
            (entry.uuid, !entry.keeps_files(), !entry.resource_request.resume_state.is_empty());
        let Some(live) = self.jobs.get_mut(&id) else { return };
        let past = live.job.as_ref().and_then(|job| ArchivedJobState::from_durable(job.durable()));
        let mut opened = std::mem::take(&mut live.starter_nodes);
        live.faults.iter_mut().for_each(|faults| opened.append(&mut faults.leftover_dir_nodes));
        self.archive_job(now, id, past);
        out.push(ClusterAction::Ended { job: id, status });
        if was_resumed && remove {
            opened.extend(self.nodes_with_files(id));
        }
        for node in opened {
            self.nodes.entry(node).and_modify(|node| {
                node.starter_jobs.remove(&id);
            });
            out.push(ClusterAction::CloseStarter { node, job: uuid, remove });
        }
        let Some(live) = self.jobs.get_mut(&id) else { return };
        for node_share in live.node_shares.take_all() {
            self.give_back_share(id, node_share.node, &node_share.held_cores(), node_share.memory_bytes);
            self.remove_job_from_node(id, node_share.node);
            self.update_free_node(node_share.node);
        }
        self.end_gather(now, id, out);
        self.leave_allocation(now, id, out);
        self.notify_dependents_of_end(id);
        self.needs_pass = true;
    }

    /// Handles the end of a job's starter on a node.
    pub(crate) fn on_starter_closed(
        &mut self,
        now: Tick,
        node: NodeId,
        uuid: dc_model::JobUuid,
        asked: bool,
        out: &mut Vec<ClusterAction>,
    ) {
        if asked {
            return;
        }
        match self.unfinished_job_by_uuid(uuid) {
            Ok(id) if self.is_before_first_launch(id, node) => {}
            Ok(id) => {
                self.jobs.entry(id).and_modify(|live| _ = live.faults_mut().leftover_dir_nodes.insert(node));
                // A node that is just back may have lost the starter at any time of its absence.
                if let Some(since) = self.nodes.get(&node).and_then(|live| live.away_since) {
                    self.credit_lost_attempts(now, id, node, since, out);
                }
                self.lose_starter(now, id, node, out);
            }
            // The node still has the directory of a job that has ended.
            Err(remove) => out.push(ClusterAction::CloseStarter { node, job: uuid, remove }),
        }
    }

    /// Remembers a job's directory on a node in which no starter has run, so that it is removed when the job ends.
    /// Launches that were in transit are repeated once the node has reported its attempts.
    pub(crate) fn on_unused_directory(
        &mut self,
        node: NodeId,
        uuid: dc_model::JobUuid,
        out: &mut Vec<ClusterAction>,
    ) {
        match self.unfinished_job_by_uuid(uuid) {
            Ok(id) => {
                _ = self
                    .jobs
                    .entry(id)
                    .and_modify(|live| _ = live.faults_mut().leftover_dir_nodes.insert(node))
            }
            Err(remove) => out.push(ClusterAction::CloseStarter { node, job: uuid, remove }),
        }
    }

    /// Returns the unfinished job with this UUID. If there is none, the error says whether nodes should remove the
    /// job's directories.
    pub(crate) fn unfinished_job_by_uuid(&self, uuid: dc_model::JobUuid) -> Result<JobId, bool> {
        let id = self.durable.job_by_uuid.get(&uuid).copied();
        let continues = |id: &JobId| self.jobs.get(id).is_some_and(|live| live.ended_at.is_none());
        let entry = id.and_then(|id| self.durable.jobs.get(&id));
        // After a restore, an unknown job may be younger than the backup.
        id.filter(continues)
            .ok_or(entry.map_or(self.durable.last_job_at_restore == 0, |entry| !entry.keeps_files()))
    }

    pub(crate) fn lose_starter(&mut self, now: Tick, id: JobId, node: NodeId, out: &mut Vec<ClusterAction>) {
        self.lose_node_shares(now, id, node, GiveUp::StarterLost, out);
        self.abandon_unreported_attempts(now, id, Some(node), out);
    }

    /// Recovers a job after replay: a job without decisions is queued, an unfinished one continues, an ended one is
    /// archived.
    pub(crate) fn recover_job(&mut self, now: Tick, id: JobId, out: &mut Vec<ClusterAction>) {
        let replayed = self.durable.jobs.get_mut(&id).and_then(|entry| entry.replayed.take());
        let Some(replayed) = replayed else {
            self.add_undecoded_job(now, id);
            return;
        };
        let replayed = match replayed {
            ReplayedJobState::Unfinished(open) => ArchivedJobState::from_durable(&open.1).ok_or(open),
            ReplayedJobState::Archived(past) => Ok(past),
        };
        let (spec, durable) = match replayed {
            Ok(past) => {
                self.jobs.insert(id, LiveJob::undecoded());
                self.reserve_step_number(id);
                return self.archive_job(now, id, Some(past));
            }
            Err(open) => *open,
        };
        let (phase, job) = (durable.phase, Job::from_durable(self.with_present_size(id, spec), durable));
        if phase == JobPhase::New {
            return self.start_job(now, id, job, out);
        }
        self.jobs.insert(id, LiveJob::new(job));
        self.enter_allocation(id);
        self.hold_back_if_waiting(id);
        self.set_orphan_deadline(now, id);
        self.set_time_limit_deadline(now, id);
        self.unreconciled_jobs.insert(id);
        self.suspect_stall(id, self.downtime.previous_scheduler_seen.unwrap_or(now), Default::default());
        let subtasks = self.durable.jobs[&id].incidents().stops.cancelled_subtasks();
        self.step_job_with_events(now, id, [JobEvent::Recover, JobEvent::Cancel { subtasks }], out);
    }

    pub(crate) fn start_job(&mut self, now: Tick, id: JobId, job: Job, out: &mut Vec<ClusterAction>) {
        self.jobs.insert(id, LiveJob::new(job));
        self.enter_allocation(id);
        self.hold_back_if_waiting(id);
        self.set_orphan_deadline(now, id);
        self.step_job(now, id, JobEvent::Begin, out);
    }

    /// Adds a job to the queue without decoding it: it stays stored as its submitted bytes.
    pub(crate) fn add_undecoded_job(&mut self, now: Tick, id: JobId) {
        if self.decode_spec.is_none() {
            return;
        }
        self.jobs.insert(id, LiveJob::undecoded());
        self.enter_allocation(id);
        self.set_orphan_deadline(now, id);
        if !self.hold_back_if_waiting(id) {
            self.enqueue_undecoded_job(id);
        }
    }

    /// Sets the deadline by which a client must subscribe to a job that is not detached.
    fn set_orphan_deadline(&mut self, now: Tick, id: JobId) {
        let detached = self.durable.jobs.get(&id).is_some_and(|entry| entry.resource_request.detached);
        let lost = self.config.client_lost_ns;
        self.update_job_deadline(id, |live| {
            live.orphan_deadline = (!detached).then(|| now.saturating_add(lost))
        });
    }
}
