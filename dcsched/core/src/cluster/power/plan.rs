//! Which nodes the waiting jobs need. In the order of their priorities the jobs are placed, on paper, on what is free,
//! then on the nodes that are being started, and then on those that are off.

use crate::cluster::Tables;
use crate::cluster::power::PowerSaving;
use crate::cluster::priority::limits::LimitedResource;
use crate::cluster::priority::multifactor::{PriorityKey, PriorityWalk};
use crate::cluster::scheduling::free_nodes::NodeTier;
use crate::cluster::shape::{NodeOffer, NodeShape, ShapeDemand, ShapeLimits, ShapeRules, choose_shape};
use crate::cluster::state::resource_amount::ResourceAmount;
use crate::cluster::{JobId, NodeId};
use dc_job::job::MaxSubtaskNeed;
use dc_model::cluster::control::PowerState;
use dc_model::cluster::{MemoryRequest, ShapeRequest};
use dc_model::{GresCounts, Tick};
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
    loads: BTreeMap<usize, [u64; 3]>,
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
            |node: &NodeId| self.provider_of(tables, *node).is_some() && tables.nodes().is_node_empty(*node);
        if tables.queue_index.heads.is_empty() || !tables.durable.nodes.keys().any(has_choice) {
            return planned;
        }
        let (mut plan, mut walk) = (NodePlan::new(tables, self, now), PriorityWalk::new(tables));
        for _ in 0..PLANNED_JOBS_MAX {
            let Some(key) =
                walk.next(tables).filter(|_| plan.scans < NODE_SCANS_MAX && !plan.rooms.is_empty())
            else {
                break;
            };
            // A rule that blocks one job mostly blocks its whole subqueue, which must not use up the plan.
            let rule = tables.rules().blocking_rule(key.id);
            let is_open = tables
                .queue_index
                .calendar
                .queue_opens_at(tables.queue_index.subqueues[key.subqueue].queue, now)
                <= now;
            if is_open
                && rule.is_none()
                && !planned.contains_key(&key.id)
                && !tables.jobs.unreconciled.contains(&key.id)
            {
                planned.extend(plan.place_job(key).map(|nodes| (key.id, nodes)));
            }
            if is_open && (rule.is_none() || tables.queues().needs_gpus(key.id)) {
                walk.continue_subqueue(tables, key);
            }
        }
        planned
    }
}

