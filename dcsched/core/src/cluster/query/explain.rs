//! Explanations for users: why a job waits, and why a node is in its state.

use super::status::{
    backfill_reservation_text, explain_node_reservations, explain_priority, latest_start_text,
};
use crate::cluster::planning::admission::aftercorr;
use crate::cluster::planning::admission::shape::{lowered_maximum_reason, shape_on_idle_nodes};
use crate::cluster::planning::demand::features::meets_constraint;
use crate::cluster::planning::demand::node_fit::nodes_needed;
use crate::cluster::planning::demand::queue_nodes::is_node_in_job_queue;
use crate::cluster::planning::demand::shape::shape_demand;
use crate::cluster::planning::placement::gres::gres_shortage_text;
use crate::cluster::planning::priority::multifactor::job_ahead_of;
use crate::cluster::planning::rules::blocking::blocking_rule_text;
use crate::cluster::planning::rules::core_caps::core_caps_text;
use crate::cluster::query::Status;
use crate::cluster::runs::nodes::reboot;
use crate::cluster::runs::nodes::start_failure::has_enough_other_nodes;
use dc_job::job::JobPhase;
use dc_model::cluster::query::privacy::Audience;
use dc_model::cluster::{MemoryRequest, NodeRequest, NodeState, ResourceRequest};
use dc_model::syntax::size::format_size;
use dc_model::{JobId, NodeId};
use dcsched_fit::{ShapeDemand, count};
use dcsched_state::{LiveJob, Tables};

