//! Jobs that fail to start on a node are tried on others. If they start there, the first node is to blame, and it is
//! drained once that has happened to several users. docs/design/cluster-states.md has the table.

use super::attempt_end::AttemptEnd;
use crate::cluster::Cluster;
use crate::cluster::planning::demand::features::meets_constraint;
use crate::cluster::planning::demand::node_fit::has_requested_gres;
use crate::cluster::planning::demand::queue_nodes::queue_has_node;
use crate::cluster::planning::demand::shape::fits_on_idle;
use crate::cluster::planning::preemption::preemptor;
use crate::cluster::runs::jobs::file_protection;
use dc_job::job::JobEvent;
use dc_model::{Attempt, JobId, JobUuid, LaunchStage, NodeId, Outcome, SubtaskId, Tick};
use dcsched_fit::ShapeDemand;
use dcsched_state::{ClusterAction, JobNodeFaults, Tables};

/// After failing to start on this many nodes, the job is taken to be at fault.
const START_FAILURE_NODES_MAX: usize = 8;
const FAILED_USERS_TO_DRAIN_NODE: usize = 2;
/// How long a job's failure to start counts against a node, in ns.
const NODE_BLAME_EXPIRY_NS: u64 = 3_600_000_000_000;
/// The outcome of an attempt whose launch was ordered, but which never started.
pub(crate) const UNSTARTED_OUTCOME: Outcome = Outcome::NotLaunched { stage: LaunchStage::Clone, errno: 0 };

/// The outcome of an attempt that was stopped before it had started. It waits again, unless it has lost a node and must
/// not be requeued.
pub(crate) fn outcome_of_stop_before_start(
    tables: &Tables,
    id: JobId,
    (subtask, attempt): (SubtaskId, Attempt),
) -> Outcome {
    const SIGTERM: u8 = 15;
    if tables.is_rerun_forbidden(id) && tables.has_lost_step(id, subtask, attempt) {
        Outcome::Signalled(SIGTERM)
    } else {
        UNSTARTED_OUTCOME
    }
}

/// The end event for an abandoned attempt, which does not count as a failure.
pub(crate) fn abandoned_end_event((subtask, attempt): (SubtaskId, Attempt), outcome: Outcome) -> JobEvent {
    JobEvent::Ended {
        subtask,
        attempt,
        outcome,
        ran_ns: 0,
        stopped: true,
        checkpoint: None,
        progress_cells: 0,
        result: None,
    }
}

/// Tells a job that it has lost the use of a node, and that these attempts have ended without having started.
pub(crate) fn unstarted_events(
    tables: &Tables,
    id: JobId,
    node: NodeId,
    attempts: Vec<(SubtaskId, Attempt)>,
) -> Vec<JobEvent> {
    let mut events = vec![tables.node_usability_event(id, node)];
    for attempt in attempts {
        events.push(abandoned_end_event(attempt, UNSTARTED_OUTCOME));
    }
    events
}

/// Whether a job cannot run because of refusals: too few suitable nodes are left for it, or too many have refused
/// it.
#[must_use]
pub fn is_refused_by_nodes(tables: &Tables, id: JobId) -> bool {
    let waits = !tables.has_preempted_in_vain(id);
    !has_enough_other_nodes(tables, id, |node| waits || has_free_cores(tables, id, node))
}

/// The cores of a node that a job could use when it is idle; `None` if it does not suit the job.
pub(crate) fn suitable_cores(tables: &Tables, id: JobId, node: NodeId) -> Option<u64> {
    let request = tables.jobs[id].resource_request.node_request();
    let most = tables.decoded_job(id)?.max_need();
    let is_inside = tables.outer_job(id).is_some();
    let pool = if is_inside { tables.core_pool_for_job(id, node)? } else { &tables.nodes[node].cores };
    let cores = if is_inside { pool.carved_core_count() } else { pool.core_count() };
    let is_in_queue = || match tables.queue_index.subqueue_of(id) {
        Some(subqueue) => queue_has_node(tables, subqueue.queue, node),
        None => true,
    };
    let is_open = if is_inside {
        tables.parent_task_has_node(id, node)
    } else {
        tables.is_node_in_service(node) && is_in_queue()
    };
    let suits = is_open
        && request.allows_node(tables.node_name(node))
        && !tables.has_node_refused(node, id)
        && has_requested_gres(tables, id, node)
        && cores >= most.cores
        && pool.memory_bytes() >= most.mem_bytes;
    if suits { Some(u64::from(cores - cores % most.cores)) } else { None }
}

