//! Batch scripts whose nodes fail: late ends, reruns, and moves to other nodes. docs/design/cluster-states.md has the table.

use super::allocation;
use crate::cluster::Cluster;
use dc_job::job::{JobEvent, JobPhase};
use dc_model::cluster::node::HeldAttempt;
use dc_model::cluster::{ClusterRecord, JobKind};
use dc_model::{Attempt, JobId, NodeId, StopReason, SubtaskId, Tick};
use dcsched_state::{ClusterAction, Tables};

/// Whether a script may not start on the nodes that it holds, and has to wait for nodes again.
pub(crate) fn must_change_nodes(tables: &Tables, id: JobId) -> bool {
    let Some(held) = tables.durable.allocations.get(&id) else { return false };
    if held.started_at.is_none() {
        return false;
    }
    let entry = &tables.jobs[id];
    let live = &tables.jobs[id].live;
    let is_bad = |node: &NodeId| !tables.is_node_in_service(*node) || tables.has_node_refused(*node, id);
    let is_unfit = live.is_held_back
        || held.missing_node_count() > 0
        || held.cpus_by_node.keys().any(is_bad)
        || (entry.started_at.is_some() && tables.awaits_rerun(id));
    is_unfit && !tables.is_moving_placeholder(id)
}

/// Whether a node that a script holds is not ready. A script starts on all its nodes or not at all.
pub(crate) fn has_unready_node(tables: &Tables, id: JobId) -> bool {
    let Some(held) = tables.allocation_cpus(id) else { return false };
    held.keys().any(|node| !tables.is_node_ready(*node)) && !tables.is_moving_placeholder(id)
}

pub(crate) fn record_rerun_if_interrupted(
    tables: &mut Tables,
    id: JobId,
    subtask: SubtaskId,
    attempt: Attempt,
    out: &mut Vec<ClusterAction>,
) {
    let entry = &tables.jobs[id];
    if let Some(interruption) = entry.incidents().interruptions.get(subtask)
        && let Some(lost) = interruption.attempt
        && lost < attempt
    {
        tables.commit_record(ClusterRecord::Rerun { job: id, subtask }, out);
        on_task_rerun(tables, id, subtask);
    }
}

/// Forgets that a step of a task's last run was out of memory, as the replay of the rerun's record does.
pub(crate) fn on_task_rerun(tables: &mut Tables, id: JobId, subtask: SubtaskId) {
    if let Some(array) = tables.decoded_array(id)
        && let Some(index) = array.index(subtask)
    {
        tables.on_task_rerun(id, index);
    }
}

/// Makes a running script wait for other nodes in place of those that are lost, unless the loss has ended its run.
fn replace_lost_nodes(tables: &mut Tables, id: JobId, out: &mut Vec<ClusterAction>) {
    if let Some(job) = tables.decoded_job(id)
        && let Some(script) = job.running(SubtaskId(0))
        && tables.has_lost_step(id, SubtaskId(0), script.attempt)
    {
        return;
    }
    let Some(held) = tables.allocation_cpus(id) else { return };
    let is_lost = |node: &NodeId| matches!(tables.durable.nodes.get(node), Some(record) if !record.is_up);
    let lost: Vec<NodeId> = held.keys().copied().filter(is_lost).collect();
    for node in lost {
        allocation::request_replacement_node(tables, id, node, out);
    }
}

impl Cluster {
    /// Takes back a script's abandoned attempts that a registering node lists as ended, so that their ends count. Not
    /// if a later attempt was launched.
    pub(crate) fn reinstate_attempts(
        &mut self,
        now: Tick,
        node: NodeId,
        id: JobId,
        held: &[HeldAttempt],
        out: &mut Vec<ClusterAction>,
    ) {
        let Some(view) = self.tables.job(id) else { return };
        if !view.is_script() {
            return;
        }
        let mut events = Vec::new();
        for &HeldAttempt { subtask, attempt, ended, .. } in held.iter().rev() {
            // The end of a run that has lost a step cannot count.
            if !ended || view.node_of_lost_step(subtask, attempt).is_some() {
                continue;
            }
            let interruption = view.interruption(subtask);
            let is_latest = match interruption {
                Some(interruption) => matches!(interruption.attempt, Some(lost) if lost <= attempt),
                // Without a recorded interruption, the attempt's launch record was lost in a crash of the scheduler.
                None => true,
            };
            if is_latest {
                events.push(JobEvent::Reinstated {
                    subtask,
                    attempt,
                    node: node.0,
                    is_last_sent: interruption.is_some(),
                });
            }
        }
        if events.is_empty() {
            return;
        }
        self.tables.jobs.mark_unreconciled(id);
        self.step_job_with_events(now, id, events, out);
    }

    /// Requeues scripts that must move, and replaces the lost nodes of those that run on.
    pub(crate) fn move_scripts_off_bad_nodes(&mut self, now: Tick, out: &mut Vec<ClusterAction>) {
        while let Some(id) = self.tables.jobs.pop_script_to_check() {
            self.stop_interrupted_runs(now, id, out);
            let Some(view) = self.tables.job(id) else { continue };
            if !must_change_nodes(&self.tables, id) || self.tables.is_being_requeued(id) {
                continue;
            }
            if self.tables.has_lost_placeholder(id) {
                self.stop_job(now, id, StopReason::Error, "all its nodes have failed".to_owned(), out);
            } else if view.kind() == JobKind::Interactive
                && view.phase() == JobPhase::Running
                && !self.tables.is_held_back(id)
                && matches!(view.job(), Some(job) if job.is_idle() && job.waiting_count() > 0)
            {
                // An srun or salloc cannot be requeued, and would keep its nodes without ever starting.
                let why = "one of its nodes has failed or was drained before it could start".to_owned();
                let live = &mut self.tables.jobs[id].live;
                live.faults_mut().is_node_down = true;
                self.stop_job(now, id, StopReason::Error, why, out);
            } else if !self.tables.has_active_attempts(id) {
                self.requeue_job(now, id, out);
            } else if view.phase() == JobPhase::Running {
                replace_lost_nodes(&mut self.tables, id, out);
            }
        }
    }
}
