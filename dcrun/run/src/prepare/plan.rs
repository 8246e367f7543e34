//! Predicts a job's run: each subtask's rank and CPUs, the balance and the end time. Simulates the core's own
//! allocation of ranks, cores and memory, with run times predicted from costs or earlier runs.

use super::RunPrediction;
use super::draft::JobDraft;
use super::learned::{KernelTimingStore, KernelTimings, LearnedSplitOptions};
use crate::process_env::ProcessEnv;
use crate::request::RunOptions;
use dc_job::cost::longest_first_order;
use dc_job::job::plan_gang;
use dc_job::job::{
    DurableJobState, GangMember, GangShape, JobSpec, MaxSubtaskNeed, NodeShareSpec, SubtaskNeed,
    min_gang_shape, plan_gang_members,
};
use dc_job::slots::{OrderedSubtasks, SlotAllocator, SlotAssignment};
use dc_model::cluster::{NodeRequest, NodeRow};
use dc_model::job::JobRecord;
use dc_model::{CpuBind, CpuSet, GresCounts, SubtaskId, Topology};
use std::borrow::Cow;
use std::collections::BTreeMap;
use std::sync::Arc;

/// The predicted run of a job: where and in which order its subtasks run, their balance, and the total time.
#[derive(Clone, PartialEq, Default, Debug)]
pub(crate) struct JobPlan {
    pub cores: u32,
    pub ranks: u32,
    /// The most subtasks that run at once.
    pub slots: u32,
    pub cells_total: u64,
    /// The cost of the most expensive subtask divided by the mean of all nonzero costs.
    pub balance: f64,
    /// Whether the costs come from measured times, expressed in cells that each take the mean time.
    pub is_by_time: bool,
    /// Whether the subtasks are only the first blocks of a dynamic split.
    pub is_dynamic: bool,
    /// Predicted run time, in units of one core's time for a cell.
    pub makespan: u64,
    /// The ideal run time divided by `makespan`.
    pub efficiency: f64,
    /// A number of domain blocks with a shorter predicted run time than the requested one.
    pub better_split: Option<u32>,
    /// The prediction from earlier runs, if there were any.
    pub forecast: Option<TimeForecast>,
    /// Each subtask's rank and placement, by id; `None` for one of zero cost.
    pub assignments: Vec<Option<(u32, PlannedPlacementId)>>,
    /// The subtasks that run, in start order, with their placements.
    pub starts: Vec<(SubtaskId, PlannedPlacementId)>,
    pub placements: PlacementTable,
    /// Where the job runs, for display: the host's name, or the number of nodes.
    pub host: String,
    /// The cluster's nodes, if the plan is for a cluster. Only their cores and memory are known.
    pub nodes: Vec<Topology>,
}

/// An index into [`PlacementTable`].
pub(crate) type PlannedPlacementId = u32;

/// A rank's cores (as topology indices), the CPUs that it is bound to, and their node.
type PlannedPlacement = (Vec<u32>, CpuSet, u32);

/// The distinct placements of all subtasks, each stored once: a million subtasks may share two cores.
#[derive(Clone, PartialEq, Debug, Default)]
pub(crate) struct PlacementTable {
    all: Vec<Arc<PlannedPlacement>>,
    ids: BTreeMap<Arc<PlannedPlacement>, PlannedPlacementId>,
}

impl PlacementTable {
    fn intern(&mut self, place: PlannedPlacement) -> PlannedPlacementId {
        if let Some(id) = self.ids.get(&place) {
            return *id;
        }
        let (id, place) = (self.all.len() as PlannedPlacementId, Arc::new(place));
        self.all.push(Arc::clone(&place));
        self.ids.insert(place, id);
        id
    }

    fn get(&self, id: PlannedPlacementId) -> &PlannedPlacement {
        &self.all[id as usize]
    }
}

impl JobPlan {
    pub(crate) fn node_count(&self) -> u32 {
        self.placements.all.iter().map(|place| place.2 + 1).max().unwrap_or(1)
    }