/// Whether a job could run on those nodes that `counts` accepts and that have not refused it, if they were idle.
pub(crate) fn has_enough_other_nodes(tables: &Tables, id: JobId, counts: impl Fn(NodeId) -> bool) -> bool {
    let Some(entry) = tables.jobs.get(id) else { return false };
    let live = &tables.jobs[id].live;
    if live.job.is_none() || live.faults().suspect_nodes.len() >= START_FAILURE_NODES_MAX {
        return false;
    }
    let mut nodes = Vec::new();
    let mut all_cores = 0;
    for &node in tables.nodes.all_live().keys() {
        if let Some(cores) = suitable_cores(tables, id, node)
            && counts(node)
        {
            nodes.push(node);
            all_cores += cores;
        }
    }
    let request = &entry.resource_request;
    if nodes.len() < request.node_request().nodes_min.max(1) as usize
        || all_cores < u64::from(request.scheduling.cores_min)
    {
        return false;
    }
    let Some(shape) = tables.whole_shape_request(id) else { return true };
    let demand = ShapeDemand::new(shape, tables.shape_rules_of(id));
    fits_on_idle(tables, &demand, nodes.into_iter())
}

/// Keeps a job off a node. `subtask` is the subtask that failed to start there, or `None` if the node refused the
/// whole job.
pub(crate) fn exclude_node(
    tables: &mut Tables,
    id: JobId,
    node: NodeId,
    subtask: Option<SubtaskId>,
    why: String,
) {
    if tables.has_node_refused(node, id) {
        return;
    }
    let Some(live) = tables.jobs.live_mut(id) else { return };
    let Some(live_node) = tables.nodes.live(node) else { return };
    live.faults_mut().refused_by.insert(node, (live_node.incarnation, why));
    live.faults_mut().suspect_nodes.insert(node, subtask);
}

fn has_free_cores(tables: &Tables, id: JobId, node: NodeId) -> bool {
    let Some(pool) = tables.core_pool_for_job(id, node) else { return false };
    pool.free_count() > 0
}

impl Cluster {
    /// Tries to move an attempt that failed to start to another node. Returns whether it waits for one.
    pub(crate) fn retry_start_on_other_node(
        &mut self,
        now: Tick,
        end: &AttemptEnd,
        out: &mut Vec<ClusterAction>,
    ) -> bool {
        let AttemptEnd { id, node, subtask, attempt, outcome, .. } = *end;
        let Some(entry) = self.tables.jobs.get(id) else { return false };
        let live = &entry.live;
        let Outcome::NotLaunched { stage, .. } = outcome else { return false };
        // A shortage of processes or descriptors is transient, and jobs other than scripts have restarts for it.
        let is_transient =
            matches!(stage, LaunchStage::Clone | LaunchStage::Pipes) && !self.tables.is_script(id);
        if is_transient
            || entry.resource_request.step.is_some()
            || live.is_at_fault
            || !self.tables.is_attempt_current(id, subtask, attempt)
        {
            return false;
        }
        let has_notice = stage == LaunchStage::Files && !live.faults().last_notice.is_empty();
        let why = if has_notice { live.faults().last_notice.clone() } else { outcome.to_string() };
        let is_detached = entry.resource_request.detached;
        exclude_node(&mut self.tables, id, node, Some(subtask), why);
        let live = &self.tables.jobs[id].live;
        // A user at a terminal is not kept waiting for a busy node to learn of a typing error.
        let is_patient = is_detached && !self.tables.has_preempted_in_vain(id);
        let is_ready = |other| {
            is_patient || has_free_cores(&self.tables, id, other) || live.node_shares.cores_on(other) > 0
        };
        let is_blamed = !live.faults().suspect_nodes.contains_key(&node);
        if is_blamed || has_enough_other_nodes(&self.tables, id, is_ready) {
            self.tables.pass.request_pass();
            let withdrawn = JobEvent::NodeWithdrawn { node: node.0, is_withdrawn: true };
            self.step_job_with_events(
                now,
                id,
                [withdrawn, abandoned_end_event((subtask, attempt), outcome)],
                out,
            );
            return true;
        }
        self.clear_suspect_nodes(now, id, out);
        false
    }

