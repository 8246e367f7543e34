//! Passes events to a job and applies its actions: decisions go to the journal, launches to nodes, released cores to
//! other jobs.

use super::durable::Replayed;
use super::job::LiveJob;
use super::{Action, Cluster, JobId, NodeId};
use crate::job::Rules;
use crate::job::{Action as JobAction, Event as JobEvent, Job, JobPhase, Past};
use dc_model::cluster::ClusterRecord;
use dc_model::{GiveUp, Tick};

impl Cluster {
    /// Passes one event to a job's state machine and applies the resulting actions.
    pub(super) fn step_job(&mut self, now: Tick, id: JobId, event: JobEvent, out: &mut Vec<Action>) {
        self.step_job_all(now, id, [event], out);
    }

    /// Passes several events to a job's state machine in one step, and applies the resulting actions.
    pub(super) fn step_job_all(
        &mut self,
        now: Tick,
        id: JobId,
        events: impl IntoIterator<Item = JobEvent>,
        out: &mut Vec<Action>,
    ) {
        if self.jobs.get(&id).is_some_and(|live| live.job.is_none() && live.ended.is_none()) {
            self.wake(now, id, out);
        }
        let has_allocation = self.durable.allocations.contains_key(&id);
        let lacks_nodes = has_allocation && (self.must_move(id) || self.awaits_held_nodes(id));
        let can_move = has_allocation && self.can_move_placeholder(id);
        let Some(kept) = self.durable.jobs.get(&id) else { return };
        let awaits_steps = kept.incidents.is_some() && self.has_steps_of_lost_run(id);
        let requeues_script = kept.wants.step.is_some() && self.requeues_script(id);
        let Some(live) = self.jobs.get_mut(&id).filter(|live| live.ended.is_none()) else { return };
        let Some(job) = live.job.as_mut() else { return };
        job.set_rules(Rules {
            is_script: kept.wants.holds.is_some() || job.spec().options.array.is_some(),
            no_requeue: kept.wants.no_requeue && !can_move,
            no_kill: kept.wants.no_kill,
            requeues_script,
            is_preempted: kept.is_run_preempted(),
            is_held: live.is_held_back || lacks_nodes || awaits_steps,
            attempt_min: kept.incidents().attempt_min,
        });
        kept.wants.task_time_s.into_iter().for_each(|seconds| job.set_task_time(seconds));
        if kept.wants.holds.is_some() || !kept.incidents().lost_steps.is_empty() {
            self.unsettled_scripts.insert(id);
        }
        let is_paused = job.is_paused();
        let mut actions = std::mem::take(&mut self.scratch);
        job.step_all(now.saturating_sub(live.began.unwrap_or(now)), events, &mut actions);
        let most = job.most().mem_bytes;
        self.is_dirty |= std::mem::replace(&mut live.mem_bytes_max, most) != most;
        for action in actions.drain(..) {
            self.carry_out(now, id, action, out);
        }
        self.scratch = actions;
        self.acknowledge_gang(id, out);
        self.downtime.touch(id);
        self.note_appetite(id);
        if is_paused {
            self.look_again(id);
        }
    }

    /// Updates whether the job is among the pending jobs, which could use more cores.
    pub(super) fn note_appetite(&mut self, id: JobId) {
        self.hungry.touch(id);
        let Some(live) = self.jobs.get_mut(&id) else { return };
        let is_hungry = live.ended.is_none() && !live.is_held_back && live.appetite().cores > 0;
        if std::mem::replace(&mut live.is_hungry, is_hungry) == is_hungry {
            return;
        }
        if is_hungry {
            self.hungry.insert(id);
            self.is_dirty = true;
        } else if !self.lacks_nodes(id) {
            self.hungry.remove(&id);
        }
    }