    /// The index of the node on which a subtask is planned; `None` for a subtask of zero cost.
    pub(crate) fn node_of(&self, subtask: SubtaskId) -> Option<u32> {
        let (_, place) = (*self.assignments.get(subtask.index())?)?;
        Some(self.placements.get(place).2)
    }

    /// The name of a subtask's node in a cluster.
    pub(crate) fn node_name(&self, subtask: SubtaskId) -> Option<&str> {
        Some(&self.nodes.get(self.node_of(subtask)? as usize)?.host)
    }

    /// Each subtask's rank and CPUs, by id; none for one that costs nothing.
    pub(crate) fn assignments(&self) -> impl Iterator<Item = Option<(u32, &CpuSet)>> {
        self.assignments.iter().map(|slot| slot.map(|(rank, place)| (rank, &self.placements.get(place).1)))
    }

    /// Iterates over the subtasks that run, in start order, each with its node and its cores. The cores are indices
    /// into the topology's cores.
    pub(crate) fn starts(&self) -> impl Iterator<Item = (SubtaskId, u32, &[u32])> {
        self.starts.iter().map(|(subtask, place)| {
            let (cores, _, node) = self.placements.get(*place);
            (*subtask, *node, &cores[..])
        })
    }
}

/// The predicted times of a job.
#[derive(Clone, PartialEq, Debug)]
pub(crate) struct TimeForecast {
    /// Predicted time until the job ends, in ns.
    pub makespan_ns: u64,
    /// Predicted time summed over all cores, in ns.
    pub core_ns: u64,
    /// Each subtask's time, in ns, by id; 0 for one that costs nothing.
    pub subtask_ns: Vec<u64>,
    pub timings: KernelTimings,
}

/// The cores on which a job's run is simulated for a prediction: those of this machine, or of idle cluster nodes.
pub(crate) struct PredictionCores<'a> {
    spec: Cow<'a, JobSpec>,
    node_shares: Vec<NodeShareSpec>,
}

impl<'a> PredictionCores<'a> {
    #[must_use]
    pub(crate) fn local(spec: &'a JobSpec) -> Self {
        Self { spec: Cow::Borrowed(spec), node_shares: Vec::new() }
    }

    /// The cores of idle cluster nodes. `nodes` is sorted by descending cores; their CPU numbers and devices are
    /// unknown here.
    #[must_use]
    pub(crate) fn for_cluster(record: &JobRecord, nodes: &[NodeRow], request: &NodeRequest) -> Self {
        let mut spec = crate::scheduler::cluster_job_spec(record);
        (spec.options.bind, spec.options.resources) = (Some(CpuBind::None), GresCounts::NONE);
        let is_on_one = spec.is_gang() && !spec.may_span_nodes();
        let nodes = &nodes[..nodes.len().min(if is_on_one { 1 } else { spec.options.ranks as usize })];
        let cores: Vec<u32> = nodes.iter().map(|node| node.cores.max(1)).collect();
        let per_node = if request.ranks_per_node > 0 { Some(request.ranks_per_node) } else { None };
        let mut ranks_max = vec![per_node; nodes.len()];
        if spec.options.oversubscribe {
            let wanted =
                u64::from(spec.options.ranks) * u64::from(MaxSubtaskNeed::from_needs(&spec.needs).cores);
            let all = cores.iter().copied().map(u64::from).sum::<u64>().max(1);
            spec.ranks_per_core = u32::try_from(wanted.div_ceil(all)).unwrap_or(u32::MAX);
        }
        if let Some(spread) =
            Some(&spec).filter(|spec| spec.may_span_nodes() && request.nodes_min > 1).and_then(min_gang_shape)
        {
            let spread = GangShape { extra_ranks_per_core: spec.ranks_per_core.saturating_sub(1), ..spread };
            let (even, is_all) = spread.distribute_over_nodes(&cores, request);
            // If small nodes cannot take an equal part, the scheduler gives the large ones more.
            if is_all {
                ranks_max = even.into_iter().map(Some).collect();
            }
        }
        let part = |((number, node), ranks_max): ((u32, &NodeRow), Option<u32>)| {
            let cores = node.cores.max(1);
            let mut topology = Topology { host: node.name.clone(), ..Topology::uniform(cores, cores, cores) };
            topology.numa[0].memory_bytes = node.memory_bytes;
            NodeShareSpec {
                node_share: number + 1,
                node: number,
                ranks_max,
                ..NodeShareSpec::whole_machine(&topology, None)
            }
        };
        Self { node_shares: (0..).zip(nodes).zip(ranks_max).map(part).collect(), spec: Cow::Owned(spec) }
    }

