//! Jobs that fail to start on a node are tried on others. If they start there, the first node is to blame, and it is
//! drained once that has happened to several users. docs/design/cluster-states.md has the table.

use crate::cluster::Placement;
use crate::cluster::Tables;
use crate::cluster::admission::submit;
use crate::cluster::allocations::allocation;
use crate::cluster::preemption::preemptor;
use crate::cluster::request::Request;
use crate::cluster::shape::ShapeDemand;
use crate::cluster::state::live_job::JobNodeFaults;
use crate::cluster::{Cluster, ClusterAction, JobId, NodeId};
use dc_job::job::JobEvent;
use dc_model::{Attempt, LaunchStage, Outcome, SubtaskId, Tick};

/// After failing to start on this many nodes, the job is taken to be at fault.
const START_FAILURE_NODES_MAX: usize = 8;
const FAILED_USERS_TO_DRAIN_NODE: usize = 2;
/// How long a job's failure to start counts against a node, in ns.
const NODE_BLAME_EXPIRY_NS: u64 = 3_600_000_000_000;
/// The most characters of a start failure's message in a node's drain reason, so that the reason fits into its journal
/// record.
const DRAIN_REASON_CHARS_MAX: usize = 200;

/// The outcome of an attempt whose launch was ordered, but which never started.
pub(crate) const UNSTARTED_OUTCOME: Outcome = Outcome::NotLaunched { stage: LaunchStage::Clone, errno: 0 };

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

impl Placement<'_> {
    /// Whether a job cannot run because of refusals: too few suitable nodes are left for it, or too many have refused
    /// it.
    #[must_use]
    pub fn is_refused_by_nodes(self, id: JobId) -> bool {
        let waits = !self.tables.jobs().has_preempted_in_vain(id);
        !self.has_enough_other_nodes(id, |node| {
            waits
                || self
                    .tables
                    .allocations()
                    .core_pool_for_job(id, node)
                    .is_some_and(|pool| pool.free_count() > 0)
        })
    }

    /// The cores of a node that a job could use when it is idle; `None` if it does not suit the job.
    fn suitable_cores(self, id: JobId, node: NodeId) -> Option<u64> {
        let request = self.tables.durable.jobs.get(&id)?.resource_request.node_request();
        let most = self.tables.jobs().decoded_job(id)?.max_need();
        let is_inside = self.tables.jobs().outer_job(id).is_some();
        let pool = if is_inside {
            self.tables.allocations().core_pool_for_job(id, node)?
        } else {
            &self.tables.nodes.live.get(&node)?.cores
        };
        let cores = if is_inside { pool.carved_core_count() } else { pool.core_count() };
        let is_in_queue = || {
            self.tables
                .queue_index
                .subqueue_of(id)
                .is_none_or(|subqueue| self.tables.rules().queue_has_node(subqueue.queue, node))
        };
        let is_open = if is_inside {
            self.tables.allocations().is_allowed_by_lanes(id, node)
        } else {
            self.tables.nodes().is_node_in_service(node) && is_in_queue()
        };
        let suits = is_open
            && request.allows_node(self.tables.nodes().node_name(node))
            && !self.tables.nodes().has_node_refused(node, id)
            && self.has_requested_gres(id, node)
            && cores >= most.cores
            && pool.memory_bytes() >= most.mem_bytes;
        suits.then(|| u64::from(cores - cores % most.cores))
    }

    fn has_enough_other_nodes(self, id: JobId, counts: impl Fn(NodeId) -> bool) -> bool {
        let (Some(entry), Some(live)) =
            (self.tables.durable.jobs.get(&id), self.tables.jobs.live.get(&id).filter(|it| it.job.is_some()))
        else {
            return false;
        };
        let request = entry.resource_request.node_request();
        let cores = |node: &NodeId| Some((*node, self.suitable_cores(id, *node).filter(|_| counts(*node))?));
        let (nodes, cores): (Vec<NodeId>, Vec<u64>) = self.tables.nodes.live.keys().filter_map(cores).unzip();
        let shape = self
            .whole_shape_request(id)
            .map(|it| ShapeDemand::new(it, self.tables.queues().shape_rules_of(id)));
        live.faults().suspect_nodes.len() < START_FAILURE_NODES_MAX
            && nodes.len() >= request.nodes_min.max(1) as usize
            && cores.iter().sum::<u64>() >= entry.resource_request.scheduling.cores_min.into()
            && shape.is_none_or(|demand| self.fits_on_idle(&demand, nodes.into_iter()))
    }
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
    let is_new = !tables.nodes().has_node_refused(node, id);
    if is_new && let (Some(live), Some(there)) = (tables.jobs.live.get_mut(&id), tables.nodes.live.get(&node))
    {
        live.faults_mut().refused_by.insert(node, (there.incarnation, why));
        live.faults_mut().suspect_nodes.insert(node, subtask);
    }
}