fn node_demand(tables: &Tables, id: JobId) -> Option<NodeDemand> {
    let (request, live) = (&tables.durable.jobs.get(&id)?.resource_request, tables.jobs.live.get(&id)?);
    let mut shape = tables.placement().shape_demand(id);
    shape.iter_mut().for_each(|it| it.request.prefers_most_nodes = false);
    if request.own_allocation.is_some() {
        return Some(NodeDemand { shape: shape?, count: 1, is_divisible: false, runs: 1 });
    }
    let spec = tables.jobs().spec_of(id)?;
    let need =
        live.job.as_ref().map_or_else(|| MaxSubtaskNeed::from_needs(&spec.needs), |job| job.max_need());
    let waiting = match &live.job {
        Some(job) => job.core_demand().cores.div_ceil(job.core_demand().piece.max(1).into()),
        None => u64::from(request.ranks_max.unwrap_or(spec.options.ranks)).min(spec.needs.len() as u64),
    };
    let runs = u64::from(spec.options.array.is_some());
    if let Some(shape) = shape {
        return Some(NodeDemand { shape, count: waiting, is_divisible: false, runs });
    }
    let (nodes, cores, is_gang) = (&request.nodes, need.cores.max(1), spec.is_gang());
    let of_ranks = ShapeRequest {
        nodes_min: tables.placement().nodes_needed(id),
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
    (waiting > 0).then_some(NodeDemand { shape, count: 1, is_divisible: !is_gang, runs })
}

impl<'a> NodePlan<'a> {
    fn new(tables: &'a Tables, power: &'a PowerSaving, now: Tick) -> Self {
        let free = tables.nodes.free.iter().map(|it| {
            let pool = &tables.nodes.live[&it.node].cores;
            (
                it.node,
                ResourceAmount::from_devices(
                    pool.free_count(),
                    pool.memory_free_bytes(),
                    &pool.device_pool.free,
                ),
            )
        });
        let mut away = Vec::new();
        for (&node, &state) in &tables.durable.control.power {
            let is_coming = tables.nodes().will_node_return(node) && !tables.nodes().is_node_usable(node);
            let Some(size) = tables.nodes().node_size(node).filter(|_| is_coming) else { continue };
            let delay =
                [PowerState::Starting, PowerState::Off].iter().position(|it| *it == state).unwrap_or(2);
            let tier = NodeTier::new(
                tables.queue_index.policy.node_weights.of(tables.nodes().node_name(node)),
                size,
            );
            away.push((delay, tier, node, size));
        }
        away.sort_unstable();
        let away = away
            .into_iter()
            .map(|(.., node, it)| (node, ResourceAmount::from_devices(it.cores, it.mem_bytes, &it.devices)));
        let reservations_left = tables.queue_index.policy.backfill_depth.max(1);
        Self {
            tables,
            power,
            now,
            rooms: free.chain(away).collect(),
            loads: BTreeMap::new(),
            scans: 0,
            reservations_left,
        }
    }

    fn place_job(&mut self, key: PriorityKey) -> Option<BTreeSet<NodeId>> {
        let mut demand = node_demand(self.tables, key.id)?;
        let mut nodes = BTreeSet::new();
        while demand.count > 0 && self.scans < NODE_SCANS_MAX {
            let [cores, gpus, runs] = self.limits_left(key);
            let (limits, mut shape) = (ShapeLimits { cores, gpus }, Vec::new());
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
            let tasks = shape.iter().map(|it| u64::from(it.tasks)).sum::<u64>();
            self.take(key, &shape, if demand.is_divisible { tasks * demand.runs } else { demand.runs });
            nodes.extend(shape.iter().map(|it| it.node));
            demand.count -= 1;
        }
        Some(nodes)
    }

    /// The cores, GPUs and runs that the site's limits leave to a job.
    fn limits_left(&self, key: PriorityKey) -> [u64; 3] {
        let index = &self.tables.queue_index;
        LimitedResource::ALL.map(|kind| {
            let left = |at: &usize| {
                let (max, used) = index.limit_counters[*at].limit_and_usage(kind)?;
                Some(max.saturating_sub(used + self.loads.get(at).map_or(0, |load| load[kind as usize])))
            };
            index.subqueues[key.subqueue].limit_counters.iter().filter_map(left).min().unwrap_or(u64::MAX)
        })
    }

    fn may_use(&self, key: PriorityKey, node: NodeId) -> bool {
        let (tables, id) = (self.tables, key.id);
        let has_waited = || match self.power.provider_of(tables, node) {
            Some(provider) if tables.durable.control.power_of(node) == PowerState::Off => {
                tables.queues().eligible_since(id).saturating_add(self.power.providers[provider].wait_ns)
                    <= self.now
            }
            _ => true,
        };
        tables.rules().subqueue_has_node(&tables.queue_index.subqueues[key.subqueue], node)
            && tables
                .jobs()
                .node_request_of(id)
                .is_some_and(|request| request.allows_node(tables.nodes().node_name(node)))
            && tables.jobs().allocation_cpus(id).is_none_or(|held| !held.contains_key(&node))
            && tables.rules().meets_constraint(id, node)
            && !tables.nodes().has_node_refused(node, id)
            && tables.rules().blocking_maintenance(id, node).is_none()
            && has_waited()
    }

    /// What is left for a job of the node at this place in `rooms`.
    fn offer(&mut self, key: PriorityKey, demand: &ShapeDemand, at: usize) -> Option<NodeOffer> {
        self.scans += 1;
        let (node, room) = &self.rooms[at];
        let whole = demand.offer_without_devices(*node, self.tables.nodes().node_size(*node)?);
        let fit_count = |asked: &GresCounts| ResourceAmount::new(0, 0, asked).fit_count(room);
        let offer = demand.reduced_offer(whole, (room.cores, room.mem_bytes), fit_count);
        let is_exclusively_held = self
            .tables
            .nodes()
            .sole_job_on(*node)
            .is_some_and(|other| self.tables.jobs().is_exclusive(other));
        (demand.capacity(&offer).is_some() && !is_exclusively_held && self.may_use(key, *node))
            .then_some(offer)
    }

    /// Chooses a shape among the first nodes that are enough for it.
    fn choose_first_nodes(
        &mut self,
        key: PriorityKey,
        demand: &ShapeDemand,
        limits: ShapeLimits,
    ) -> Option<Vec<NodeShape>> {
        let (mut offers, mut enough) = (Vec::new(), demand.request.nodes_min as usize);
        for at in 0..self.rooms.len() {
            offers.extend(self.offer(key, demand, at));
            if offers.len() >= enough || at + 1 == self.rooms.len() {
                self.tables.placement().mark_required_offers(demand, &mut offers);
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
        let (shape, request) = (&demand.shape, &demand.shape.request);
        let by_limits =
            [(cores, request.cpus_per_task.into()), (gpus, shape.gpu_count(1, 0)), (runs, demand.runs)];
        let mut left = by_limits
            .into_iter()
            .filter_map(|(left, each)| left.checked_div(each))
            .fold(request.tasks.into(), u64::min) as u32;
        let held = self.tables.jobs.live.get(&key.id).map_or(0, |live| live.node_shares.node_count());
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
            let tasks = shape
                .capacity(&offer)
                .map_or(0, |room| room.tasks)
                .min(left.saturating_sub(for_others).max(1));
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
        limits: ShapeLimits,
    ) -> Option<BTreeSet<NodeId>> {
        self.reservations_left = self.reservations_left.checked_sub(1)?;
        let tables = self.tables;
        let (mut up, away): (Vec<_>, Vec<_>) =
            tables.durable.nodes.keys().copied().partition(|it| tables.nodes().is_node_usable(*it));
        up.sort_by_key(|node| tables.nodes().is_node_empty(*node));
        let mut away: Vec<_> = away.into_iter().filter(|it| tables.nodes().will_node_return(*it)).collect();
        away.sort_by_key(|node| tables.durable.control.power_of(*node) != PowerState::Starting);
        let whole = |node: NodeId| {
            tables
                .nodes()
                .node_size(node)
                .map(|it| (node, ResourceAmount::from_devices(it.cores, it.mem_bytes, &it.devices)))
        };
        let rooms =
            std::mem::replace(&mut self.rooms, up.into_iter().chain(away).filter_map(whole).collect());
        let shape = self.choose_first_nodes(key, demand, limits);
        self.rooms = rooms;
        Some(shape?.iter().map(|it| it.node).collect())
    }

    fn take(&mut self, key: PriorityKey, shape: &[NodeShape], runs: u64) {
        let mut taken: BTreeMap<_, _> = shape.iter().map(|it| (it.node, it)).collect();
        let mut at = 0;
        while !taken.is_empty() && at < self.rooms.len() {
            let (node, room) = &mut self.rooms[at];
            taken
                .remove(node)
                .inspect(|it| room.subtract(&ResourceAmount::new(it.cores, it.mem_bytes, &it.gres)));
            if room.cores == 0 {
                self.rooms.remove(at);
            } else {
                at += 1;
            }
        }
        let load =
            [shape.iter().map(|it| u64::from(it.cores)).sum(), shape.iter().map(|it| it.gpus).sum(), runs];
        for counter in &self.tables.queue_index.subqueues[key.subqueue].limit_counters {
            self.loads.entry(*counter).or_default().iter_mut().zip(load).for_each(|(sum, more)| *sum += more);
        }
    }
}