    #[must_use]
    pub(crate) fn spec(&self) -> &JobSpec {
        &self.spec
    }

    /// The topology under which measured times are stored. For a cluster it has a fixed host name, because the nodes
    /// have other names in each allocation.
    #[must_use]
    pub(crate) fn timing_topology(&self) -> Cow<'_, Topology> {
        match self.node_shares.first() {
            Some(part) => Cow::Owned(Topology { host: "cluster".to_owned(), ..part.topology.clone() }),
            None => Cow::Borrowed(&self.spec.topology),
        }
    }

    fn core_count(&self) -> u32 {
        let topologies = self.node_shares.iter().map(|part| &part.topology).chain([&self.spec.topology]);
        topologies.fold(0, |sum, topology| sum.saturating_add(topology.cores.len() as u32))
    }

    fn slot_allocator(&self) -> SlotAllocator {
        let mut allocator = SlotAllocator::new(&self.spec);
        self.node_shares.iter().for_each(|part| allocator.add_node_share(part));
        allocator
    }

    /// How many subtasks can run at once, if each needs the most cores of any and the mean memory.
    #[must_use]
    pub(crate) fn concurrent_subtasks_max(&self) -> u32 {
        let live = || self.spec.needs.iter().filter(|need| need.cells > 0);
        let cores = live().map(|need| need.cores.max(1)).max().unwrap_or(1);
        let memory: u128 = live().map(|need| u128::from(need.mem_bytes)).sum();
        let mem_bytes = u64::try_from(memory / live().count().max(1) as u128).unwrap_or(u64::MAX);
        self.slot_allocator().max_concurrent_ranks(SubtaskNeed { cells: 1, cores, mem_bytes }).max(1)
    }

    /// How many ranks run at once: all of them for an MPI job, and otherwise as many as subtasks fit on the cores.
    fn concurrent_ranks(&self) -> u32 {
        if self.spec.is_gang() { self.spec.options.ranks } else { self.concurrent_subtasks_max() }
    }

    /// Simulates the job's run and returns its plan. Time is counted in cells, and also in ns if there are timings from
    /// earlier runs.
    #[must_use]
    pub(crate) fn predict(&self, better_split: Option<u32>, timings: Option<&KernelTimings>) -> JobPlan {
        let gang = if self.spec.is_gang() { plan_gang_members(&self.spec, &self.node_shares) } else { None };
        self.predict_with_gang(gang.as_deref(), better_split, timings)
    }

    fn predict_with_gang(
        &self,
        gang: Option<&[GangMember]>,
        better_split: Option<u32>,
        timings: Option<&KernelTimings>,
    ) -> JobPlan {
        let costs = subtask_costs_in_cells(&self.spec);
        let time = |id: SubtaskId| costs[id.index()].cells.div_ceil(costs[id.index()].cores.max(1).into());
        let mut plan = plan_in_cells(
            self,
            &costs,
            better_split,
            simulate_run(self, gang, PlacementTable::default(), time),
        );
        if let Some(timings) = timings {
            let needs = &self.spec.needs;
            let subtask_ns: Vec<u64> =
                (0..).zip(needs).map(|(id, need)| predict_subtask_ns(timings, id, *need)).collect();
            let timed =
                simulate_run(self, gang, std::mem::take(&mut plan.placements), |id| subtask_ns[id.index()]);
            let core_ns = subtask_ns.iter().zip(needs).map(|(ns, need)| ns.saturating_mul(need.cores.into()));
            (plan.assignments, plan.placements) = (timed.assignments, timed.places);
            plan.forecast = Some(TimeForecast {
                makespan_ns: timed.last_end.saturating_add(timings.extra_ns),
                core_ns: core_ns.fold(0, u64::saturating_add),
                subtask_ns,
                timings: timings.clone(),
            });
        }
        plan
    }

    /// Estimates the time that the subtasks in `left` take, in ns, without a simulation: the mean load per slot, but at
    /// least the longest subtask. Used for jobs whose plan is not shown.
    fn estimate_time_left_ns(&self, left: impl Iterator<Item = SubtaskId>, timings: &KernelTimings) -> u64 {
        let times = left.filter_map(|id| {
            Some(predict_subtask_ns(timings, id.index(), *self.spec.needs.get(id.index())?))
        });
        let (sum, longest) = times.fold((0, 0), |(sum, longest), ns| (sum + u128::from(ns), ns.max(longest)));
        let mean = u64::try_from(sum.div_ceil(self.concurrent_subtasks_max().into())).unwrap_or(u64::MAX);
        mean.max(longest).saturating_add(timings.extra_ns)
    }
}