/// Tries to move an attempt that failed to start to another node. Returns whether it now waits for one; otherwise
/// the failure counts. The requests tell the job.
pub(crate) fn retry_start_on_other_node(
    tables: &mut Tables,
    node: NodeId,
    id: JobId,
    attempt: (SubtaskId, Attempt),
    outcome: Outcome,
) -> (bool, Vec<Request>) {
    let (Some(entry), Some(live)) = (tables.durable.jobs.get(&id), tables.jobs.live.get(&id)) else {
        return (false, Vec::new());
    };
    let Outcome::NotLaunched { stage, .. } = outcome else { return (false, Vec::new()) };
    // A shortage of processes or descriptors is transient, and jobs other than scripts have restarts for it.
    let is_transient =
        matches!(stage, LaunchStage::Clone | LaunchStage::Pipes) && !tables.jobs().is_script(id);
    if is_transient
        || entry.resource_request.step.is_some()
        || live.is_at_fault
        || !live.job.as_ref().is_some_and(|job| job.accepts_reports_of(attempt.0, attempt.1))
    {
        return (false, Vec::new());
    }
    let has_notice = stage == LaunchStage::Files && !live.faults().last_notice.is_empty();
    let (why, is_detached) = (
        if has_notice { live.faults().last_notice.clone() } else { outcome.to_string() },
        entry.resource_request.detached,
    );
    exclude_node(tables, id, node, Some(attempt.0), why);
    // A user at a terminal is not kept waiting for a busy node to learn of a typing error.
    let waits = is_detached && !tables.jobs().has_preempted_in_vain(id);
    let is_ready = |node| {
        waits
            || tables.allocations().core_pool_for_job(id, node).is_some_and(|pool| pool.free_count() > 0)
            || tables.jobs.live[&id].node_shares.cores_on(node) > 0
    };
    let is_blamed = !tables.jobs.live[&id].faults().suspect_nodes.contains_key(&node);
    if is_blamed || tables.placement().has_enough_other_nodes(id, is_ready) {
        tables.pass.is_due = true;
        let events =
            [JobEvent::NodeWithdrawn { node, is_withdrawn: true }, abandoned_end_event(attempt, outcome)];
        return (true, vec![Request::step(id, events)]);
    }
    (false, clear_suspect_nodes(tables, id))
}

/// Moves a subtask that has declined its node to another. Returns `None` if it has not, or none is left.
pub(crate) fn retry_declined_on_other_node(
    tables: &mut Tables,
    node: NodeId,
    id: JobId,
    attempt: (SubtaskId, Attempt),
    outcome: Outcome,
) -> Option<Request> {
    let job = tables.jobs.live.get_mut(&id)?.job.as_mut()?;
    let status = job.spec().options.declining_status.filter(|_| !job.spec().is_gang());
    if !matches!(outcome, Outcome::Exited(it) if Some(it.into()) == status) {
        return None;
    }
    let declined = job.decline_node(attempt.0, node);
    let is_left = |node: NodeId| {
        !declined.contains(&node)
            && tables.allocations().core_pool_for_job(id, node).is_some()
            && tables.rules().meets_constraint(id, node)
    };
    if !tables
        .nodes
        .live
        .keys()
        .any(|node| is_left(*node) && tables.placement().suitable_cores(id, *node).is_some())
    {
        return None;
    }
    tables.pass.is_due = true;
    Some(Request::step(id, [abandoned_end_event(attempt, outcome)]))
}

