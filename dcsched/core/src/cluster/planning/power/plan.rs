//! Which nodes the waiting jobs need. In the order of their priorities the jobs are placed, on paper, on what is free,
//! then on the nodes that are being started, and then on those that are off.

use super::saving::PowerSaving;
use crate::cluster::planning::demand::features::meets_constraint;
use crate::cluster::planning::demand::held_resources::{held_by_itself, needs_gpus};
use crate::cluster::planning::demand::node_fit::nodes_needed;
use crate::cluster::planning::demand::predict::eligible_since;
use crate::cluster::planning::demand::queue_nodes::subqueue_has_node;
use crate::cluster::planning::demand::shape::{mark_required_offers, shape_demand};
use crate::cluster::planning::priority::multifactor::PriorityWalk;
use crate::cluster::planning::rules::blocking::blocking_rule;
use crate::cluster::planning::rules::site_rules::blocking_maintenance;
use dc_job::job::MaxSubtaskNeed;
use dc_model::cluster::control::PowerState;
use dc_model::cluster::{MemoryRequest, NodeSize, ShapeRequest};
use dc_model::{GresCounts, JobId, NodeId, Tick};
use dcsched_fit::{
    HeldAmounts, NameKey, NodeOffer, NodeShape, NodeTier, ResourceAmount, ShapeDemand, ShapeLimits,
    ShapeRules, choose_shape,
};
use dcsched_policy::{JobGroup, PriorityKey};
use dcsched_state::Tables;
use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// The most jobs that a plan has. The others count once these have started.
const PLANNED_JOBS_MAX: usize = 2000;
/// The most times that a plan examines a node.
const NODE_SCANS_MAX: usize = 50_000;

/// What a waiting job lacks.
struct NodeDemand {
    shape: ShapeDemand,
    /// How many of these shapes the job could use.
    count: u64,
    /// Whether the shape's tasks are subtasks, of which any number can start.
    is_divisible: bool,
    /// Running jobs or tasks that a shape counts as.
    runs: u64,
}

struct NodePlan<'a> {
    tables: &'a Tables,
    power: &'a PowerSaving,
    now: Tick,
    /// What is left of each node, in the order in which they are used.
    rooms: VecDeque<(NodeId, ResourceAmount)>,
    /// What the plan has added to each limit counter: cores, GPUs and runs.
    loads: BTreeMap<JobGroup, HeldAmounts>,
    scans: usize,
    /// How many more jobs may keep nodes on while they wait for running jobs too.
    reservations_left: usize,
}

impl PowerSaving {
    /// Returns the nodes on which each waiting job would start.
    pub(crate) fn plan_nodes_for_waiting_jobs(
        &self,
        tables: &Tables,
        now: Tick,
    ) -> BTreeMap<JobId, BTreeSet<NodeId>> {
        let mut planned = BTreeMap::new();
        let has_choice =
            |node: &NodeId| self.provider_of(tables, *node).is_some() && tables.is_node_empty(*node);
        if tables.queue_index.heads().is_empty() || !tables.durable.nodes.keys().any(has_choice) {
            return planned;
        }
        let index = &tables.queue_index;
        let mut plan = NodePlan::new(tables, self, now);
        let mut walk = PriorityWalk::new(tables);
        for _ in 0..PLANNED_JOBS_MAX {
            let Some(key) = walk.next(tables) else { break };
            if plan.scans >= NODE_SCANS_MAX || plan.rooms.is_empty() {
                break;
            }
            // A rule that blocks one job mostly blocks its whole subqueue, which must not use up the plan.
            let rule = blocking_rule(tables, key.id);
            let is_open = index.calendar().queue_opens_at(index.subqueue(key.subqueue).queue, now) <= now;
            if is_open
                && rule.is_none()
                && !planned.contains_key(&key.id)
                && !tables.jobs.is_unreconciled(key.id)
                && let Some(nodes) = plan.place_job(key)
            {
                planned.insert(key.id, nodes);
            }
            if is_open && (rule.is_none() || needs_gpus(tables, key.id)) {
                walk.continue_subqueue(tables, key);
            }
        }
        planned
    }
}

