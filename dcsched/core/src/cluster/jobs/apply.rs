//! Passes events to a job and applies its actions: decisions go to the journal, launches to nodes, released cores to
//! other jobs.

use crate::cluster::Jobs;
use crate::cluster::Nodes;
use crate::cluster::Tables;
use crate::cluster::allocations::allocation;
use crate::cluster::allocations::task_allocations;
use crate::cluster::jobs::ended;
use crate::cluster::jobs::gather;
use crate::cluster::jobs::resume;
use crate::cluster::jobs::script;
use crate::cluster::jobs::step;
use crate::cluster::jobs::step_failure;
use crate::cluster::nodes::outage;
use crate::cluster::nodes::reconcile;
use crate::cluster::occupancy::begin;
use crate::cluster::occupancy::end;
use crate::cluster::priority::fair_share;
use crate::cluster::state::durable::ReplayedJobState;
use crate::cluster::state::live_job::LiveJob;
use crate::cluster::{Cluster, ClusterAction, JobId, JobKind, NodeId};
use dc_job::job::{ArchivedJobState, Job, JobAction, JobEvent, JobPhase, JobRules};
use dc_model::cluster::ClusterRecord;
use dc_model::{GiveUp, Tick};

impl Jobs<'_> {
    /// Returns the unfinished job with this UUID. If there is none, the error says whether nodes should remove the
    /// job's directories.
    pub(crate) fn unfinished_job_by_uuid(self, uuid: dc_model::JobUuid) -> Result<JobId, bool> {
        let id = self.durable.job_by_uuid.get(&uuid).copied();
        let continues = |id: &JobId| self.jobs.live.get(id).is_some_and(|live| live.ended_at.is_none());
        let entry = id.and_then(|id| self.durable.jobs.get(&id));
        // After a restore, an unknown job may be younger than the backup.
        id.filter(continues)
            .ok_or(entry.map_or(self.durable.last_job_at_restore == 0, |entry| !entry.keeps_files()))
    }
}

impl Nodes<'_> {
    /// The event that tells a job whether it may launch on a node.
    pub(crate) fn node_usability_event(self, id: JobId, node: NodeId) -> JobEvent {
        JobEvent::NodeWithdrawn {
            node,
            is_withdrawn: !self.is_node_usable_for(id, node) || self.has_node_refused(node, id),
        }
    }
}

impl Tables {
    /// Updates whether the job is among the pending jobs, which could use more cores.
    pub(crate) fn update_job_demand(&mut self, id: JobId) {
        self.jobs.pending.mark_changed(id);
        let Some(live) = self.jobs.live.get_mut(&id) else { return };
        let needs_cores = live.ended_at.is_none() && !live.is_held_back && live.core_demand().cores > 0;
        if std::mem::replace(&mut live.needs_cores, needs_cores) == needs_cores {
            return;
        }
        if needs_cores {
            self.jobs.pending.insert(id);
            self.pass.is_due = true;
        } else if !self.jobs().is_waiting_for_nodes(id) {
            self.jobs.pending.remove(&id);
        }
    }