    pub(super) fn carry_out(&mut self, now: Tick, id: JobId, action: JobAction, out: &mut Vec<Action>) {
        match action {
            JobAction::Append { seq: job_seq, record } => {
                if let dc_model::Record::Ended { status } = &record {
                    // Journal the usage before the end, so that the charge is durable when the end is reported.
                    if let Some(line) = self.order.line_of(id) {
                        self.save_usage(line.payer, out);
                    }
                    self.note_over(now, id, *status, out);
                }
                if let dc_model::Record::Launched { subtask, attempt, .. } = record {
                    self.note_launched(id, subtask, attempt, out);
                }
                if let dc_model::Record::ResultLost { .. } = record {
                    self.jobs.entry(id).and_modify(|live| live.merge_asked = false);
                }
                self.note_task(id, &record);
                self.stop_steps_of_task(now, id, &record, out);
                if self.preemption.is_on() {
                    self.preemption.marks.on_record(now, id, &record);
                }
                self.append(ClusterRecord::Job { job: id, record }, job_seq, out);
                self.pending.push_back((self.seq, id, job_seq));
            }
            JobAction::Interrupted { subtask, attempt, node } => {
                self.commit(ClusterRecord::Interrupted { job: id, subtask, attempt, node }, out);
            }
            JobAction::TasksLost { node } => _ = self.interrupt_script(id, node, out),
            JobAction::Sync => self.ask_sync(out),
            JobAction::Launch { subtask, attempt, rank, mut placement, before, after } => {
                self.share_allocation(id, &mut placement);
                let Some(node) = self.on_launching(now, id, placement.part, out) else { return };
                out.push(Action::Launch { node, job: id, subtask, attempt, rank, placement, before, after });
            }
            JobAction::LaunchGang { attempt, mut members, nodes, before } => {
                members.iter_mut().for_each(|member| self.share_allocation(id, &mut member.placement));
                let part = members.first().map_or(0, |member| member.placement.part);
                let Some(node) = self.on_launching(now, id, part, out) else { return };
                out.push(Action::LaunchGang { node, job: id, attempt, members, nodes, before });
            }
            JobAction::Stop { subtask, attempt, part, signal } => {
                let node = self.jobs.get(&id).and_then(|live| live.parts.node_of(part));
                let (Some(kept), Some(node)) = (self.durable.jobs.get(&id), node) else { return };
                if let Some(there) = self.nodes.get_mut(&node) {
                    there.stops.entry(id).or_default().insert((subtask, attempt), signal);
                }
                out.push(Action::Stop { node, job: kept.uuid, subtask, attempt, signal });
            }
            JobAction::Dismiss { subtask, attempt, part } => {
                let node = self.jobs.get(&id).and_then(|live| live.parts.node_of(part));
                let (Some(kept), Some(node)) = (self.durable.jobs.get(&id), node) else { return };
                out.push(Action::Dismiss { node, job: kept.uuid, subtask, attempt });
            }
            JobAction::Released { part, cores } => self.release(id, part, &cores),
            // Starters are requested with the first launch on a node.
            JobAction::StartStarter => {}
            JobAction::Merge => {
                if let Some(live) = self.jobs.get_mut(&id) {
                    live.merge_asked = true;
                }
                out.push(Action::Merge { job: id });
            }
            JobAction::Finish { status } => self.on_finished(now, id, status, out),
        }
    }

    /// Records a launch in a node share and returns its node. Requests a starter there if the job has none.
    fn on_launching(&mut self, now: Tick, id: JobId, part: u32, out: &mut Vec<Action>) -> Option<NodeId> {
        let live = self.jobs.get_mut(&id)?;
        let node = live.parts.node_of(part)?;
        live.parts.on_launch(part, now);
        live.window.on_launch();
        self.downtime.on_launch(now, id);
        self.credit_delayed_launch(now, id, out);
        self.note_begun(now, id, out);
        if self.set_opened(id, node, true) {
            out.push(Action::Open { node, job: id });
            // The script's starter removes the TMPDIR that its steps use on this node.
            let goes_on =
                |script: &JobId| self.job(*script).is_some_and(|it| it.is_script() && it.job().is_some());
            let script = self.durable.jobs.get(&id).and_then(|kept| kept.wants.allocation).filter(goes_on);
            if let Some(job) = script.filter(|script| self.set_opened(*script, node, true)) {
                out.push(Action::Open { node, job });
            }
        }
        Some(node)
    }

    /// Records when the job's first attempt ran: its time limit counts from there.
    pub(super) fn note_begun(&mut self, now: Tick, id: JobId, out: &mut Vec<Action>) {
        if self.durable.jobs.get(&id).is_some_and(|kept| kept.began.is_none()) {
            self.commit(ClusterRecord::JobBegan { job: id, at: now }, out);
            self.note_other_begun(id);
            self.open_earlier_nodes(id, out);
            self.limit_time(now, id);
        }
    }

    /// Sets the time limit deadline of a started job. Time without a running scheduler counts, unless the job was
    /// paused.
    pub(super) fn limit_time(&mut self, now: Tick, id: JobId) {
        let Some(kept) = self.durable.jobs.get(&id) else { return };
        let (began, limit_ns) = (kept.began, kept.wants.time_limit_ns);
        let due = began.zip(limit_ns).map(|(began, ns)| began.min(now).saturating_add(ns));
        self.set_due(id, |live| live.time_due = due);
    }