fn node_demand(tables: &Tables, id: JobId) -> Option<NodeDemand> {
    let request = &tables.jobs.get(id)?.resource_request;
    let live = &tables.jobs[id].live;
    let mut shape = shape_demand(tables, id);
    if let Some(shape) = &mut shape {
        shape.request.prefers_most_nodes = false;
    }
    if request.own_allocation.is_some() {
        return Some(NodeDemand { shape: shape?, count: 1, is_divisible: false, runs: 1 });
    }
    let spec = tables.spec_of(id)?;
    let need = match &live.job {
        Some(job) => job.max_need(),
        None => MaxSubtaskNeed::from_needs(&spec.needs),
    };
    let waiting = match &live.job {
        Some(job) => job.core_demand().cores.div_ceil(job.core_demand().piece.max(1).into()),
        None => u64::from(request.ranks_max.unwrap_or(spec.options.ranks)).min(spec.needs.len() as u64),
    };
    let runs = u64::from(spec.options.array.is_some());
    if let Some(shape) = shape {
        return Some(NodeDemand { shape, count: waiting, is_divisible: false, runs });
    }
    if waiting == 0 {
        return None;
    }
    let nodes = &request.nodes;
    let cores = need.cores.max(1);
    let is_gang = spec.is_gang();
    let of_ranks = ShapeRequest {
        nodes_min: nodes_needed(tables, id),
        nodes_max: if is_gang && !spec.may_span_nodes() { 1 } else { nodes.nodes_max },
        tasks: if is_gang { spec.options.ranks } else { u32::try_from(waiting).unwrap_or(u32::MAX) },
        tasks_per_node: nodes.ranks_per_node,
        cpus_per_task: cores,
        overcommits: is_gang && spec.options.oversubscribe,
        memory: match need.mem_bytes {
            0 => MemoryRequest::Default,
            bytes => MemoryRequest::PerCpu(bytes / u64::from(cores)),
        },
        gres_per_task: spec.options.resources.clone(),
        is_exclusive: nodes.exclusive,
        ..ShapeRequest::default()
    };
    let shape = ShapeDemand::new(of_ranks, ShapeRules::default());
    Some(NodeDemand { shape, count: 1, is_divisible: !is_gang, runs })
}

fn whole_node(size: &NodeSize) -> ResourceAmount {
    ResourceAmount::from_devices(size.cores, size.mem_bytes, &size.devices)
}

impl<'a> NodePlan<'a> {
    fn new(tables: &'a Tables, power: &'a PowerSaving, now: Tick) -> Self {
        let policy = tables.queue_index.policy();
        let mut rooms = VecDeque::new();
        for free in tables.nodes.free().iter() {
            let live = &tables.nodes[free.node];
            let pool = &live.cores;
            let room = ResourceAmount::from_devices(
                pool.free_count(),
                pool.memory_free_bytes(),
                &pool.device_pool.free,
            );
            rooms.push_back((free.node, room));
        }
        let mut away = Vec::new();
        for (&node, &state) in &tables.durable.control.power {
            if !tables.will_node_return(node) || tables.is_node_usable(node) {
                continue;
            }
            let Some(size) = tables.node_size(node) else { continue };
            let delay = match state {
                PowerState::Starting => 0,
                PowerState::Off => 1,
                PowerState::Stopping | PowerState::On => 2,
            };
            let tier = NodeTier::new(policy.node_weights.of(tables.node_name(node)), size);
            away.push((delay, tier, NameKey::new(tables.node_name(node)), node, size));
        }
        away.sort_unstable();
        for (.., node, size) in away {
            rooms.push_back((node, whole_node(size)));
        }
        let reservations_left = policy.backfill_depth.max(1);
        Self { tables, power, now, rooms, loads: BTreeMap::new(), scans: 0, reservations_left }
    }

    fn place_job(&mut self, key: PriorityKey) -> Option<BTreeSet<NodeId>> {
        let mut demand = node_demand(self.tables, key.id)?;
        let mut nodes = BTreeSet::new();
        while demand.count > 0 && self.scans < NODE_SCANS_MAX {
            let left = self.limits_left(key);
            let HeldAmounts { cores, gpus, runs, .. } = left;
            let limits = &ShapeLimits::new(self.tables, left);
            let mut shape = Vec::new();
            if demand.is_divisible {
                shape = self.spread_subtasks(key, &demand, [cores, gpus, runs]);
            } else if runs >= demand.runs {
                shape = self.choose_first_nodes(key, &demand.shape, limits).unwrap_or_default();
            }
            if shape.is_empty() && nodes.is_empty() && !demand.is_divisible && runs >= demand.runs {
                return self.reserve_beside_running_jobs(key, &demand.shape, limits);
            }
            if shape.is_empty() {
                break;
            }
            let tasks = shape.iter().map(|part| u64::from(part.tasks)).sum::<u64>();
            self.take(key, &shape, if demand.is_divisible { tasks * demand.runs } else { demand.runs });
            nodes.extend(shape.iter().map(|part| part.node));
            demand.count -= 1;
        }
        Some(nodes)
    }

