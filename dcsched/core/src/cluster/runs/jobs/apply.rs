//! Passes events to a job and applies its actions: decisions go to the journal, launches to nodes, released cores to
//! other jobs.

use super::script::{self, has_unready_node, must_change_nodes};
use super::step_failure::{self, does_step_loss_requeue_script, has_steps_of_lost_run};
use super::{ended, resume, step, task_allocations, tasks};
use crate::cluster::Cluster;
use crate::cluster::planning::effects::Effects;
use crate::cluster::planning::placement::gres::widen_placement_in_allocation;
use crate::cluster::planning::priority::fair_share;
use crate::cluster::runs::downtime::outage;
use crate::cluster::runs::occupancy::{begin, end};
use dc_job::job::{JobAction, JobEvent, JobRules, next_block_check};
use dc_model::cluster::{ClusterRecord, Target};
use dc_model::{JobId, JobUuid, NodeId, Rank, Record, SubtaskId, Tick};
use dcsched_state::{ClusterAction, JobEntry, Tables};

/// Updates whether the job is among the pending jobs, which could use more cores.
fn update_job_demand(tables: &mut Tables, id: JobId) {
    tables.jobs.mark_changed(id);
    let live = &mut tables.jobs[id].live;
    let needs_cores = live.ended_at.is_none() && !live.is_held_back && live.core_demand().cores > 0;
    if live.needs_cores == needs_cores {
        return;
    }
    live.needs_cores = needs_cores;
    if needs_cores {
        tables.jobs.mark_pending(id);
        tables.pass.request_pass();
    } else if !tables.is_waiting_for_nodes(id) {
        tables.jobs.clear_pending(id);
    }
}

/// The cores and the memory of the next independent subtask that waits for cores.
fn next_subtask_size(job: &dc_job::job::Job) -> Option<(u32, u64)> {
    if job.spec().is_gang() {
        return None;
    }
    let demand = job.core_demand();
    if demand.cores > 0 { Some((demand.piece, demand.piece_mem_bytes)) } else { None }
}

/// Returns cores of a node share to their pool.
pub(crate) fn release_cores(tables: &mut Tables, id: JobId, number: u32, released: &[u32]) {
    let live = &mut tables.jobs[id].live;
    let Some(released) = live.node_shares.release(number, released) else { return };
    end::give_back_share(tables, id, released.node, &released.cores, released.memory_bytes);
    if released.has_left_node {
        tables.remove_job_from_node(id, released.node);
    }
    tables.update_free_node(released.node);
    // The cores of a script's own pool are of use to no other job.
    if !tables.allocations.has_own(id) || tables.jobs.is_pending(id) {
        tables.pass.request_pass();
    }
}

fn set_merge_requested(tables: &mut Tables, id: JobId, is_requested: bool) {
    let live = &mut tables.jobs[id].live;
    live.is_merge_requested = is_requested;
}

/// The rules that a job gets from its request and from the state of the cluster.
fn job_rules(tables: &Tables, id: JobId, entry: &JobEntry) -> JobRules {
    let request = &entry.resource_request;
    let has_allocation = tables.durable.allocations.contains_key(&id);
    let lacks_nodes = has_allocation && (must_change_nodes(tables, id) || has_unready_node(tables, id));
    let can_move = has_allocation && tables.can_move_placeholder(id);
    let awaits_steps = entry.incidents.is_some() && has_steps_of_lost_run(tables, id);
    let is_suspended = tables.durable.control.suspended_since(id, request.allocation).is_some()
        || tasks::is_in_suspended_task(tables, request);
    JobRules {
        is_script: entry.kind.runs_script(),
        no_requeue: request.no_requeue && !can_move,
        awaits_release: request.detached && request.waits.held != dc_model::cluster::Hold::No,
        no_kill: request.no_kill,
        requeues_script: request.step.is_some() && does_step_loss_requeue_script(tables, id),
        is_preempted: entry.is_run_preempted(),
        is_held: lacks_nodes || awaits_steps || is_suspended,
        ranks_max: request.ranks_max,
        attempt_min: entry.incidents().attempt_min,
    }
}