impl Status<'_> {
    /// Explains to the user why a job is not running; empty where there is nothing to say.
    #[must_use]
    pub fn pending_reason_text(self, id: JobId) -> String {
        let tables = self.tables;
        let Some(live) = tables.jobs.live(id) else { return String::new() };
        let entry = &tables.jobs[id];
        if live.ended_at.is_none() && tables.is_suspended(id) {
            let outer = entry.resource_request.allocation.unwrap_or(id);
            return format!("suspended: an operator's dcctl continue {outer} lets it go on");
        }
        if live.ended_at.is_some() || !live.node_shares.is_empty() {
            return String::new();
        }
        if live.is_held_back {
            return self.dependencies.held_back_reason(tables, id).unwrap_or_default();
        }
        if live.is_merge_requested {
            if matches!(&live.job, Some(job) if job.spec().merges_after_failure()) {
                return format!("its results wait for the job merge-{id}");
            }
            if matches!(&live.job, Some(job) if !job.spec().options.merge_command.is_empty()) {
                return format!(
                    "its results wait for the job merge-{id}; dcrun --attach {id} merges them at once"
                );
            }
            return format!("its results wait to be merged: dcrun --attach {id} does that");
        }
        if tables.jobs.is_unreconciled(id) {
            let records = tables.nodes.unreported().iter().filter_map(|node| tables.durable.nodes.get(node));
            let names: Vec<_> = records.map(|node_record| &*node_record.name).collect();
            return format!(
                "the scheduler has restarted, and waits for these nodes to report what runs there: {}",
                names.join(" ")
            );
        }
        if !tables.journal.has_disk_space() {
            return "the scheduler's disk is full: nothing new is started until there is space".to_owned();
        }
        if let Some(claim) = self.preemption.preemption_wait_text(tables, id) {
            return claim;
        }
        if let Some(rule) = blocking_rule_text(tables, id) {
            return rule;
        }
        if let Some(nodes) = self.power.awaited_nodes_text(tables, id) {
            return nodes;
        }
        if tables.jobs.is_undecoded(id)
            && tables.pass.backfill_of(id).is_none()
            && tables.durable.nodes.keys().any(|node| tables.is_node_usable(*node))
            && let Some(first) = job_ahead_of(tables, id)
        {
            return format!("waits for its turn: job {first} and others are before it");
        }
        if live.core_demand().cores == 0 && live.job.is_some() {
            let text = aftercorr::aftercorr_wait_text(tables, id).or_else(|| tables.held_tasks_text(id));
            return text.unwrap_or_default();
        }
        node_wait_text(tables, id, live, &entry.resource_request, self.audience) + &core_caps_text(tables, id)
    }

    /// Describes a job's state, cores and pending reason in several lines.
    #[must_use]
    pub fn explain_job(self, id: JobId) -> String {
        let Some(live) = self.tables.jobs.live(id) else {
            return format!("no job has the number {id}\n");
        };
        let nodes = self.tables.nodes_in_use(id);
        let mut text = match live.state().map(|state| state.phase()) {
            None => format!("job {id} has not begun\n"),
            Some(JobPhase::Ended(status)) => format!("job {id} has ended with status {status}\n"),
            _ if nodes.is_empty() => format!("job {id} has no cores\n"),
            _ => format!(
                "job {id} has {} on {}\n",
                count(nodes.iter().map(|(_, cores)| cores).sum::<u32>(), "core"),
                count(nodes.len() as u64, "node")
            ),
        };
        for (node, cores) in &nodes {
            text += &format!("  {}: {}\n", self.tables.node_name(*node), count(*cores, "core"));
        }
        for (node, (_, why)) in &live.faults().refused_by {
            let name = self.tables.node_name(*node);
            let why = self.audience.private_reason(why);
            text += &format!(
                "{name} could not run it, and is not asked again before it is resumed or its dcd restarts: {why}\n"
            );
        }
        let demand = live.core_demand();
        // A script's own demand is the one core that it is launched on.
        if live.ended_at.is_none() && demand.cores > 0 && shape_demand(self.tables, id).is_none() {
            let cores = count(demand.cores, if nodes.is_empty() { "core" } else { "more core" });
            text += &match demand.piece {
                ..2 => format!("it has work for {cores}\n"),
                _ if matches!(&live.job, Some(job) if job.spec().may_span_nodes()) => {
                    format!("it has work for {cores}\n")
                }
                piece => format!("it has work for {cores}, and needs {piece} of them on one node\n"),
            };
        }
        text.extend(explain_priority(self.tables, id));
        text += &self.preemption.explain_preemption(self.tables, id);
        text += &self.moves.explain_moves(self.tables, id);
        let reason = self.pending_reason_text(id);
        if !reason.is_empty() {
            text += &format!("{reason}\n");
            text.extend(latest_start_text(self.tables, id));
        }
        text
    }

    /// Describes a node's state, reservations and jobs in several lines.
    #[must_use]
    pub fn explain_node(self, id: NodeId) -> String {
        let Some(node) = self.tables.node(id) else { return format!("no node has the number {id}\n") };
        let (all, used) = node.total_and_used_cores();
        let state = self.tables.shown_node_state(id).unwrap_or(node.state);
        let mut text = format!(
            "{} is {}: jobs have {used} of its {}\n",
            node.name(),
            state.as_str(),
            count(all, "core")
        );
        text.extend(self.node_control_text(id).map(|line| line + "\n"));
        match state {
            NodeState::Up | NodeState::Requested | NodeState::OnDemand | NodeState::Rebooting => {}
            NodeState::Draining | NodeState::Drained if node.closed_reason().is_none() => {}
            NodeState::Draining | NodeState::Drained | NodeState::Down => {
                let reason =
                    node.closed_reason().filter(|reason| !reason.is_empty()).unwrap_or("no reason was given");
                text += &format!("nothing new starts there: {reason}\n");
                if node.drain_reason().is_some() {
                    text += &format!("dcctl resume {} ends that\n", node.name());
                }
            }
            NodeState::Suspect => {
                text += "it is not connected; what runs there goes on until its lease ends\n"
            }
            NodeState::Lost => {
                text += "it has been silent for longer than its lease, and what ran there is done again elsewhere\n\
                 start dcd there; dcd doctor checks the host\n"
            }
        }
        text += &explain_node_reservations(self.tables, id);
        for job in node.jobs() {
            if let Some(live) = self.tables.jobs.live(job) {
                let cores = match self.tables.allocation_cores(job).find(|(node, _)| *node == id) {
                    Some((_, cores)) => cores,
                    None => live.node_shares.cores_on(id),
                };
                text += &format!("job {job} has {} there\n", count(cores, "core"));
            }
        }
        for job in self.tables.completing_jobs(id) {
            text += &format!("job {job} keeps its cores until its epilog ends\n");
        }
        text + &self.moves.explain_moves_off_node(self.tables, id)
    }
}