    /// What the site's limits leave to a job.
    fn limits_left(&self, key: PriorityKey) -> HeldAmounts {
        let index = &self.tables.queue_index;
        let own = held_by_itself(self.tables, key.id);
        let is_array = self.tables.job_kind(key.id) == Some(crate::cluster::JobKind::Array);
        let mut left = HeldAmounts::UNLIMITED;
        for (limit, resource) in index.subqueue(key.subqueue).held_limits() {
            let planned = match limit.group {
                Some(group) => self.loads.get(&group).unwrap_or(&HeldAmounts::NONE).get(resource),
                None if is_array => continue,
                None => 0,
            };
            let room = limit.max.saturating_sub(index.used_of(limit, resource, &own));
            left.lower(resource, room.saturating_sub(planned));
        }
        left
    }

    fn may_use(&self, key: PriorityKey, node: NodeId) -> bool {
        let tables = self.tables;
        let id = key.id;
        if !subqueue_has_node(tables, tables.queue_index.subqueue(key.subqueue), node) {
            return false;
        }
        let Some(request) = tables.node_request_of(id) else { return false };
        if !request.allows_node(tables.node_name(node)) {
            return false;
        }
        if let Some(held) = tables.allocation_cpus(id)
            && held.contains_key(&node)
        {
            return false;
        }
        meets_constraint(tables, id, node)
            && !tables.has_node_refused(node, id)
            && blocking_maintenance(tables, id, node).is_none()
            && self.has_waited_for(id, node)
    }

    /// Whether a job has waited long enough to have this node started, if it is off.
    fn has_waited_for(&self, id: JobId, node: NodeId) -> bool {
        let Some(provider) = self.power.provider_of(self.tables, node) else { return true };
        if self.tables.durable.control.power_of(node) != PowerState::Off {
            return true;
        }
        let wait_ns = self.power.providers[provider].wait_ns;
        eligible_since(self.tables, id).saturating_add(wait_ns) <= self.now
    }

    /// What is left for a job of the node at this place in `rooms`.
    fn offer(&mut self, key: PriorityKey, demand: &ShapeDemand, at: usize) -> Option<NodeOffer> {
        self.scans += 1;
        let (node, room) = &self.rooms[at];
        let whole = demand.offer_without_devices(*node, self.tables.node_size(*node)?);
        let fit_count = |asked: &GresCounts| ResourceAmount::new(0, 0, asked).fit_count(room);
        let offer = demand.reduced_offer(whole, (room.cores, room.mem_bytes), fit_count);
        if let Some(other) = self.tables.sole_job_on(*node)
            && self.tables.is_exclusive(other)
        {
            return None;
        }
        if demand.capacity(&offer).is_some() && self.may_use(key, *node) { Some(offer) } else { None }
    }

    /// Chooses a shape among the first nodes that are enough for it.
    fn choose_first_nodes(
        &mut self,
        key: PriorityKey,
        demand: &ShapeDemand,
        limits: &ShapeLimits<'_>,
    ) -> Option<Vec<NodeShape>> {
        let mut offers = Vec::new();
        let mut enough = demand.request.nodes_min as usize;
        for at in 0..self.rooms.len() {
            offers.extend(self.offer(key, demand, at));
            if offers.len() >= enough || at + 1 == self.rooms.len() {
                mark_required_offers(self.tables, demand, &mut offers);
                if let Some(shape) = choose_shape(demand, &offers, limits) {
                    return Some(shape);
                }
                enough = offers.len() + offers.len() / 4 + 1;
            }
        }
        None
    }