    /// Changes one of a job's deadlines.
    pub(super) fn set_due(&mut self, id: JobId, change: impl FnOnce(&mut LiveJob)) {
        let Some(live) = self.jobs.get_mut(&id) else { return };
        let before = live.due();
        change(live);
        let after = live.due();
        if before != after {
            before.map(|due| self.due_jobs.remove(&(due, id)));
            after.map(|due| self.due_jobs.insert((due, id)));
            // The time limit of the job's allocation may have shared the removed entry.
            self.limit_allocation(id);
        }
    }

    /// Returns cores of a node share to their pool.
    fn release(&mut self, id: JobId, number: u32, released: &[u32]) {
        let released = self.jobs.get_mut(&id).and_then(|live| live.parts.release(number, released));
        let Some(released) = released else { return };
        if let Some(pool) = self.pool_mut(id, released.node) {
            pool.give_back(&released.cores, released.memory_bytes);
        }
        if released.has_left {
            self.leave_node(id, released.node);
        }
        self.note_room(released.node);
        self.is_dirty = true;
    }

    /// Removes a job's cores on a node, and abandons all attempts that it ran there.
    pub(super) fn lose_parts(
        &mut self,
        now: Tick,
        id: JobId,
        node: NodeId,
        mut why: GiveUp,
        out: &mut Vec<Action>,
    ) {
        self.set_opened(id, node, false);
        let Some(live) = self.jobs.get_mut(&id) else { return };
        let mut events = Vec::new();
        for (number, part) in live.parts.lose(node) {
            if let Some(pool) = self.pool_mut(id, node) {
                pool.give_back(&part.has(), part.memory_bytes);
            }
            events.push(JobEvent::PartLost { part: number, why });
            // A starter is lost only once, however many node shares it had.
            why = GiveUp::NodeLost;
        }
        self.note_room(node);
        // All events at once: the job must not launch in one lost node share because another is gone.
        self.step_job_all(now, id, events, out);
        self.leave_node(id, node);
        if let Some(node) = self.nodes.get_mut(&node) {
            node.outstanding.remove(&id);
        }
        self.is_dirty = true;
    }

    /// If a node has become usable or unusable for new work, notifies the jobs that have cores there.
    pub(super) fn tell_withdrawn(&mut self, now: Tick, node: NodeId, out: &mut Vec<Action>) {
        self.note_room(node);
        let usable = (self.is_ready(node), self.is_usable(node));
        let Some(live) = self.nodes.get_mut(&node).filter(|live| live.told_usable != usable) else { return };
        live.told_usable = usable;
        for id in live.jobs.iter().copied().collect::<Vec<_>>() {
            self.step_job(now, id, self.withdrawal(id, node), out);
        }
        self.is_dirty = true;
    }

    /// The event that tells a job whether it may launch on a node.
    pub(super) fn withdrawal(&self, id: JobId, node: NodeId) -> JobEvent {
        JobEvent::Withdrawn { node, is_withdrawn: !self.is_usable_for(id, node) || self.cannot_run(node, id) }
    }

    /// Releases the resources of a job whose end is durable, and archives the job.
    fn on_finished(&mut self, now: Tick, id: JobId, status: u8, out: &mut Vec<Action>) {
        self.set_due(id, |live| (live.orphan_due, live.time_due) = (None, None));
        self.hungry.remove(&id);
        self.uncertain.remove(&id);
        let Some(kept) = self.durable.jobs.get(&id) else { return };
        let (uuid, remove, was_resumed) = (kept.uuid, !kept.keeps_files(), !kept.wants.state.is_empty());
        let Some(live) = self.jobs.get_mut(&id) else { return };
        let past = live.job.as_ref().and_then(|job| Past::of(job.durable()));
        let mut opened = std::mem::take(&mut live.opened);
        live.faults.iter_mut().for_each(|faults| opened.append(&mut faults.left_on));
        self.put_away(now, id, past);
        out.push(Action::Ended { job: id, status });
        if was_resumed && remove {
            opened.extend(self.nodes_with_files(id));
        }
        for node in opened {
            self.nodes.entry(node).and_modify(|node| {
                node.opened.remove(&id);
            });
            out.push(Action::Close { node, job: uuid, remove });
        }
        let Some(live) = self.jobs.get_mut(&id) else { return };
        for part in live.parts.take_all() {
            if let Some(pool) = self.pool_mut(id, part.node) {
                pool.give_back(&part.has(), part.memory_bytes);
            }
            self.leave_node(id, part.node);
            self.note_room(part.node);
        }
        self.end_gather(now, id, out);
        self.leave_allocation(now, id, out);
        self.note_other_ended(id);
        self.is_dirty = true;
    }