/// Why a job that no rule blocks gets no nodes.
fn node_wait_text(
    tables: &Tables,
    id: JobId,
    live: &LiveJob,
    resource_request: &ResourceRequest,
    audience: Audience,
) -> String {
    let all = tables.durable.nodes.keys().copied();
    let mut eligible: Vec<NodeId> = all.filter(|node| tables.is_node_usable_for(id, *node)).collect();
    if eligible.is_empty() {
        return no_usable_node_text(tables, id, resource_request);
    }
    let request = match tables.durable.allocations.get(&id) {
        Some(held) if held.missing_node_count() > 0 => &held.request.nodes,
        _ => &resource_request.nodes,
    };
    eligible.retain(|node| {
        request.allows_node(tables.node_name(*node))
            && is_node_in_job_queue(tables, id, *node)
            && meets_constraint(tables, id, *node)
    });
    if eligible.is_empty() {
        return "none of the nodes that it may use is up: dcinfo shows why; dccancel it, or wait for them"
            .to_owned();
    }
    let refuser = eligible.iter().copied().find(|node| tables.has_node_refused(*node, id));
    eligible.retain(|node| !tables.has_node_refused(*node, id));
    if let Some(node) = refuser
        && (eligible.is_empty() || !has_enough_other_nodes(tables, id, |_| true))
        && let Some(why) = refusal_text(live, node, audience)
    {
        return format!("{} cannot run it: {why}", tables.node_name(node));
    }
    if let Some((_, reason)) = lowered_maximum_reason(tables, id) {
        return reason;
    }
    if let Some(demand) = shape_demand(tables, id)
        && !tables.is_inside_allocation(id)
    {
        let mut shortage = shape_shortage_text(tables, &demand, &eligible);
        if let Some(rule) = &demand.nearness {
            shortage += &rule.wait_text(tables.queue_index.now());
        }
        return format!("waits for {shortage}{}", turn_suffix(tables, id));
    }
    let shortage = gres_shortage_text(tables, id, &eligible);
    if let Some(reason) = shortage.or_else(|| memory_shortage_text(tables, id, &eligible)) {
        return reason + &backfill_reservation_text(tables, id).unwrap_or_default();
    }
    core_shortage_text(tables, id, live, request, &eligible)
}

/// Why a node that has refused a job cannot run it.
fn refusal_text(live: &LiveJob, node: NodeId, audience: Audience) -> Option<String> {
    live.faults().refused_by.get(&node).map(|(_, why)| audience.private_reason(why).to_owned())
}

fn no_usable_node_text(tables: &Tables, id: JobId, request: &ResourceRequest) -> String {
    if !tables.durable.nodes.keys().any(|node| tables.will_node_return(*node)) {
        return "no node is up: dcinfo shows their states; dcd must run on each".to_owned();
    }
    if let Some(demand) = shape_demand(tables, id)
        && let Some(subqueue) = tables.queue_index.subqueue_of(id)
        && let Err(refusal) = shape_on_idle_nodes(tables, request, &demand, subqueue.queue)
    {
        return refusal;
    }
    "waits for nodes that are off or reboot: dcinfo shows their states".to_owned()
}

/// A suffix for a job's pending reason: its backfill reservation, or else a job that is before it.
fn turn_suffix(tables: &Tables, id: JobId) -> String {
    if let Some(text) = backfill_reservation_text(tables, id) {
        return text;
    }
    match job_ahead_of(tables, id) {
        Some(first) => format!("; job {first} is before it"),
        None => String::new(),
    }
}