/// Returns the subtasks' costs in cells. If they have measured times, those are used, scaled to the same total of
/// cells.
fn subtask_costs_in_cells(spec: &JobSpec) -> Cow<'_, [SubtaskNeed]> {
    let mut costs = spec.weighted_needs();
    if let Cow::Owned(costs) = &mut costs {
        let sum = |needs: &[SubtaskNeed]| needs.iter().map(|need| need.cells as f64).sum::<f64>();
        let scale = sum(&spec.needs) / sum(costs);
        costs.iter_mut().for_each(|need| need.cells = (need.cells as f64 * scale).ceil() as u64);
    }
    costs
}

/// The plan of an MPI job on several machines like the spec's; `None` if it does not fit.
#[must_use]
pub(crate) fn predict_on_identical_nodes(
    spec: &JobSpec,
    request: &NodeRequest,
    timings: Option<&KernelTimings>,
) -> Option<JobPlan> {
    Some(PredictionCores::local(spec).predict_with_gang(Some(&plan_gang(spec, request)?), None, timings))
}

impl RunPrediction {
    pub(super) fn for_new_job(
        draft: &JobDraft,
        cores: &PredictionCores<'_>,
        run_options: &RunOptions,
        at: &ProcessEnv,
    ) -> Self {
        // A worker's time depends on the input, and says nothing about the next job.
        if cores.core_count() == 0 || draft.record.options.items.is_some() {
            return Self::default();
        }
        let domain = draft.domain.as_ref().map(|found| &found.domain);
        let mut learning = KernelTimingStore::load(&draft.record, domain, &cores.timing_topology(), at);
        learning.learnable =
            LearnedSplitOptions::for_job(&draft.job).map(|options| (options, cores.concurrent_ranks()));
        let timings = learning.timings.as_ref();
        let is_shown = run_options.json.is_some() || draft.job.work.has_costs();
        let plan = if is_shown { Some(cores.predict(draft.better_split, timings)) } else { None };
        let all = (0..draft.record.subtasks.len()).map(SubtaskId);
        let predicted_ns = match plan.as_ref().and_then(|plan| plan.forecast.as_ref()) {
            Some(forecast) if draft.record.options.is_dynamic() => {
                Some(forecast.core_ns / u64::from(draft.record.subtasks.len() * draft.record.options.cores))
            }
            Some(forecast) => Some(forecast.makespan_ns),
            None => timings.map(|timings| cores.estimate_time_left_ns(all, timings)),
        };
        Self { plan, learning: Some(learning), predicted_ns }
    }

    /// Predicts the remaining time of a resumed job, from the subtasks that are unfinished in `state`.
    pub(super) fn for_resumed_job(
        record: &JobRecord,
        state: &DurableJobState,
        cores: &PredictionCores<'_>,
        at: &ProcessEnv,
    ) -> Self {
        if record.options.items.is_some() {
            return Self::default();
        }
        let learning = KernelTimingStore::load(record, None, &cores.timing_topology(), at);
        let left = (0..).map(SubtaskId).zip(&state.subtasks).filter(|(_, entry)| entry.is_unfinished());
        let left = left.map(|(id, _)| id);
        let predicted_ns =
            learning.timings.as_ref().map(|timings| cores.estimate_time_left_ns(left, timings));
        Self { plan: None, learning: Some(learning), predicted_ns }
    }
}

