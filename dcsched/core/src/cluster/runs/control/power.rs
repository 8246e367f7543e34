//! Starts and stops nodes by their providers, and says what pending jobs need of nodes on demand.

use crate::cluster::Cluster;
use crate::cluster::planning::admission::feasibility::demand_of_all_ranks;
use crate::cluster::planning::demand::node_fit::nodes_needed;
use crate::cluster::planning::effects::Effects;
use crate::cluster::planning::power::saving::{
    PowerFacts, PowerRules, PowerTimer, START_FAILURE_PREFIX, must_stay_on,
};
use crate::cluster::planning::rules::site_rules::may_use_new_node;
use crate::provider::{ProviderJobDemand, ProviderRules};
use dc_job::job::MaxSubtaskNeed;
use dc_model::cluster::control::{ControlRecord, PowerState};
use dc_model::{JobId, NodeId, Tick};
use dcsched_policy::display_duration;
use dcsched_state::{ClusterAction, HostOrder, ProviderCommand, Tables};
use std::collections::BTreeMap;

/// Maximum number of pending jobs whose demand for on-demand nodes is computed. The others count once these have
/// started.
const PROVIDER_DEMAND_JOBS_MAX: usize = 1000;

/// Returns what the first pending jobs need of on-demand nodes.
#[must_use]
pub fn node_demands(tables: &Tables, now: Tick) -> Vec<ProviderJobDemand> {
    let mut demands = Vec::new();
    for id in tables.jobs.pending().take(PROVIDER_DEMAND_JOBS_MAX) {
        if may_use_new_node(tables, id) {
            demands.extend(node_demand_of(tables, now, id));
        }
    }
    demands
}

/// Returns what a pending job needs of on-demand nodes, if a new node could help it.
#[must_use]
pub fn node_demand_of(tables: &Tables, now: Tick, id: JobId) -> Option<ProviderJobDemand> {
    let entry = tables.jobs.get(id)?;
    let live = &tables.jobs[id].live;
    if !tables.jobs.is_pending(id) {
        return None;
    }
    let held = tables.durable.allocations.get(&id);
    let request = match held {
        Some(held) => &held.request.nodes,
        None => &entry.resource_request.nodes,
    };
    if !request.only.is_empty() || held.is_none() && tables.is_inside_allocation(id) {
        return None;
    }
    let mut demand = ProviderJobDemand {
        is_exclusive: request.exclusive,
        time_ns: tables.time_needed_ns(now, id),
        ..ProviderJobDemand::default()
    };
    if let Some(held) = held {
        let pieces = held.missing_node_count() as u64;
        if pieces == 0 {
            return None;
        }
        let cores = held.request.cores;
        demand.is_exclusive |= cores == 0;
        return Some(ProviderJobDemand { pieces, pieces_min: pieces, cores, per_node: 1, ..demand });
    }
    if entry.resource_request.has_task_allocations() {
        let nodes_min = request.nodes_min.max(1);
        let cores = entry.resource_request.scheduling.cores_min.div_ceil(nodes_min);
        let pieces_min = u64::from(nodes_min);
        let pieces = pieces_min * live.core_demand().cores.max(1);
        return Some(ProviderJobDemand { pieces, pieces_min, cores, nodes_min, ..demand });
    }
    demand.per_node = request.ranks_per_node;
    demand.nodes_min =
        if live.node_shares.is_empty() { request.nodes_min.min(nodes_needed(tables, id)) } else { 0 };
    demand.nodes_max = match request.nodes_max {
        0 => None,
        nodes_max => Some(nodes_max.saturating_sub(live.node_shares.node_count())),
    };
    let Some(job) = &live.job else {
        let decode_spec = tables.jobs.spec_decoder()?;
        let spec = decode_spec(&entry.resource_request, &entry.record.bytes())?;
        return Some(demand_of_all_ranks(&spec, MaxSubtaskNeed::from_needs(&spec.needs), demand));
    };
    if job.spec().is_gang() {
        return Some(demand_of_all_ranks(job.spec(), job.max_need(), demand));
    }
    let core_demand = job.core_demand();
    let pieces = core_demand.cores.div_ceil(u64::from(core_demand.piece.max(1)));
    Some(ProviderJobDemand { pieces, cores: core_demand.piece, mem_bytes: live.mem_bytes_max, ..demand })
}