    /// Handles the end of a job's starter on a node.
    pub(super) fn on_starter_closed(
        &mut self,
        now: Tick,
        node: NodeId,
        uuid: dc_model::JobUuid,
        asked: bool,
        out: &mut Vec<Action>,
    ) {
        if asked {
            return;
        }
        match self.open_job(uuid) {
            Ok(id) => {
                self.jobs.entry(id).and_modify(|live| _ = live.faults_mut().left_on.insert(node));
                self.lose_starter(now, id, node, out);
            }
            // The node still has the directory of a job that has ended.
            Err(remove) => out.push(Action::Close { node, job: uuid, remove }),
        }
    }

    /// Notes a job directory in which no starter has run, to be removed with the job. Launches that were in transit are
    /// repeated once the node has reported its attempts.
    pub(super) fn on_unused_directory(
        &mut self,
        node: NodeId,
        uuid: dc_model::JobUuid,
        out: &mut Vec<Action>,
    ) {
        match self.open_job(uuid) {
            Ok(id) => _ = self.jobs.entry(id).and_modify(|live| _ = live.faults_mut().left_on.insert(node)),
            Err(remove) => out.push(Action::Close { node, job: uuid, remove }),
        }
    }

    /// The job with this uuid, if it has not ended; else whether nodes should remove its directories.
    pub(super) fn open_job(&self, uuid: dc_model::JobUuid) -> Result<JobId, bool> {
        let id = self.durable.by_uuid.get(&uuid).copied();
        let goes_on = |id: &JobId| self.jobs.get(id).is_some_and(|live| live.ended.is_none());
        let kept = id.and_then(|id| self.durable.jobs.get(&id));
        // After a restore, an unknown job may be younger than the backup.
        id.filter(goes_on).ok_or(kept.map_or(self.durable.restored == 0, |kept| !kept.keeps_files()))
    }

    pub(super) fn lose_starter(&mut self, now: Tick, id: JobId, node: NodeId, out: &mut Vec<Action>) {
        self.lose_parts(now, id, node, GiveUp::StarterLost, out);
        self.give_up_unknown(now, id, Some(node), out);
    }

    /// Recovers a job after replay: a job without decisions is queued, an unfinished one continues, an ended one is
    /// archived.
    pub(super) fn take_up(&mut self, now: Tick, id: JobId, out: &mut Vec<Action>) {
        let replayed = self.durable.jobs.get_mut(&id).and_then(|kept| kept.replayed.take());
        let Some(replayed) = replayed else {
            self.put_to_sleep(now, id);
            return;
        };
        let replayed = match replayed {
            Replayed::Open(open) => Past::of(&open.1).ok_or(open),
            Replayed::Past(past) => Ok(past),
        };
        let (spec, durable) = match replayed {
            Ok(past) => {
                self.jobs.insert(id, LiveJob::asleep());
                self.count_step(id);
                return self.put_away(now, id, Some(past));
            }
            Err(open) => *open,
        };
        let (phase, job) = (durable.phase, Job::resumed(spec, durable));
        if phase == JobPhase::New {
            return self.begin(now, id, job, out);
        }
        self.jobs.insert(id, LiveJob::new(job));
        self.enter_allocation(id);
        self.hold_back(id);
        self.wait_for_followers(now, id);
        self.limit_time(now, id);
        self.uncertain.insert(id);
        self.suspect_standstill(id, self.downtime.last_run.unwrap_or(now), Default::default());
        let subtasks = self.durable.jobs[&id].incidents().stops.cancelled();
        self.step_job_all(now, id, [JobEvent::TakeUp, JobEvent::Cancel { subtasks }], out);
    }

    pub(super) fn begin(&mut self, now: Tick, id: JobId, job: Job, out: &mut Vec<Action>) {
        self.jobs.insert(id, LiveJob::new(job));
        self.enter_allocation(id);
        self.hold_back(id);
        self.wait_for_followers(now, id);
        self.step_job(now, id, JobEvent::Begin, out);
    }

    /// Queues a job as its submitted bytes.
    pub(super) fn put_to_sleep(&mut self, now: Tick, id: JobId) {
        if self.spec_of.is_none() {
            return;
        }
        self.jobs.insert(id, LiveJob::asleep());
        self.enter_allocation(id);
        self.wait_for_followers(now, id);
        if !self.hold_back(id) {
            self.fall_asleep(id);
        }
    }

    /// Sets the deadline by which a client must subscribe to a job that is not detached.
    fn wait_for_followers(&mut self, now: Tick, id: JobId) {
        let detached = self.durable.jobs.get(&id).is_some_and(|kept| kept.wants.detached);
        let lost = self.config.client_lost_ns;
        self.set_due(id, |live| live.orphan_due = (!detached).then(|| now.saturating_add(lost)));
    }
}