fn predict_subtask_ns(timings: &KernelTimings, subtask: usize, need: SubtaskNeed) -> u64 {
    let by_cells = || timings.model.predict_ns(need.cells / u64::from(need.cores.max(1)));
    if need.cells == 0 { 0 } else { timings.subtask_ns.get(subtask).copied().or_else(by_cells).unwrap_or(0) }
}

fn simulate_run(
    cores: &PredictionCores<'_>,
    gang: Option<&[GangMember]>,
    places: PlacementTable,
    time: impl Fn(SubtaskId) -> u64,
) -> PlanSimulation {
    let spec = cores.spec();
    let order = longest_first_order(spec.weighted_needs().iter().map(|need| (need.cells, need.cores)));
    let mut play = PlanSimulation::new(cores, places);
    match gang {
        Some(members) => members.iter().cloned().for_each(|member| play.start_gang_member(member, &time)),
        None => play.run_all(OrderedSubtasks { order: &order, needs: &spec.needs }, time),
    }
    play
}

fn plan_in_cells(
    cores: &PredictionCores<'_>,
    costs: &[SubtaskNeed],
    better_split: Option<u32>,
    play: PlanSimulation,
) -> JobPlan {
    let (spec, makespan) = (cores.spec(), play.last_end);
    let cells_total: u64 = spec.needs.iter().map(|need| need.cells).sum();
    let real = || costs.iter().map(|need| need.cells).filter(|cells| *cells > 0);
    let sum = real().map(|cells| cells as f64).sum::<f64>();
    let mean = sum / real().count().max(1) as f64;
    let dearest = real().max().unwrap_or(0) as f64;
    let used = play.peak_cores;
    // The makespan counts whole cells for each core, so the work is rounded in the same way.
    let mut work = 0.0;
    for need in costs {
        let cores = need.cores.max(1);
        work += need.cells.div_ceil(cores.into()) as f64 * f64::from(cores);
    }
    JobPlan {
        cores: cores.core_count(),
        ranks: spec.options.ranks,
        slots: cores.concurrent_subtasks_max().max(play.peak_ranks),
        cells_total,
        balance: if mean > 0.0 { dearest / mean } else { 1.0 },
        is_dynamic: spec.options.is_dynamic(),
        is_by_time: spec.expected_ns(0).is_some(),
        makespan,
        efficiency: if makespan == 0 { 1.0 } else { work / (makespan as f64 * used.max(1) as f64) },
        better_split,
        forecast: None,
        assignments: play.assignments,
        starts: play.starts,
        placements: play.places,
        host: match &cores.node_shares[..] {
            [] => spec.topology.host.clone(),
            [only] => only.topology.host.clone(),
            parts => format!("{} nodes", parts.len()),
        },
        nodes: cores.node_shares.iter().map(|part| part.topology.clone()).collect(),
    }
}

struct PlanSimulation {
    allocator: SlotAllocator,
    /// The running subtasks, by end time.
    running: BTreeMap<(u64, u32), SlotAssignment>,
    /// Each subtask's rank and placement.
    assignments: Vec<Option<(u32, PlannedPlacementId)>>,
    starts: Vec<(SubtaskId, PlannedPlacementId)>,
    places: PlacementTable,
    now: u64,
    last_end: u64,
    cores_in_use: u64,
    /// Peak number of cores in use, counted once per rank.
    peak_cores: u64,
    /// Peak number of running ranks.
    peak_ranks: u32,
}

impl PlanSimulation {
    fn new(cores: &PredictionCores<'_>, places: PlacementTable) -> Self {
        let spec = cores.spec();
        Self {
            allocator: cores.slot_allocator(),
            running: BTreeMap::new(),
            places,
            assignments: vec![None; spec.needs.len()],
            starts: Vec::with_capacity(spec.needs.len()),
            now: 0,
            last_end: 0,
            cores_in_use: 0,
            peak_cores: 0,
            peak_ranks: 0,
        }
    }