/// The pending reason of a job that lacks only cores on these nodes.
fn core_shortage_text(
    tables: &Tables,
    id: JobId,
    live: &LiveJob,
    request: &NodeRequest,
    nodes: &[NodeId],
) -> String {
    let demand = live.core_demand();
    if live.cpu_map().is_some() {
        return format!("waits for the CPUs that its --bind names{}", turn_suffix(tables, id));
    }
    if live.is_gang() {
        return format!("waits for {} at once{}", count(demand.cores, "core"), turn_suffix(tables, id));
    }
    let live_nodes = nodes.iter().filter_map(|node| tables.nodes.live(*node));
    let free = live_nodes.filter(|node| node.cores.free_count() >= demand.piece).count();
    let needed = request.nodes_min.min(nodes_needed(tables, id));
    let piece = count(demand.piece.max(1), "free core");
    if needed as usize > free {
        let verb = if free == 1 { "has" } else { "have" };
        return format!("waits for {} with {piece}; {free} {verb} that", count(needed, "node"));
    }
    if free == 0 {
        return format!("waits for {piece} on a node");
    }
    match job_ahead_of(tables, id) {
        Some(first) => format!("waits for its turn: job {first} is before it"),
        None => "waits for cores".to_owned(),
    }
}

/// What a waiting script lacks on these nodes.
fn shape_shortage_text(tables: &Tables, demand: &ShapeDemand, nodes: &[NodeId]) -> String {
    let request = &demand.request;
    let pools = || nodes.iter().filter_map(|node| tables.nodes.live(*node)).map(|live| &live.cores);
    let gres = demand.gres(1, request.gpu_total());
    let free: Vec<_> = pools().flat_map(|pool| pool.device_pool.free.iter().cloned()).collect();
    let has_gres = match request.gpu_total() {
        0 => pools().any(|pool| gres.times_fitting_in(&pool.device_pool.free) > 0),
        _ => gres.times_fitting_in(&free) > 0,
    };
    let is_equal = request.tasks == 0 && request.gpu_total() == 0;
    match request.memory {
        _ if !has_gres => format!("resources: {gres}"),
        MemoryRequest::PerNode(bytes) if pools().all(|pool| pool.memory_free_bytes() < bytes) => {
            format!("{} of memory on a node", format_size(bytes))
        }
        _ if request.is_exclusive && is_equal => {
            format!("{} with all cores free", count(request.nodes_min, "node"))
        }
        MemoryRequest::Default if is_equal && !request.has_gres() => {
            let cores = request.tasks_per_node.max(1).saturating_mul(request.cpus_per_task.max(1));
            format!(
                "{} with {}",
                count(request.nodes_min, "node"),
                count(cores.max(request.cpus_per_node_min), "free core")
            )
        }
        _ if request.is_exclusive => format!("whole nodes for {}", demand.describe()),
        _ => format!("room for {}", demand.describe()),
    }
}

/// The pending reason of a job if none of these nodes has enough free memory.
fn memory_shortage_text(tables: &Tables, id: JobId, nodes: &[NodeId]) -> Option<String> {
    let live_nodes = nodes.iter().filter_map(|node| tables.nodes.live(*node));
    let most = live_nodes.map(|live| live.cores.memory_free_bytes()).max()?;
    let bytes = tables.requested_memory_bytes(id);
    if bytes <= most || tables.is_inside_allocation(id) {
        return None;
    }
    Some(format!("waits for {} of memory on a node", format_size(bytes)))
}

impl Status<'_> {
    /// What a reboot or power saving does to a node.
    #[must_use]
    pub fn node_control_text(self, node: NodeId) -> Option<String> {
        reboot::reboot_text(self.tables, node).or_else(|| self.power.power_text(self.tables, node))
    }
}