    /// Fills one node after another with a job's subtasks.
    fn spread_subtasks(
        &mut self,
        key: PriorityKey,
        demand: &NodeDemand,
        [cores, gpus, runs]: [u64; 3],
    ) -> Vec<NodeShape> {
        let shape = &demand.shape;
        let request = &shape.request;
        let by_limits =
            [(cores, request.cpus_per_task.into()), (gpus, shape.gpu_count(1, 0)), (runs, demand.runs)];
        let mut left = request.tasks;
        for (limit, per_task) in by_limits {
            if let Some(allowed) = limit.checked_div(per_task) {
                left = allowed.min(left.into()) as u32;
            }
        }
        let live = &self.tables.jobs[key.id].live;
        let held = live.node_shares.node_count();
        let nodes_max =
            if request.nodes_max == 0 { u32::MAX } else { request.nodes_max.saturating_sub(held) };
        let mut nodes = Vec::new();
        for at in 0..self.rooms.len() {
            if left == 0 || nodes.len() as u32 >= nodes_max {
                break;
            }
            let Some(offer) = self.offer(key, shape, at) else { continue };
            // Each of the nodes that the job needs at its start gets a subtask.
            let for_others = request.nodes_min.saturating_sub(nodes.len() as u32 + 1);
            let fitting = match shape.capacity(&offer) {
                Some(room) => room.tasks,
                None => 0,
            };
            let tasks = fitting.min(left.saturating_sub(for_others).max(1));
            let (cores, mem_bytes) = shape.need(&offer, tasks, 0);
            let cores = if request.is_exclusive { offer.cores } else { cores as u32 };
            nodes.push(NodeShape {
                node: offer.node,
                tasks,
                cores,
                mem_bytes,
                gres: shape.gres(tasks, 0),
                gpus: shape.gpu_count(tasks, 0),
            });
            left -= tasks;
        }
        nodes
    }

    /// Finds the nodes for a job that also has to wait for running jobs. Backfill can reserve nodes only once enough
    /// of them are up.
    fn reserve_beside_running_jobs(
        &mut self,
        key: PriorityKey,
        demand: &ShapeDemand,
        limits: &ShapeLimits<'_>,
    ) -> Option<BTreeSet<NodeId>> {
        self.reservations_left = self.reservations_left.checked_sub(1)?;
        let mut up = Vec::new();
        let mut away = Vec::new();
        for &node in self.tables.durable.nodes.keys() {
            if self.tables.is_node_usable(node) {
                up.push(node);
            } else if self.tables.will_node_return(node) {
                away.push(node);
            }
        }
        up.sort_by_key(|node| self.tables.is_node_empty(*node));
        away.sort_by_key(|node| self.tables.durable.control.power_of(*node) != PowerState::Starting);
        let mut whole_nodes = VecDeque::new();
        for node in up.into_iter().chain(away) {
            if let Some(size) = self.tables.node_size(node) {
                whole_nodes.push_back((node, whole_node(size)));
            }
        }
        let rooms = std::mem::replace(&mut self.rooms, whole_nodes);
        let shape = self.choose_first_nodes(key, demand, limits);
        self.rooms = rooms;
        Some(shape?.iter().map(|part| part.node).collect())
    }

    fn take(&mut self, key: PriorityKey, shape: &[NodeShape], runs: u64) {
        let mut taken: BTreeMap<_, _> = shape.iter().map(|part| (part.node, part)).collect();
        let mut at = 0;
        while !taken.is_empty() && at < self.rooms.len() {
            let (node, room) = &mut self.rooms[at];
            if let Some(part) = taken.remove(node) {
                room.subtract(&ResourceAmount::new(part.cores, part.mem_bytes, &part.gres));
            }
            if room.cores == 0 {
                self.rooms.remove(at);
            } else {
                at += 1;
            }
        }
        let mut taken = HeldAmounts { runs, nodes: shape.len() as u64, ..HeldAmounts::NONE };
        for part in shape {
            let cores = part.cores.into();
            taken.add(&HeldAmounts {
                cores,
                gpus: part.gpus,
                mem_bytes: part.mem_bytes,
                ..HeldAmounts::NONE
            });
        }
        let limits = self.tables.queue_index.subqueue(key.subqueue).held_limits();
        let groups: BTreeSet<JobGroup> = limits.filter_map(|(limit, _)| limit.group).collect();
        for group in groups {
            self.loads.entry(group).or_default().add(&taken);
        }
    }
}