    /// Moves a subtask that has declined its node to another. Returns false if it has not, or none is left.
    pub(crate) fn retry_declined_on_other_node(
        &mut self,
        now: Tick,
        end: &AttemptEnd,
        out: &mut Vec<ClusterAction>,
    ) -> bool {
        let AttemptEnd { id, node, subtask, attempt, outcome, .. } = *end;
        let Outcome::Exited(status) = outcome else { return false };
        let Some(job) = &mut self.tables.jobs[id].live.job else { return false };
        if job.spec().is_gang() || job.spec().options.declining_status != Some(status.into()) {
            return false;
        }
        let declined = job.decline_node(subtask, node.0);
        let is_left = |other: NodeId| {
            !declined.contains(&other.0)
                && self.tables.core_pool_for_job(id, other).is_some()
                && meets_constraint(&self.tables, id, other)
                && suitable_cores(&self.tables, id, other).is_some()
        };
        if !self.tables.nodes.all_live().keys().copied().any(is_left) {
            return false;
        }
        self.tables.pass.request_pass();
        self.step_job(now, id, abandoned_end_event((subtask, attempt), outcome), out);
        true
    }

    /// Clears the suspect nodes of a job that starts nowhere, so that its other subtasks may use them again.
    fn clear_suspect_nodes(&mut self, now: Tick, id: JobId, out: &mut Vec<ClusterAction>) {
        let live = &mut self.tables.jobs[id].live;
        live.is_at_fault = true;
        let suspects = std::mem::take(&mut live.faults_mut().suspect_nodes);
        for (node, failed_subtask) in &suspects {
            // A node that has refused the whole job stays excluded.
            if failed_subtask.is_some() {
                live.faults_mut().refused_by.remove(node);
            }
        }
        self.tables.pass.request_pass();
        let events =
            Vec::from_iter(suspects.into_keys().map(|node| self.tables.node_usability_event(id, node)));
        self.step_job_with_events(now, id, events, out);
    }

    /// Blames the nodes on which a subtask has failed, now that it has started elsewhere.
    pub(crate) fn blame_failed_nodes(
        &mut self,
        now: Tick,
        node: NodeId,
        id: JobId,
        subtask: SubtaskId,
        out: &mut Vec<ClusterAction>,
    ) {
        let Some(entry) = self.tables.jobs.get_mut(id) else { return };
        let live = &mut entry.live;
        let uid = entry.uid;
        let mut blamed = Vec::new();
        live.is_at_fault = false;
        if let Some(JobNodeFaults { suspect_nodes, refused_by, .. }) = live.faults.as_deref_mut() {
            suspect_nodes.retain(|suspect, failed| {
                let is_proven = *suspect != node && (failed.is_none() || *failed == Some(subtask));
                if is_proven && refused_by.contains_key(suspect) {
                    blamed.push(*suspect);
                }
                !is_proven
            });
        }
        if let Some(live_node) = self.tables.nodes.live_mut(node) {
            live_node.blamed_by.remove(&uid);
        }
        for node in blamed {
            // The node may have been forgotten since the failure.
            let Some(live_node) = self.tables.nodes.live_mut(node) else { continue };
            let users = &mut live_node.blamed_by;
            users.retain(|_, at| now.saturating_sub(*at) < NODE_BLAME_EXPIRY_NS);
            users.insert(uid, now);
            if users.len() >= FAILED_USERS_TO_DRAIN_NODE && self.tables.is_node_in_service(node) {
                // All users read this reason, and the cause may name a user's file.
                let reason = format!(
                    "jobs of several users fail to start here and start elsewhere; see dcctl explain {id}"
                );
                self.on_drain(now, node, true, reason, out);
            }
        }
    }

    /// Handles a node's refusal of a job. The node is not asked again until its dcd restarts or it is resumed.
    pub(crate) fn on_node_refused_job(
        &mut self,
        now: Tick,
        node: NodeId,
        uuid: JobUuid,
        why: String,
        out: &mut Vec<ClusterAction>,
    ) {
        let Some(id) = self.tables.job_by_uuid(uuid) else { return };
        exclude_node(&mut self.tables, id, node, None, why);
        preemptor::bar_from_preempting(&mut self.tables, id, None, out);
        if self.tables.is_script(id) || file_protection::restarts_need_evidence(&self.tables, id) {
            let events = unstarted_events(&self.tables, id, node, self.tables.expected_attempts_on(id, node));
            self.step_job_with_events(now, id, events, out);
        }
        self.lose_starter(now, id, node, out);
        self.on_node_unusable(now, id, node, out);
    }
}