    /// Starts each subtask as early as possible, until none is waiting or none can run (which the earlier checks rule
    /// out).
    fn run_all(&mut self, work: OrderedSubtasks<'_>, time: impl Fn(SubtaskId) -> u64) {
        let mut ready = self.allocator.new_ready_queue();
        let part = |allocator: &SlotAllocator, subtask: SubtaskId| {
            allocator.resource_class(subtask, work.needs[subtask.index()])
        };
        let at = |place: u32| work.order[place as usize];
        let places: Vec<u32> =
            (0..work.order.len() as u32).filter(|i| work.needs[at(*i).index()].cells > 0).collect();
        ready.fill(&places, |place| part(&self.allocator, at(place)));
        drop(places);
        while !ready.is_empty() {
            match self.allocator.try_assign_next(&ready, work) {
                Some(slot) => {
                    ready.remove(slot.position, part(&self.allocator, slot.subtask));
                    let takes = time(slot.subtask);
                    self.start_subtask(slot, takes);
                }
                None if self.finish_next_subtask() => {}
                None => return,
            }
        }
    }

    /// Simulates the start of an MPI rank, which holds its cores from the beginning for all its subtasks.
    fn start_gang_member(&mut self, member: GangMember, time: impl Fn(SubtaskId) -> u64) {
        let times = member.subtasks.iter().map(|subtask| time(*subtask));
        self.last_end = self.last_end.max(times.fold(0, u64::saturating_add));
        self.peak_ranks += 1;
        self.peak_cores += member.placement.cores.len() as u64;
        let place =
            self.places.intern((member.placement.cores, member.placement.cpus, member.placement.node));
        for subtask in member.subtasks {
            self.assignments[subtask.index()] = Some((member.rank.0, place));
            self.starts.push((subtask, place));
        }
    }

    fn start_subtask(&mut self, slot: SlotAssignment, time: u64) {
        let end = self.now.saturating_add(time);
        self.last_end = self.last_end.max(end);
        self.cores_in_use += slot.placement.cores.len() as u64;
        self.peak_cores = self.peak_cores.max(self.cores_in_use);
        let place = self.places.intern((
            slot.placement.cores.clone(),
            slot.placement.cpus.clone(),
            slot.placement.node,
        ));
        self.assignments[slot.subtask.index()] = Some((slot.rank.0, place));
        self.starts.push((slot.subtask, place));
        self.running.insert((end, slot.subtask.0), slot);
        self.peak_ranks = self.peak_ranks.max(self.running.len() as u32);
    }

