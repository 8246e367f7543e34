//! Attempts that fail because their node's spool is full or cannot be written. They count as lost with that node, unless
//! the job needs more room than any node has. docs/design/node-states.md has the table.

use super::attempt_end::AttemptEnd;
use super::start_failure::{has_enough_other_nodes, suitable_cores};
use crate::cluster::Cluster;
use crate::cluster::runs::jobs::{allocation, step_failure};
use dc_model::cluster::JobKind;
use dc_model::{JobId, NodeId, Outcome, StopReason, SubtaskId, Tick};
use dcsched_state::{ClusterAction, Tables};

/// How often a subtask is repeated after a node has drained itself. Even then the job may be the cause.
const NODE_FAILURES_MAX: u32 = 8;
/// How often it is repeated if the node finds its disk sound, or the job's own files have filled it.
const DOUBTFUL_FAILURES_MAX: u32 = 3;

/// Whether a job that has started could go on with the nodes that `counts` accepts. Independent subtasks need only one.
fn can_go_on(tables: &Tables, id: JobId, counts: impl Fn(NodeId) -> bool) -> bool {
    if tables.is_script(id) || tables.is_decoded_gang(id) {
        return has_enough_other_nodes(tables, id, counts);
    }
    let suits = |node: &NodeId| counts(*node) && suitable_cores(tables, id, *node).is_some();
    tables.nodes.all_live().keys().any(suits)
}

/// Counts an attempt's spool failure, and keeps its job off that node. Returns whether the attempt is excused. A node
/// that finds its disk bad has drained itself before it reports the attempt.
pub(crate) fn excuse_attempt(tables: &mut Tables, end: &AttemptEnd) -> bool {
    let AttemptEnd { id, node, subtask, attempt, outcome, .. } = *end;
    let is_drained = !tables.is_node_in_service(node);
    let is_of_node = is_drained && outcome != Outcome::SPOOL_FILLED;
    // The script of a step would be requeued, and its next step would begin a new count.
    if tables.decoded_kind(id) == Some(JobKind::Step) {
        return is_of_node;
    }
    let has_other_nodes = can_go_on(tables, id, |other| other != node);
    let counted = if tables.is_decoded_gang(id) { SubtaskId(0) } else { subtask };
    let Some(live_node) = tables.nodes.live(node) else { return false };
    let live = &mut tables.jobs[id].live;
    let faults = live.faults_mut();
    // Only a resume ends this, so a job that has no other node must not wait for one of a node in service.
    if is_drained || has_other_nodes {
        faults.refused_by.insert(node, (live_node.incarnation, outcome.to_string()));
    }
    let failures = &mut faults.spool_failures;
    failures.has_filled_spool |= outcome == Outcome::SPOOL_FILLED;
    let counts = failures.by_subtask.entry(counted).or_default();
    if counts.last_attempt.replace(attempt) != Some(attempt) {
        if is_of_node {
            counts.of_nodes += 1;
        } else {
            counts.doubtful += 1;
        }
    }
    counts.of_nodes <= NODE_FAILURES_MAX
        && counts.doubtful <= DOUBTFUL_FAILURES_MAX
        && (has_other_nodes || !failures.has_filled_spool)
}

fn must_script_move(tables: &Tables, script: JobId, id: JobId, node: NodeId) -> bool {
    let Some((inner, outer)) = tables.job(id).zip(tables.job(script)) else { return false };
    let placement = tables.placement_of(script, inner.resource_request().parent_task());
    let has_filled = tables.jobs.live(id).is_some_and(|live| live.faults().spool_failures.has_filled_spool);
    inner.kind() != JobKind::Step
        && outer.kind().is_batch()
        && !outer.resource_request().no_requeue
        && !has_filled
        && placement.is_some_and(|placement| placement.node == node.0)
        && !can_go_on(tables, id, |_| true)
        && tables.nodes.all_live().keys().any(|other| tables.is_node_in_service(*other))
}

impl Cluster {
    /// Call when a job has lost the use of a node by its refusal or its spool. A job in a script gets another node for one
    /// that is drained. If that is the script's own and the job has no other, the script runs again elsewhere.
    pub(crate) fn on_node_unusable(
        &mut self,
        now: Tick,
        id: JobId,
        node: NodeId,
        out: &mut Vec<ClusterAction>,
    ) {
        if let Some(script) = self.tables.outer_job(id)
            && !self.tables.is_node_in_service(node)
        {
            allocation::request_replacement_node(&mut self.tables, script, node, out);
            if must_script_move(&self.tables, script, id, node) {
                step_failure::interrupt_script(&mut self.tables, id, node, out);
            }
        }
        self.tables.pass.request_pass();
        self.stop_if_out_of_spools(now, id, out);
    }

    /// Stops a job that has filled a spool, has work that waits, and has no node left. It would wait for ever.
    pub(crate) fn stop_if_out_of_spools(&mut self, now: Tick, id: JobId, out: &mut Vec<ClusterAction>) {
        let Some(job) = self.tables.decoded_job(id) else { return };
        let has_filled_spool = self.tables.jobs[id].live.faults().spool_failures.has_filled_spool;
        if has_filled_spool
            && job.unfinished_count() > job.all_running().len()
            && !can_go_on(&self.tables, id, |_| true)
        {
            self.stop_job(now, id, StopReason::Error, Outcome::SPOOL_FILLED.to_string(), out);
        }
    }
}