/// The node of a job's node share, and the UUID by which that node knows the job. `None` if the share is lost.
fn node_and_uuid(tables: &Tables, id: JobId, node_share: u32) -> Option<(NodeId, JobUuid)> {
    let view = tables.view_of(id);
    Some((view.node_of_share(node_share)?, view.uuid()))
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
        if let Some(live) = self.tables.jobs.live(id)
            && live.job.is_none()
            && live.ended_at.is_none()
        {
            self.ensure_job_decoded(now, id, out);
        }
        // An event from outside may name a job that has ended or is forgotten.
        let Some(entry) = self.tables.jobs.get(id) else { return };
        let mut rules = job_rules(&self.tables, id, entry);
        let entry = &mut self.tables.jobs[id];
        let live = &mut entry.live;
        if live.ended_at.is_some() {
            return;
        }
        let Some(job) = live.job.as_mut() else { return };
        rules.is_held |= live.is_held_back;
        if job.spec().options.items.is_none() && job.spec().options.array.is_none() {
            rules.ranks_max = None;
        }
        job.set_held_subtasks(self.tables.durable.control.held_tasks.get(&id));
        job.set_rules(rules);
        if let Some(seconds) = entry.resource_request.task_time_s {
            job.set_subtask_time_limit(seconds);
        }
        let is_paused = job.is_paused();
        let mut actions = std::mem::take(&mut self.scratch_actions);
        let job_time = now.saturating_sub(live.recovered_start.or(live.first_cores_at).unwrap_or(now));
        let demand_before = next_subtask_size(job);
        job.step_all(job_time, events, &mut actions);
        if let Some((cores_before, bytes_before)) = demand_before
            && let Some((cores, bytes)) = next_subtask_size(job)
            && (cores < cores_before || bytes < bytes_before)
        {
            // Free cores that were of no use to the last subtask may serve this one.
            self.tables.pass.request_pass();
        }
        let block_check = next_block_check(job).map(|due| now + due.saturating_sub(job_time));
        let has_other_check = live.block_check_deadline != block_check;
        let mem_bytes_max = job.max_need().mem_bytes;
        if live.mem_bytes_max != mem_bytes_max {
            self.tables.pass.request_pass();
        }
        live.mem_bytes_max = mem_bytes_max;
        if entry.resource_request.own_allocation.is_some() || !entry.incidents().lost_steps.is_empty() {
            self.tables.jobs.request_script_check(id);
        }
        if has_other_check {
            self.tables.update_job_deadline(id, |live| live.block_check_deadline = block_check);
        }
        for action in actions.drain(..) {
            self.apply_job_action(now, id, action, out);
        }
        self.scratch_actions = actions;
        self.release_task_allocations(now, id, out);
        self.acknowledge_gang_reports(id, out);
        self.deferred_ends.on_job_changed(id);
        self.downtime.mark_changed(id);
        update_job_demand(&mut self.tables, id);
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
                match record {
                    Record::Ended { status } => {
                        // Journal the usage before the end, so that the charge is durable when the end is reported.
                        if let Some(subqueue) = self.tables.queue_index.subqueue_of(id) {
                            let association = subqueue.association;
                            fair_share::save_usage(&mut self.tables, association, out);
                        }
                        let ended_at = self.reported_end.unwrap_or(now);
                        self.downtime.end_stall(&mut Effects::new(&mut self.tables, out), ended_at, id);
                        ended::record_job_end(&mut self.tables, ended_at, id, status, out);
                    }
                    Record::Launched { subtask, attempt, .. } => {
                        script::record_rerun_if_interrupted(&mut self.tables, id, subtask, attempt, out);
                        step::restart_step_numbers(&mut self.tables, id, subtask);
                    }
                    Record::Requeued { subtask } => {
                        script::on_task_rerun(&mut self.tables, id, subtask);
                        let applied = self.tables.on_ended_run_requeued(id, subtask);
                        assert!(applied.is_ok(), "the core proposed what cannot stand: {record:?}");
                    }
                    Record::ResultLost { .. } => set_merge_requested(&mut self.tables, id, false),
                    _ => {}
                }
                self.dependencies.on_task_record(&mut self.tables, now, id, &record);
                self.stop_steps_of_task(now, id, &record, out);
                tasks::on_task_record(&mut self.tables, id, &record, out);
                self.tables.jobs.track_attempt(now, id, &record);
                self.tables.journal.append(ClusterRecord::Job { job: id, record }, job_seq, out);
                self.unsynced_decisions.push(self.tables.journal.seq(), (id, job_seq));
            }
            JobAction::Interrupted { subtask, attempt, node } => {
                self.tables.commit_record(
                    ClusterRecord::Interrupted { job: id, subtask, attempt, node: NodeId(node) },
                    out,
                );
            }
            JobAction::TasksLost { node } => {
                step_failure::interrupt_script(&mut self.tables, id, NodeId(node), out);
            }
            JobAction::Sync => self.tables.journal.request_sync(out),
            JobAction::Launch { subtask, attempt, rank, mut placement, before, after } => {
                widen_placement_in_allocation(&self.tables, id, &mut placement);
                task_allocations::on_task_launch(&mut self.tables, id, subtask, &mut placement, out);
                begin::occupy_for_launch(&mut self.tables, id, (subtask, attempt), &placement);
                let Some(node) = self.prepare_launch(now, id, placement.node_share, out) else { return };
                let launch =
                    ClusterAction::Launch { node, job: id, subtask, attempt, rank, placement, before, after };
                let mut effects = Effects::new(&mut self.tables, out);
                self.held_launches.send_launch(&mut effects, (id, node), (subtask, attempt), launch);
            }
            JobAction::LaunchGang { attempt, mut members, nodes, before } => {
                for member in &mut members {
                    widen_placement_in_allocation(&self.tables, id, &mut member.placement);
                }
                let Some(first) = members.first() else { return };
                let subtask = first.subtasks.first().copied().unwrap_or(SubtaskId(0));
                begin::occupy_for_launch(&mut self.tables, id, (subtask, attempt), &first.placement);
                if first.rank == Rank(0) {
                    begin::occupy_for_gang(&mut self.tables, id, &nodes);
                }
                let Some(node) = self.prepare_launch(now, id, first.placement.node_share, out) else {
                    return;
                };
                let launch = ClusterAction::LaunchGang { node, job: id, attempt, members, nodes, before };
                let mut effects = Effects::new(&mut self.tables, out);
                self.held_launches.send_launch(&mut effects, (id, node), (subtask, attempt), launch);
            }
            JobAction::Stop { subtask, attempt, node_share, signal } => {
                if self.tables.is_attempt_running(id, subtask, attempt) {
                    self.end_suspension(now, Target::subtask(id, subtask), out);
                }
                let Some((node, job)) = node_and_uuid(&self.tables, id, node_share) else { return };
                if let Some(live_node) = self.tables.nodes.live_mut(node) {
                    live_node.stop_signals.entry(id).or_default().insert((subtask, attempt), signal);
                }
                let stop = ClusterAction::Stop { node, job, subtask, attempt, signal };
                let mut effects = Effects::new(&mut self.tables, out);
                self.held_launches.send_stop(&mut effects, (id, node), (subtask, attempt), stop);
            }
            JobAction::DismissWorker { subtask, attempt, node_share } => {
                let Some((node, job)) = node_and_uuid(&self.tables, id, node_share) else { return };
                out.push(ClusterAction::DismissWorker { node, job, subtask, attempt });
            }
            JobAction::RequestCheckpoint { subtask, attempt, node_share, within_ns } => {
                let Some((node, job)) = node_and_uuid(&self.tables, id, node_share) else { return };
                out.push(ClusterAction::RequestCheckpoint { node, job, subtask, attempt, within_ns });
            }
            JobAction::CoresReleased { node_share, cores } => {
                release_cores(&mut self.tables, id, node_share, &cores)
            }
            // Starters are requested with the first launch on a node.
            JobAction::StartStarter => {}
            JobAction::Merge => {
                set_merge_requested(&mut self.tables, id, true);
                out.push(ClusterAction::Merge { job: id });
            }
            JobAction::Finish { status } => {
                ended::finish_job(&mut self.tables, now, id, status, out);
                self.end_gather(now, id, out);
                self.leave_allocation(now, id, out);
                self.dependencies.notify_dependents_of_end(&self.tables, id);
                self.tables.pass.request_pass();
            }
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
        let live = &mut self.tables.jobs[id].live;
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
        let entry = &self.tables.jobs[id];
        if entry.started_at.is_some() {
            return;
        }
        self.tables.commit_record(ClusterRecord::JobBegan { job: id, at: now }, out);
        self.dependencies.notify_dependents_of_start(id);
        resume::open_starters_on_earlier_nodes(&mut self.tables, id, out);
        self.tables.set_time_limit_deadline(now, id);
        // The end of a gap counts from here.
        let entry = &self.tables.jobs[id];
        if entry.incidents().moves.gap.is_some() {
            self.tables.pass.request_pass();
        }
    }
}