    fn finish_next_subtask(&mut self) -> bool {
        let Some(((end, _), slot)) = self.running.pop_first() else { return false };
        self.now = end;
        self.cores_in_use -= slot.placement.cores.len() as u64;
        self.allocator.free_slot(slot.rank, &slot.placement);
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dc_job::cost::CostModel;

    fn predict(spec: &JobSpec, better_split: Option<u32>, timings: Option<&KernelTimings>) -> JobPlan {
        PredictionCores::local(spec).predict(better_split, timings)
    }

    fn spec(cells: &[u64], ranks: u32, cores: u32) -> JobSpec {
        let needs = cells.iter().map(|cells| SubtaskNeed { cells: *cells, cores: 1, mem_bytes: 0 }).collect();
        JobSpec { topology: Topology::uniform(cores, cores, cores), ..JobSpec::with_defaults(needs, ranks) }
    }

    #[test]
    fn plan_respects_memory_and_cpu_maps() {
        // Each takes half of the memory and a little, so that one runs at a time.
        let mut tight = spec(&[10; 4], 4, 4);
        tight.topology.numa[0].memory_bytes = 100;
        tight.needs.iter_mut().for_each(|need| need.mem_bytes = 51);
        let plan = predict(&tight, None, None);
        assert_eq!((plan.slots, plan.makespan), (1, 40));
        let mut mapped = spec(&[10; 4], 4, 4);
        mapped.options.bind = Some(CpuBind::Fixed(vec![CpuSet::from_iter([3]), CpuSet::from_iter([1])]));
        let plan = predict(&mapped, None, None);
        assert_eq!((plan.slots, plan.makespan, plan.efficiency), (2, 20, 1.0));
        let seen: Vec<_> =
            plan.assignments().flatten().map(|(rank, cpus)| (rank, cpus.to_string())).collect();
        let wanted = [(0, "3"), (1, "1"), (2, "3"), (3, "1")].map(|(rank, cpus)| (rank, cpus.to_owned()));
        assert_eq!(seen, wanted);
    }

    #[test]
    fn ranks_with_more_cores_than_cells_are_not_called_idle() {
        let mut threaded = spec(&[1; 4], 4, 8);
        threaded.needs.iter_mut().for_each(|need| need.cores = 2);
        assert_eq!(predict(&threaded, None, None).efficiency, 1.0);
    }

    #[test]
    fn four_subtasks_on_three_cores_take_two_rounds() {
        let plan = predict(&spec(&[10; 4], 4, 3), None, None);
        assert_eq!((plan.cores, plan.ranks, plan.slots, plan.makespan), (3, 4, 3, 20));
        assert_eq!(plan.balance, 1.0);
        assert!((plan.efficiency - 2.0 / 3.0).abs() < 1e-9);
        let ranks: Vec<_> = plan.assignments.iter().flatten().map(|(rank, _)| *rank).collect();
        assert_eq!(ranks, [0, 1, 2, 3], "lane i runs subtask i");
    }

    #[test]
    fn ranks_take_the_longest_subtask_first() {
        let plan = predict(&spec(&[1, 9, 0, 5, 5], 2, 2), Some(7), None);
        assert_eq!(plan.makespan, 10);
        assert_eq!((plan.balance, plan.efficiency), (9.0 / 5.0, 1.0));
        let ranks: Vec<_> =
            plan.assignments.iter().map(|slot| slot.as_ref().map(|(rank, _)| *rank)).collect();
        assert_eq!(ranks, [Some(0), Some(0), None, Some(1), Some(1)]);
        assert_eq!(plan.better_split, Some(7));
        let starts: Vec<_> = plan.starts().map(|(subtask, _, cores)| (subtask.0, cores[0])).collect();
        assert_eq!(starts, [(1, 0), (3, 1), (4, 1), (0, 0)], "the longest first");
    }

    #[test]
    fn single_rank_runs_subtasks_in_sequence() {
        let plan = predict(&spec(&[5, 5], 1, 8), None, None);
        assert_eq!((plan.slots, plan.makespan), (1, 10));
        assert_eq!(plan.efficiency, 1.0, "of what the lanes may use");
    }

    fn timings(a_ns: u64, b_ns: u64) -> KernelTimings {
        let mut model = CostModel::default();
        (1..=8).for_each(|i| model.observe(i * 1000, a_ns + b_ns * i * 1000));
        KernelTimings {
            model,
            source: super::super::learned::PredictionSource::Same,
            observations: 8,
            last_s: 1,
            subtask_ns: Vec::new(),
            extra_ns: 0,
        }
    }

    #[test]
    fn forecast_includes_start_overhead() {
        // 10 ns a cell, and 1 ms for each start: two rounds, although the cells alone are balanced.
        let spec = spec(&[2000, 1000, 500, 500, 0], 2, 2);
        let mut plan = predict(&spec, None, Some(&timings(1_000_000, 10)));
        let forecast = plan.forecast.take().unwrap();
        let near =
            |found: u64, wanted: u64| assert!(found.abs_diff(wanted) <= wanted / 500, "{found} {wanted}");
        assert_eq!((plan.makespan, plan.efficiency), (2000, 1.0));
        near(forecast.makespan_ns, 2 * 1_000_000 + 2500 * 10);
        near(forecast.core_ns, 4 * 1_000_000 + 4000 * 10);
        near(forecast.subtask_ns[0], 1_020_000);
        assert_eq!(forecast.subtask_ns[4], 0);
        let left = (0..5).map(SubtaskId);
        let roughly = PredictionCores::local(&spec).estimate_time_left_ns(left, &timings(1_000_000, 10));
        near(roughly, (4 * 1_000_000 + 4000 * 10) / 2);
    }
}