/// Clears the suspect nodes of a job that starts nowhere, so that its other subtasks may use them again.
fn clear_suspect_nodes(tables: &mut Tables, id: JobId) -> Vec<Request> {
    let mut requests = Vec::new();
    let Some(live) = tables.jobs.live.get_mut(&id) else { return requests };
    live.is_at_fault = true;
    let suspects = std::mem::take(&mut live.faults_mut().suspect_nodes);
    live.faults_mut().refused_by.retain(|node, _| suspects.get(node).is_none_or(Option::is_none));
    let events: Vec<_> =
        suspects.into_keys().map(|node| tables.nodes().node_usability_event(id, node)).collect();
    requests.push(Request::step(id, events));
    tables.pass.is_due = true;
    requests
}

/// Blames the nodes on which a subtask has failed, now that it has started elsewhere.
pub(crate) fn blame_failed_nodes(
    tables: &mut Tables,
    now: Tick,
    node: NodeId,
    id: JobId,
    subtask: SubtaskId,
    out: &mut Vec<ClusterAction>,
) -> Vec<Request> {
    let mut requests = Vec::new();
    let (Some(entry), Some(live)) = (tables.durable.jobs.get(&id), tables.jobs.live.get_mut(&id)) else {
        return requests;
    };
    let (uid, mut blamed) = (entry.uid, Vec::new());
    live.is_at_fault = false;
    if let Some(JobNodeFaults { suspect_nodes, refused_by, .. }) = live.faults.as_deref_mut() {
        suspect_nodes.retain(|suspect, failed| {
            let is_proven = *suspect != node && failed.is_none_or(|failed| failed == subtask);
            blamed.extend(
                refused_by.get(suspect).filter(|_| is_proven).map(|(_, why)| (*suspect, why.clone())),
            );
            !is_proven
        });
    }
    tables.nodes.live.entry(node).and_modify(|there| _ = there.blamed_by.remove(&uid));
    for (node, why) in blamed {
        let Some(users) = tables.nodes.live.get_mut(&node).map(|there| &mut there.blamed_by) else {
            continue;
        };
        users.retain(|_, at| now.saturating_sub(*at) < NODE_BLAME_EXPIRY_NS);
        users.insert(uid, now);
        if users.len() >= FAILED_USERS_TO_DRAIN_NODE && tables.nodes().is_node_in_service(node) {
            let why: String =
                why.chars().filter(|it| !it.is_control()).take(DRAIN_REASON_CHARS_MAX).collect();
            let reason =
                format!("jobs of several users fail to start here and start elsewhere; job {id}: {why}");
            requests.extend(submit::on_drain(tables, node, true, reason, out));
        }
    }
    requests
}

impl Cluster {
    /// Handles a node's refusal of a job. The node is not asked again until its dcd restarts or it is resumed.
    pub(crate) fn on_node_refused_job(
        &mut self,
        now: Tick,
        node: NodeId,
        uuid: dc_model::JobUuid,
        why: String,
        out: &mut Vec<ClusterAction>,
    ) {
        let Some(id) = self.tables.durable.job_by_uuid.get(&uuid).copied() else { return };
        exclude_node(&mut self.tables, id, node, None, why);
        preemptor::bar_from_preempting(&mut self.tables, id, None, out);
        if self.tables.jobs().is_script(id) || self.tables.jobs().protects_files(id) {
            let ends = self
                .tables
                .jobs()
                .expected_attempts_on(id, node)
                .into_iter()
                .map(|attempt| abandoned_end_event(attempt, UNSTARTED_OUTCOME));
            self.step_job_with_events(
                now,
                id,
                [self.tables.nodes().node_usability_event(id, node)].into_iter().chain(ends),
                out,
            );
        }
        self.lose_starter(now, id, node, out);
        if let Some(script) = self.tables.jobs().allocation_of(id).filter(|_| {
            self.tables.jobs().outer_job(id).is_some() && !self.tables.nodes().is_node_in_service(node)
        }) {
            allocation::request_replacement_node(&mut self.tables, script, node, out);
        }
    }
}