impl Cluster {
    /// Starts or stops a node if that is due. `is_wanted` says whether a waiting job needs it.
    pub(crate) fn advance_node_power(
        &mut self,
        now: Tick,
        node: NodeId,
        is_wanted: bool,
        out: &mut Vec<ClusterAction>,
    ) {
        let Some(provider) = self.power.provider_of(&self.tables, node) else { return };
        let state = self.tables.durable.control.power_of(node);
        let subtasks_done = match self.tables.nodes.live(node) {
            Some(live) => live.subtasks_done,
            None => 0,
        };
        let restarted = PowerTimer { since: now, subtasks_done };
        let is_busy = state == PowerState::On && must_stay_on(&self.tables, node);
        let timer = self.power.timers.entry(node).or_insert(restarted);
        if is_busy || timer.subtasks_done != subtasks_done {
            *timer = restarted;
        }
        let facts = PowerFacts {
            elapsed_ns: now.saturating_sub(timer.since),
            is_running: self.tables.is_node_ready(node) && !self.tables.is_node_silent(now, node),
            is_wanted,
        };
        let Some((next, commands)) = self.power.providers[provider].transition(state, facts) else {
            return;
        };
        self.power.timers.insert(node, restarted);
        self.set_power_state(now, node, provider, next, commands, out);
    }

    pub(crate) fn on_power_order(
        &mut self,
        now: Tick,
        node: NodeId,
        is_on: bool,
        out: &mut Vec<ClusterAction>,
    ) {
        let Some(provider) = self.power.provider_of(&self.tables, node) else { return };
        if self.power.check_power_order(&self.tables, node, is_on).is_err() {
            return;
        }
        let (next, command) = match self.tables.durable.control.power_of(node) {
            PowerState::Off if is_on => (PowerState::Starting, ProviderCommand::Start),
            PowerState::On | PowerState::Starting if !is_on => (PowerState::Stopping, ProviderCommand::Stop),
            _ => return,
        };
        self.power.timers.remove(&node);
        self.set_power_state(now, node, provider, next, &[command], out);
    }

    fn set_power_state(
        &mut self,
        now: Tick,
        node: NodeId,
        provider: usize,
        state: PowerState,
        commands: &[ProviderCommand],
        out: &mut Vec<ClusterAction>,
    ) {
        if commands.contains(&ProviderCommand::StartFailed)
            && self.tables.durable.nodes[&node].drain_reason.is_none()
        {
            let PowerRules { name, start_timeout_ns, .. } = &self.power.providers[provider];
            let timeout = display_duration(*start_timeout_ns);
            let reason =
                format!("{START_FAILURE_PREFIX}no dcd within {timeout} (start_timeout of provider {name})");
            self.on_drain(now, node, true, reason, out);
        }
        if state == PowerState::Off {
            // A node that has lost its power does not close its connection.
            self.lose_node_if_going_down(now, node, out);
        }
        self.tables.record_control(ControlRecord::Power { node, state }, out);
        for &command in commands {
            self.power.queue_command(&mut Effects::new(&mut self.tables, out), provider, command, node);
        }
        self.update_node(now, node, out);
    }

    /// Registers a provider of the kind "command". Call before [`crate::cluster::ClusterEvent::Start`].
    pub fn add_command_provider(&mut self, rules: PowerRules) {
        self.power.add_provider(rules);
    }

    /// Registers a provider of on-demand nodes, so that jobs that need its nodes are accepted.
    pub fn add_provider(&mut self, rules: &ProviderRules) {
        self.tables.nodes.add_provider(rules);
    }

    /// Sets when on-demand nodes expire. A job with a time limit gets only nodes that outlast it.
    pub fn set_node_expiries(&mut self, now: Tick, ends: BTreeMap<NodeId, Tick>) {
        self.tables.nodes.set_on_demand_expiries(now, ends);
    }

    /// Gives the nodes of a private scheduler their order. Call before the first registers.
    pub fn set_host_order(&mut self, names: impl IntoIterator<Item = String>) {
        let positions = names.into_iter().zip(0..).collect();
        self.tables.nodes.set_host_order(HostOrder { positions });
    }
}