    /// Requests a starter on a node if the job has none there.
    pub(crate) fn open_starters(&mut self, id: JobId, node: NodeId, out: &mut Vec<ClusterAction>) {
        if self.set_has_starter(id, node, true) {
            out.push(ClusterAction::OpenStarter { node, job: id });
            // The script's starter removes the TMPDIR that its steps use on this node.
            let continues = |script: &JobId| {
                self.jobs().get(*script).is_some_and(|it| it.kind().runs_script() && it.job().is_some())
            };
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
        let Some(live) = self.jobs.live.get_mut(&id) else { return };
        let before = live.next_deadline();
        change(live);
        let after = live.next_deadline();
        if before != after {
            before.map(|due| self.jobs.deadlines.remove(&(due, id)));
            after.map(|due| self.jobs.deadlines.insert((due, id)));
            // The time limit of the job's allocation may have shared the removed entry.
            self.set_allocation_deadline(id);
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

/// Returns cores of a node share to their pool.
fn release_cores(tables: &mut Tables, id: JobId, number: u32, released: &[u32]) {
    let released = tables.jobs.live.get_mut(&id).and_then(|live| live.node_shares.release(number, released));
    let Some(released) = released else { return };
    end::give_back_share(tables, id, released.node, &released.cores, released.memory_bytes);
    if released.has_left_node {
        tables.remove_job_from_node(id, released.node);
    }
    tables.update_free_node(released.node);
    // The cores of a script's own pool are of use to no other job.
    tables.pass.is_due |= !tables.allocations.has_own(id)
        || tables.jobs().decoded_kind(id) == Some(JobKind::Array)
        || tables.jobs.pending.contains(&id);
}

/// Remembers a job's directory on a node in which no starter has run, so that it is removed when the job ends.
/// Launches that were in transit are repeated once the node has reported its attempts.
pub(crate) fn on_unused_directory(
    tables: &mut Tables,
    node: NodeId,
    uuid: dc_model::JobUuid,
    out: &mut Vec<ClusterAction>,
) {
    match tables.jobs().unfinished_job_by_uuid(uuid) {
        Ok(id) => {
            _ = tables
                .jobs
                .live
                .entry(id)
                .and_modify(|live| _ = live.faults_mut().leftover_dir_nodes.insert(node))
        }
        Err(remove) => out.push(ClusterAction::CloseStarter { node, job: uuid, remove }),
    }
}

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
        if self.tables.jobs.live.get(&id).is_some_and(|live| live.job.is_none() && live.ended_at.is_none()) {
            self.ensure_job_decoded(now, id, out);
        }
        let has_allocation = self.tables.durable.allocations.contains_key(&id);
        let lacks_nodes = has_allocation
            && (self.tables.allocations().must_change_nodes(id)
                || self.tables.allocations().has_unready_node(id));
        let can_move = has_allocation && self.tables.allocations().can_move_placeholder(id);
        let Some(entry) = self.tables.durable.jobs.get(&id) else { return };
        let awaits_steps = entry.incidents.is_some() && self.tables.allocations().has_steps_of_lost_run(id);
        let requeues_script =
            entry.resource_request.step.is_some() && self.tables.jobs().does_step_loss_requeue_script(id);
        let is_suspended =
            self.tables.durable.control.suspended_since(id, entry.resource_request.allocation).is_some();
        let Some(live) = self.tables.jobs.live.get_mut(&id).filter(|live| live.ended_at.is_none()) else {
            return;
        };
        let Some(job) = live.job.as_mut() else { return };
        job.set_held_subtasks(self.tables.durable.control.held_tasks.get(&id));
        job.set_rules(JobRules {
            is_script: entry.kind.runs_script(),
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
            self.tables.jobs.scripts_to_check.insert(id);
        }
        let is_paused = job.is_paused();
        let mut actions = std::mem::take(&mut self.scratch_actions);
        job.step_all(now.saturating_sub(live.first_cores_at.unwrap_or(now)), events, &mut actions);
        let most = job.max_need().mem_bytes;
        self.tables.pass.is_due |= std::mem::replace(&mut live.mem_bytes_max, most) != most;
        for action in actions.drain(..) {
            self.apply_job_action(now, id, action, out);
        }
        self.scratch_actions = actions;
        self.release_task_allocations(now, id, out);
        self.acknowledge_gang_reports(id, out);
        self.downtime.mark_changed(id);
        self.tables.update_job_demand(id);
        if is_paused {
            self.dependencies.recheck_held_job(&self.tables, id);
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
                    if let Some(subqueue) = self.tables.queue_index.subqueue_of(id) {
                        let association = subqueue.association;
                        fair_share::save_usage(&mut self.tables, association, out);
                    }
                    let ended_at = self.reported_end.unwrap_or(now);
                    self.downtime.end_stall(&mut self.tables.effects(out), ended_at, id);
                    ended::record_job_end(&mut self.tables, ended_at, id, *status, out);
                }
                if let dc_model::Record::Launched { subtask, attempt, .. } = record {
                    script::record_rerun_if_interrupted(&mut self.tables, id, subtask, attempt, out);
                }
                if let dc_model::Record::ResultLost { .. } = record {
                    self.tables.jobs.live.entry(id).and_modify(|live| live.is_merge_requested = false);
                }
                self.dependencies.on_task_record(&self.tables, id, &record);
                let requests = step::stop_steps_of_task(&mut self.tables, id, &record);
                self.perform(now, requests, out);
                self.tables.jobs.checkpoints.on_record(now, id, &record);
                self.tables.journal.append(ClusterRecord::Job { job: id, record }, job_seq, out);
                self.unsynced_decisions.push(self.tables.journal.seq(), (id, job_seq));
            }
            JobAction::Interrupted { subtask, attempt, node } => {
                self.tables
                    .commit_record(ClusterRecord::Interrupted { job: id, subtask, attempt, node }, out);
            }
            JobAction::TasksLost { node } => {
                _ = step_failure::interrupt_script(&mut self.tables, id, node, out)
            }
            JobAction::Sync => self.tables.journal.request_sync(out),
            JobAction::Launch { subtask, attempt, rank, mut placement, before, after } => {
                self.tables.placement().widen_placement_in_allocation(id, &mut placement);
                task_allocations::on_task_launch(&mut self.tables, (id, subtask), &mut placement, out);
                begin::occupy_for_launch(&mut self.tables, id, (subtask, attempt), &placement);
                let Some(node) = self.prepare_launch(now, id, placement.node_share, out) else { return };
                let launch =
                    ClusterAction::Launch { node, job: id, subtask, attempt, rank, placement, before, after };
                self.held_launches.send_launch(
                    &mut self.tables.effects(out),
                    (id, node),
                    (subtask, attempt),
                    launch,
                );
            }
            JobAction::LaunchGang { attempt, mut members, nodes, before } => {
                members.iter_mut().for_each(|member| {
                    self.tables.placement().widen_placement_in_allocation(id, &mut member.placement)
                });
                let Some(first) = members.first() else { return };
                let subtask = first.subtasks.first().copied().unwrap_or(dc_model::SubtaskId(0));
                begin::occupy_for_launch(&mut self.tables, id, (subtask, attempt), &first.placement);
                if first.rank.0 == 0 {
                    begin::occupy_for_gang(&mut self.tables, id, &nodes);
                }
                let Some(node) = self.prepare_launch(now, id, first.placement.node_share, out) else {
                    return;
                };
                let launch = ClusterAction::LaunchGang { node, job: id, attempt, members, nodes, before };
                self.held_launches.send_launch(
                    &mut self.tables.effects(out),
                    (id, node),
                    (subtask, attempt),
                    launch,
                );
            }
            JobAction::Stop { subtask, attempt, node_share, signal } => {
                let node =
                    self.tables.jobs.live.get(&id).and_then(|live| live.node_shares.node_of(node_share));
                let (Some(entry), Some(node)) = (self.tables.durable.jobs.get(&id), node) else { return };
                if let Some(there) = self.tables.nodes.live.get_mut(&node) {
                    there.stop_signals.entry(id).or_default().insert((subtask, attempt), signal);
                }
                let stop = ClusterAction::Stop { node, job: entry.uuid, subtask, attempt, signal };
                self.held_launches.send_stop(
                    &mut self.tables.effects(out),
                    (id, node),
                    (subtask, attempt),
                    stop,
                );
            }
            JobAction::DismissWorker { subtask, attempt, node_share } => {
                let node =
                    self.tables.jobs.live.get(&id).and_then(|live| live.node_shares.node_of(node_share));
                let (Some(entry), Some(node)) = (self.tables.durable.jobs.get(&id), node) else { return };
                out.push(ClusterAction::DismissWorker { node, job: entry.uuid, subtask, attempt });
            }
            JobAction::RequestCheckpoint { subtask, attempt, node_share, within_ns } => {
                let node =
                    self.tables.jobs.live.get(&id).and_then(|live| live.node_shares.node_of(node_share));
                let (Some(entry), Some(node)) = (self.tables.durable.jobs.get(&id), node) else { return };
                out.push(ClusterAction::RequestCheckpoint {
                    node,
                    job: entry.uuid,
                    subtask,
                    attempt,
                    within_ns,
                });
            }
            JobAction::CoresReleased { node_share, cores } => {
                release_cores(&mut self.tables, id, node_share, &cores)
            }
            // Starters are requested with the first launch on a node.
            JobAction::StartStarter => {}
            JobAction::Merge => {
                if let Some(live) = self.tables.jobs.live.get_mut(&id) {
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
        let live = self.tables.jobs.live.get_mut(&id)?;
        let node = live.node_shares.node_of(node_share)?;
        live.node_shares.on_launch(node_share, now);
        live.grant_window.on_launch();
        self.downtime.on_launch(now, id);
        outage::credit_delayed_launch(&mut self.tables, now, id, out);
        self.record_job_start(now, id, out);
        Some(node)
    }

    /// Records when the job's first attempt ran: its time limit counts from there.
    pub(crate) fn record_job_start(&mut self, now: Tick, id: JobId, out: &mut Vec<ClusterAction>) {
        if self.tables.durable.jobs.get(&id).is_some_and(|entry| entry.started_at.is_none()) {
            self.tables.commit_record(ClusterRecord::JobBegan { job: id, at: now }, out);
            self.dependencies.notify_dependents_of_start(id);
            resume::open_starters_on_earlier_nodes(&mut self.tables, id, out);
            self.tables.set_time_limit_deadline(now, id);
            // The end of a gap counts from here.
            self.tables.pass.is_due |= self.tables.durable.jobs[&id].incidents().moves.gap.is_some();
        }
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
        self.tables.set_has_starter(id, node, false);
        let Some(live) = self.tables.jobs.live.get_mut(&id) else { return };
        let mut events = Vec::new();
        for (number, node_share) in live.node_shares.remove_on_node(node) {
            end::give_back_share(
                &mut self.tables,
                id,
                node,
                &node_share.held_cores(),
                node_share.memory_bytes,
            );
            events.push(JobEvent::NodeShareLost { node_share: number, why });
            // A starter is lost only once, however many node shares it had.
            why = GiveUp::NodeLost;
        }
        self.tables.update_free_node(node);
        // All events at once: the job must not launch in one lost node share because another is gone.
        self.step_job_with_events(now, id, events, out);
        self.tables.remove_job_from_node(id, node);
        if let Some(node) = self.tables.nodes.live.get_mut(&node) {
            node.outstanding_ends.remove(&id);
        }
        self.tables.pass.is_due = true;
    }

    /// If a node has become usable or unusable for new work, notifies the jobs that have cores there.
    pub(crate) fn notify_node_usability(&mut self, now: Tick, node: NodeId, out: &mut Vec<ClusterAction>) {
        self.tables.update_free_node(node);
        let usable = (self.tables.nodes().is_node_ready(node), self.tables.nodes().is_node_usable(node));
        let Some(live) =
            self.tables.nodes.live.get_mut(&node).filter(|live| live.notified_usability != usable)
        else {
            return;
        };
        live.notified_usability = usable;
        for id in live.jobs.iter().copied().collect::<Vec<_>>() {
            self.step_job(now, id, self.tables.nodes().node_usability_event(id, node), out);
        }
        self.tables.pass.is_due = true;
    }

    /// Releases the resources of a job whose end is durable, and archives the job.
    fn on_job_finished(&mut self, now: Tick, id: JobId, status: u8, out: &mut Vec<ClusterAction>) {
        self.tables
            .update_job_deadline(id, |live| (live.orphan_deadline, live.time_limit_deadline) = (None, None));
        self.tables.jobs.pending.remove(&id);
        self.tables.jobs.unreconciled.remove(&id);
        let Some(entry) = self.tables.durable.jobs.get(&id) else { return };
        let (uuid, remove, was_resumed) =
            (entry.uuid, !entry.keeps_files(), !entry.resource_request.resume_state.is_empty());
        let Some(live) = self.tables.jobs.live.get_mut(&id) else { return };
        let past = live.job.as_ref().and_then(|job| ArchivedJobState::from_durable(job.durable()));
        let mut opened = std::mem::take(&mut live.starter_nodes);
        live.faults.iter_mut().for_each(|faults| opened.append(&mut faults.leftover_dir_nodes));
        ended::archive_job(&mut self.tables, now, id, past);
        out.push(ClusterAction::Ended { job: id, status });
        if was_resumed && remove {
            opened.extend(self.tables.jobs().nodes_with_files(id));
        }
        for node in opened {
            self.tables.nodes.live.entry(node).and_modify(|node| {
                node.starter_jobs.remove(&id);
            });
            out.push(ClusterAction::CloseStarter { node, job: uuid, remove });
        }
        let Some(live) = self.tables.jobs.live.get_mut(&id) else { return };
        for node_share in live.node_shares.take_all() {
            end::give_back_share(
                &mut self.tables,
                id,
                node_share.node,
                &node_share.held_cores(),
                node_share.memory_bytes,
            );
            self.tables.remove_job_from_node(id, node_share.node);
            self.tables.update_free_node(node_share.node);
        }
        let requests = gather::end_gather(&mut self.tables, id);
        self.perform(now, requests, out);
        self.leave_allocation(now, id, out);
        self.dependencies.notify_dependents_of_end(&self.tables, id);
        self.tables.pass.is_due = true;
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
        match self.tables.jobs().unfinished_job_by_uuid(uuid) {
            Ok(id) if self.tables.nodes().is_before_first_launch(id, node) => {}
            Ok(id) => {
                self.tables
                    .jobs
                    .live
                    .entry(id)
                    .and_modify(|live| _ = live.faults_mut().leftover_dir_nodes.insert(node));
                // A node that is just back may have lost the starter at any time of its absence.
                if let Some(since) = self.tables.nodes.live.get(&node).and_then(|live| live.away_since) {
                    self.downtime.credit_lost_attempts(&mut self.tables.effects(out), now, id, node, since);
                }
                self.lose_starter(now, id, node, out);
            }
            // The node still has the directory of a job that has ended.
            Err(remove) => out.push(ClusterAction::CloseStarter { node, job: uuid, remove }),
        }
    }

    pub(crate) fn lose_starter(&mut self, now: Tick, id: JobId, node: NodeId, out: &mut Vec<ClusterAction>) {
        self.lose_node_shares(now, id, node, GiveUp::StarterLost, out);
        let requests = reconcile::abandon_unreported_attempts(&mut self.tables, id, Some(node));
        self.perform(now, requests, out);
    }

    /// Recovers a job after replay: a job without decisions is queued, an unfinished one continues, an ended one is
    /// archived.
    pub(crate) fn recover_job(&mut self, now: Tick, id: JobId, out: &mut Vec<ClusterAction>) {
        let replayed = self.tables.durable.jobs.get_mut(&id).and_then(|entry| entry.replayed.take());
        let Some(replayed) = replayed else {
            self.add_undecoded_job(now, id);
            return;
        };
        let replayed = match replayed {
            ReplayedJobState::Unfinished(open) => {
                self.tables.durable.complete_kind(id, &open.0);
                ArchivedJobState::from_durable(&open.1).ok_or(open)
            }
            ReplayedJobState::Archived(past) => Ok(past),
        };
        let (spec, durable) = match replayed {
            Ok(past) => {
                self.tables.jobs.live.insert(id, LiveJob::undecoded());
                step::reserve_step_number(&mut self.tables, id);
                return ended::archive_job(&mut self.tables, now, id, Some(past));
            }
            Err(open) => *open,
        };
        let (phase, job) =
            (durable.phase, Job::from_durable(self.tables.jobs().with_present_size(id, spec), durable));
        if phase == JobPhase::New {
            return self.start_job(now, id, job, out);
        }
        self.tables.jobs.live.insert(id, LiveJob::new(job));
        allocation::enter_allocation(&mut self.tables, id);
        self.hold_back_if_waiting(id);
        self.tables.set_orphan_deadline(now, id);
        self.tables.set_time_limit_deadline(now, id);
        self.tables.jobs.unreconciled.insert(id);
        self.downtime.suspect_stall(
            &self.tables,
            id,
            self.downtime.previous_scheduler_seen(now),
            Default::default(),
        );
        let subtasks = self.tables.durable.jobs[&id].incidents().stops.cancelled_subtasks();
        self.step_job_with_events(now, id, [JobEvent::Recover, JobEvent::Cancel { subtasks }], out);
    }

    pub(crate) fn start_job(&mut self, now: Tick, id: JobId, job: Job, out: &mut Vec<ClusterAction>) {
        self.tables.jobs.live.insert(id, LiveJob::new(job));
        allocation::enter_allocation(&mut self.tables, id);
        self.hold_back_if_waiting(id);
        self.tables.set_orphan_deadline(now, id);
        self.step_job(now, id, JobEvent::Begin, out);
    }

    /// Adds a job to the queue without decoding it: it stays stored as its submitted bytes.
    pub(crate) fn add_undecoded_job(&mut self, now: Tick, id: JobId) {
        if self.tables.jobs.decode_spec.is_none() {
            return;
        }
        self.tables.jobs.live.insert(id, LiveJob::undecoded());
        allocation::enter_allocation(&mut self.tables, id);
        self.tables.set_orphan_deadline(now, id);
        if !self.hold_back_if_waiting(id) {
            self.tables.enqueue_undecoded_job(id);
        }
    }
}
