//! Predicts a job's run: each subtask's rank and CPUs, the balance and the end time. Simulates the core's own
//! allocation of ranks, cores and memory, with run times predicted from costs or earlier runs.

use super::draft::Draft;
use super::learned::{Known, Learnable, Learning};
use super::{Outlook, Surroundings};
use crate::run::request::View;
use dc_model::cluster::{NodeRow, NodeWants};
use dc_model::job::JobRecord;
use dc_model::{Bind, Counts, CpuSet, SubtaskId, Topology};
use dcsched_core::cluster::plan_gang;
use dcsched_core::cost::order;
use dcsched_core::job::{Durable, JobSpec, Member, Most, Need, PartSpec, Spread, gang_members, gang_spread};
use dcsched_core::seats::{Seat, Seats, Work};
use std::borrow::Cow;
use std::collections::BTreeMap;
use std::sync::Arc;

/// The prediction for a job.
#[derive(Clone, PartialEq, Default, Debug)]
pub struct Plan {
    pub cores: u32,
    pub lanes: u32,
    /// Subtasks that run at once, at most.
    pub slots: u32,
    pub cells_total: u64,
    /// Cost of the most expensive subtask over the mean of those with a cost.
    pub balance: f64,
    /// Whether costs are measured times, counted in cells of mean time.
    pub is_by_time: bool,
    /// Predicted run time, in units of one core's time for a cell.
    pub makespan: u64,
    /// The ideal run time over `makespan`.
    pub efficiency: f64,
    /// A number of blocks with a shorter predicted run time.
    pub better_split: Option<u32>,
    /// The prediction from earlier runs, if there were any.
    pub forecast: Option<Forecast>,
    /// Each subtask's rank and placement, by id; `None` for one of zero cost.
    pub seats: Vec<Option<(u32, PlaceId)>>,
    /// The subtasks that run, in start order, with their placements.
    pub starts: Vec<(SubtaskId, PlaceId)>,
    pub places: Places,
    /// The host, or the number of nodes.
    pub host: String,
    /// The nodes, if it is for a cluster. Only their cores and memory are known.
    pub nodes: Vec<Topology>,
}

/// An index into [`PlacementTable`].
pub type PlaceId = u32;

/// A rank's cores (as topology indices), the CPUs that it is bound to, and their node.
type Place = (Vec<u32>, CpuSet, u32);

/// The distinct placements of all subtasks, each stored once: a million subtasks may share two cores.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct Places {
    all: Vec<Arc<Place>>,
    ids: BTreeMap<Arc<Place>, PlaceId>,
}

impl Places {
    fn id(&mut self, place: Place) -> PlaceId {
        if let Some(id) = self.ids.get(&place) {
            return *id;
        }
        let (id, place) = (self.all.len() as PlaceId, Arc::new(place));
        self.all.push(Arc::clone(&place));
        self.ids.insert(place, id);
        id
    }

    fn get(&self, id: PlaceId) -> &Place {
        &self.all[id as usize]
    }
}

impl Plan {
    pub fn node_count(&self) -> u32 {
        self.places.all.iter().map(|place| place.2 + 1).max().unwrap_or(1)
    }

    /// A subtask's node; none for one that costs nothing.
    pub fn node_of(&self, subtask: SubtaskId) -> Option<u32> {
        let (_, place) = (*self.seats.get(subtask.index())?)?;
        Some(self.places.get(place).2)
    }

    /// The name of a subtask's node in a cluster.
    pub fn node_name(&self, subtask: SubtaskId) -> Option<&str> {
        Some(&self.nodes.get(self.node_of(subtask)? as usize)?.host)
    }

    /// Each subtask's rank and CPUs, by id; none for one that costs nothing.
    pub fn seats(&self) -> impl Iterator<Item = Option<(u32, &CpuSet)>> {
        self.seats.iter().map(|seat| seat.map(|(rank, place)| (rank, &self.places.get(place).1)))
    }

    /// The subtasks that run, in starting order, with their node and its cores: indices into the topology's.
    pub fn starts(&self) -> impl Iterator<Item = (SubtaskId, u32, &[u32])> {
        self.starts.iter().map(|(subtask, place)| {
            let (cores, _, node) = self.places.get(*place);
            (*subtask, *node, &cores[..])
        })
    }
}

/// The predicted times of a job.
#[derive(Clone, PartialEq, Debug)]
pub struct Forecast {
    /// Time to the end, in ns.
    pub makespan_ns: u64,
    /// Time of all cores together, in ns.
    pub core_ns: u64,
    /// Each subtask's time, in ns, by id; 0 for one that costs nothing.
    pub subtask_ns: Vec<u64>,
    pub known: Known,
}

/// The cores that a job is predicted on: those of its spec, or idle nodes of a cluster.
pub struct Cores<'a> {
    spec: Cow<'a, JobSpec>,
    parts: Vec<PartSpec>,
}

impl<'a> Cores<'a> {
    #[must_use]
    pub fn here(spec: &'a JobSpec) -> Self {
        Self { spec: Cow::Borrowed(spec), parts: Vec::new() }
    }

    /// The cores of idle cluster nodes. `nodes` is sorted by descending cores; their CPU numbers and devices are
    /// unknown here.
    #[must_use]
    pub fn of_cluster(record: &JobRecord, nodes: &[NodeRow], wants: &NodeWants) -> Self {
        let mut spec = super::cluster::spec(record);
        (spec.options.bind, spec.options.resources) = (Some(Bind::None), Counts::NONE);
        let is_on_one = spec.is_gang() && !spec.may_spread();
        let nodes = &nodes[..nodes.len().min(if is_on_one { 1 } else { spec.options.ranks as usize })];
        let cores: Vec<u32> = nodes.iter().map(|node| node.cores.max(1)).collect();
        let mut ranks_max = vec![(wants.ranks_per_node > 0).then_some(wants.ranks_per_node); nodes.len()];
        if spec.options.oversubscribe {
            let wanted = u64::from(spec.options.ranks) * u64::from(Most::of(&spec.needs).cores);
            let all = cores.iter().copied().map(u64::from).sum::<u64>().max(1);
            spec.ranks_per_core = u32::try_from(wanted.div_ceil(all)).unwrap_or(u32::MAX);
        }
        if let Some(spread) =
            Some(&spec).filter(|spec| spec.may_spread() && wants.nodes_min > 1).and_then(gang_spread)
        {
            let spread = Spread { sharers: spec.ranks_per_core.saturating_sub(1), ..spread };
            ranks_max = spread.over(&cores, wants).0.into_iter().map(Some).collect();
        }
        let part = |((number, node), ranks_max): ((u32, &NodeRow), Option<u32>)| {
            let cores = node.cores.max(1);
            let mut topology = Topology { host: node.name.clone(), ..Topology::uniform(cores, cores, cores) };
            topology.numa[0].memory_bytes = node.memory_bytes;
            PartSpec { part: number + 1, node: number, ranks_max, ..PartSpec::machine(&topology, None) }
        };
        Self { parts: (0..).zip(nodes).zip(ranks_max).map(part).collect(), spec: Cow::Owned(spec) }
    }

    #[must_use]
    pub fn spec(&self) -> &JobSpec {
        &self.spec
    }

    /// The hardware that measured times are stored for. A cluster's nodes have other names in each allocation.
    #[must_use]
    pub fn shape(&self) -> Cow<'_, Topology> {
        match self.parts.first() {
            Some(part) => Cow::Owned(Topology { host: "cluster".to_owned(), ..part.topology.clone() }),
            None => Cow::Borrowed(&self.spec.topology),
        }
    }

    fn count(&self) -> u32 {
        let topologies = self.parts.iter().map(|part| &part.topology).chain([&self.spec.topology]);
        topologies.fold(0, |sum, topology| sum.saturating_add(topology.cores.len() as u32))
    }

    fn seats(&self) -> Seats {
        let mut seats = Seats::new(&self.spec);
        self.parts.iter().for_each(|part| seats.join(part));
        seats
    }

    /// How many subtasks can run at once, if each needs the most cores of any and the mean memory.
    #[must_use]
    pub fn slots(&self) -> u32 {
        let live = || self.spec.needs.iter().filter(|need| need.cells > 0);
        let cores = live().map(|need| need.cores.max(1)).max().unwrap_or(1);
        let memory: u128 = live().map(|need| u128::from(need.mem_bytes)).sum();
        let mem_bytes = u64::try_from(memory / live().count().max(1) as u128).unwrap_or(u64::MAX);
        self.seats().slots(Need { cells: 1, cores, mem_bytes }).max(1)
    }

    /// Like [`Self::slots`], but all ranks for an MPI job.
    fn slots_of_all(&self) -> u32 {
        if self.spec.is_gang() { self.spec.options.ranks } else { self.slots() }
    }

    /// Simulates the job in predicted time: in cells, and with the times of earlier runs.
    #[must_use]
    pub fn predict(&self, better_split: Option<u32>, known: Option<&Known>) -> Plan {
        let gang = self.spec.is_gang().then(|| gang_members(&self.spec, &self.parts)).flatten();
        self.predict_with(gang.as_deref(), better_split, known)
    }

    fn predict_with(
        &self,
        gang: Option<&[Member]>,
        better_split: Option<u32>,
        known: Option<&Known>,
    ) -> Plan {
        let costs = costs(&self.spec);
        let time = |id: SubtaskId| costs[id.index()].cells.div_ceil(costs[id.index()].cores.max(1).into());
        let mut plan = plan_in_cells(self, &costs, better_split, play(self, gang, Places::default(), time));
        if let Some(known) = known {
            let needs = &self.spec.needs;
            let subtask_ns: Vec<u64> =
                (0..).zip(needs).map(|(id, need)| subtask_ns(known, id, *need)).collect();
            let timed = play(self, gang, std::mem::take(&mut plan.places), |id| subtask_ns[id.index()]);
            let core_ns = subtask_ns.iter().zip(needs).map(|(ns, need)| ns.saturating_mul(need.cores.into()));
            (plan.seats, plan.places) = (timed.seated, timed.places);
            plan.forecast = Some(Forecast {
                makespan_ns: timed.last_end.saturating_add(known.extra_ns),
                core_ns: core_ns.fold(0, u64::saturating_add),
                subtask_ns,
                known: known.clone(),
            });
        }
        plan
    }

    /// Predicted time left, in ns, without a simulation: the mean load, but at least the longest subtask. For
    /// jobs whose plan is not shown.
    fn predict_roughly(&self, left: impl Iterator<Item = SubtaskId>, known: &Known) -> u64 {
        let times =
            left.filter_map(|id| Some(subtask_ns(known, id.index(), *self.spec.needs.get(id.index())?)));
        let (sum, longest) = times.fold((0, 0), |(sum, longest), ns| (sum + u128::from(ns), ns.max(longest)));
        let mean = u64::try_from(sum.div_ceil(self.slots().into())).unwrap_or(u64::MAX);
        mean.max(longest).saturating_add(known.extra_ns)
    }
}

/// The subtasks' costs in cells. Measured times are scaled to the same sum.
fn costs(spec: &JobSpec) -> Cow<'_, [Need]> {
    let mut costs = spec.all_weighed();
    if let Cow::Owned(costs) = &mut costs {
        let sum = |needs: &[Need]| needs.iter().map(|need| need.cells as f64).sum::<f64>();
        let scale = sum(&spec.needs) / sum(costs);
        costs.iter_mut().for_each(|need| need.cells = (need.cells as f64 * scale).ceil() as u64);
    }
    costs
}

/// The plan of an MPI job on several machines like the spec's; `None` if it does not fit.
#[must_use]
pub fn predict_on_copies(spec: &JobSpec, wants: &NodeWants, known: Option<&Known>) -> Option<Plan> {
    Some(Cores::here(spec).predict_with(Some(&plan_gang(spec, wants)?), None, known))
}

impl Outlook {
    pub(super) fn of_new(draft: &Draft, cores: &Cores<'_>, view: &View, at: &Surroundings) -> Self {
        // A worker's time depends on the input, and says nothing about the next job.
        if cores.count() == 0 || draft.record.options.items.is_some() {
            return Self::default();
        }
        let domain = draft.domain.as_ref().map(|found| &found.domain);
        let mut learning = Learning::look(&draft.record, domain, &cores.shape(), at);
        learning.learnable = Learnable::of(&draft.job).map(|it| (it, cores.slots_of_all()));
        let (known, is_shown) = (learning.known.as_ref(), view.json.is_some() || draft.job.work.has_costs());
        let plan = is_shown.then(|| cores.predict(draft.better_split, known));
        let all = (0..draft.record.subtasks.len()).map(SubtaskId);
        let predicted_ns = match plan.as_ref().and_then(|plan| plan.forecast.as_ref()) {
            Some(forecast) => Some(forecast.makespan_ns),
            None => known.map(|known| cores.predict_roughly(all, known)),
        };
        Self { plan, learning: Some(learning), predicted_ns }
    }

    /// Predicts the subtasks that are unfinished in this state.
    pub(super) fn of_rest(record: &JobRecord, state: &Durable, cores: &Cores<'_>, at: &Surroundings) -> Self {
        if record.options.items.is_some() {
            return Self::default();
        }
        let learning = Learning::look(record, None, &cores.shape(), at);
        let left = (0..).map(SubtaskId).zip(&state.entries).filter(|(_, entry)| entry.is_unfinished());
        let left = left.map(|(id, _)| id);
        let predicted_ns = learning.known.as_ref().map(|known| cores.predict_roughly(left, known));
        Self { plan: None, learning: Some(learning), predicted_ns }
    }
}

fn subtask_ns(known: &Known, subtask: usize, need: Need) -> u64 {
    let by_cells = || known.model.predict_ns(need.cells / u64::from(need.cores.max(1)));
    if need.cells == 0 { 0 } else { known.subtask_ns.get(subtask).copied().or_else(by_cells).unwrap_or(0) }
}

fn play(cores: &Cores<'_>, gang: Option<&[Member]>, places: Places, time: impl Fn(SubtaskId) -> u64) -> Play {
    let spec = cores.spec();
    let order = order(spec.all_weighed().iter().map(|need| (need.cells, need.cores)));
    let mut play = Play::new(cores, places);
    match gang {
        Some(members) => members.iter().cloned().for_each(|member| play.start_member(member, &time)),
        None => play.through(Work { order: &order, needs: &spec.needs }, time),
    }
    play
}

fn plan_in_cells(cores: &Cores<'_>, costs: &[Need], better_split: Option<u32>, play: Play) -> Plan {
    let (spec, makespan) = (cores.spec(), play.last_end);
    let cells_total: u64 = spec.needs.iter().map(|need| need.cells).sum();
    let real = || costs.iter().map(|need| need.cells).filter(|cells| *cells > 0);
    let sum = real().map(|cells| cells as f64).sum::<f64>();
    let mean = sum / real().count().max(1) as f64;
    let dearest = real().max().unwrap_or(0) as f64;
    let used = play.most_ranked_cores;
    Plan {
        cores: cores.count(),
        lanes: spec.options.ranks,
        slots: cores.slots().max(play.most_ranks),
        cells_total,
        balance: if mean > 0.0 { dearest / mean } else { 1.0 },
        is_by_time: spec.expected_ns(0).is_some(),
        makespan,
        efficiency: if makespan == 0 { 1.0 } else { sum / (makespan as f64 * used.max(1) as f64) },
        better_split,
        forecast: None,
        seats: play.seated,
        starts: play.starts,
        places: play.places,
        host: match &cores.parts[..] {
            [] => spec.topology.host.clone(),
            [only] => only.topology.host.clone(),
            parts => format!("{} nodes", parts.len()),
        },
        nodes: cores.parts.iter().map(|part| part.topology.clone()).collect(),
    }
}

struct Play {
    seats: Seats,
    /// The running subtasks, by end time.
    running: BTreeMap<(u64, u32), Seat>,
    /// Each subtask's rank and placement.
    seated: Vec<Option<(u32, PlaceId)>>,
    starts: Vec<(SubtaskId, PlaceId)>,
    places: Places,
    now: u64,
    last_end: u64,
    ranked_cores: u64,
    /// Peak number of cores in use, counted once per rank.
    most_ranked_cores: u64,
    /// Peak number of running ranks.
    most_ranks: u32,
}

impl Play {
    fn new(cores: &Cores<'_>, places: Places) -> Self {
        let spec = cores.spec();
        Self {
            seats: cores.seats(),
            running: BTreeMap::new(),
            places,
            seated: vec![None; spec.needs.len()],
            starts: Vec::with_capacity(spec.needs.len()),
            now: 0,
            last_end: 0,
            ranked_cores: 0,
            most_ranked_cores: 0,
            most_ranks: 0,
        }
    }

    /// Starts each subtask as early as possible, until none is waiting or none can run (which the earlier checks rule
    /// out).
    fn through(&mut self, work: Work<'_>, time: impl Fn(SubtaskId) -> u64) {
        let mut ready = self.seats.ready();
        let part = |seats: &Seats, subtask: SubtaskId| seats.class(subtask, work.needs[subtask.index()]);
        let at = |place: u32| work.order[place as usize];
        let places: Vec<u32> =
            (0..work.order.len() as u32).filter(|i| work.needs[at(*i).index()].cells > 0).collect();
        ready.fill(&places, |place| part(&self.seats, at(place)));
        drop(places);
        while !ready.is_empty() {
            match self.seats.try_seat(&ready, work) {
                Some(seat) => {
                    ready.remove(seat.place, part(&self.seats, seat.subtask));
                    let takes = time(seat.subtask);
                    self.start(seat, takes);
                }
                None if self.end_next() => {}
                None => return,
            }
        }
    }

    /// Starts an MPI rank, which holds its cores from the start for all its subtasks.
    fn start_member(&mut self, member: Member, time: impl Fn(SubtaskId) -> u64) {
        let times = member.subtasks.iter().map(|subtask| time(*subtask));
        self.last_end = self.last_end.max(times.fold(0, u64::saturating_add));
        self.most_ranks += 1;
        self.most_ranked_cores += member.placement.cores.len() as u64;
        let place = self.places.id((member.placement.cores, member.placement.cpus, member.placement.node));
        for subtask in member.subtasks {
            self.seated[subtask.index()] = Some((member.rank.0, place));
            self.starts.push((subtask, place));
        }
    }

    fn start(&mut self, seat: Seat, time: u64) {
        let end = self.now.saturating_add(time);
        self.last_end = self.last_end.max(end);
        self.ranked_cores += seat.placement.cores.len() as u64;
        self.most_ranked_cores = self.most_ranked_cores.max(self.ranked_cores);
        let place =
            self.places.id((seat.placement.cores.clone(), seat.placement.cpus.clone(), seat.placement.node));
        self.seated[seat.subtask.index()] = Some((seat.rank.0, place));
        self.starts.push((seat.subtask, place));
        self.running.insert((end, seat.subtask.0), seat);
        self.most_ranks = self.most_ranks.max(self.running.len() as u32);
    }

    fn end_next(&mut self) -> bool {
        let Some(((end, _), seat)) = self.running.pop_first() else { return false };
        self.now = end;
        self.ranked_cores -= seat.placement.cores.len() as u64;
        self.seats.give_back(seat.rank, &seat.placement);
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dcsched_core::cost::CostModel;

    fn predict(spec: &JobSpec, better_split: Option<u32>, known: Option<&Known>) -> Plan {
        Cores::here(spec).predict(better_split, known)
    }

    fn spec(cells: &[u64], ranks: u32, cores: u32) -> JobSpec {
        let needs = cells.iter().map(|cells| Need { cells: *cells, cores: 1, mem_bytes: 0 }).collect();
        JobSpec { topology: Topology::uniform(cores, cores, cores), ..JobSpec::plain(needs, ranks) }
    }

    #[test]
    fn memory_and_maps_are_played_through_too() {
        // Each takes half of the memory and a little, so that one runs at a time.
        let mut tight = spec(&[10; 4], 4, 4);
        tight.topology.numa[0].memory_bytes = 100;
        tight.needs.iter_mut().for_each(|need| need.mem_bytes = 51);
        let plan = predict(&tight, None, None);
        assert_eq!((plan.slots, plan.makespan), (1, 40));
        let mut mapped = spec(&[10; 4], 4, 4);
        mapped.options.bind = Some(Bind::Fixed(vec![CpuSet::from_iter([3]), CpuSet::from_iter([1])]));
        let plan = predict(&mapped, None, None);
        assert_eq!((plan.slots, plan.makespan, plan.efficiency), (2, 20, 1.0));
        let seen: Vec<_> = plan.seats().flatten().map(|(rank, cpus)| (rank, cpus.to_string())).collect();
        let wanted = [(0, "3"), (1, "1"), (2, "3"), (3, "1")].map(|(rank, cpus)| (rank, cpus.to_owned()));
        assert_eq!(seen, wanted);
    }

    #[test]
    fn equal_subtasks_in_two_rounds() {
        let plan = predict(&spec(&[10; 4], 4, 3), None, None);
        assert_eq!((plan.cores, plan.lanes, plan.slots, plan.makespan), (3, 4, 3, 20));
        assert_eq!(plan.balance, 1.0);
        assert!((plan.efficiency - 2.0 / 3.0).abs() < 1e-9);
        let ranks: Vec<_> = plan.seats.iter().flatten().map(|(rank, _)| *rank).collect();
        assert_eq!(ranks, [0, 1, 2, 3], "lane i runs subtask i");
    }

    #[test]
    fn lanes_pull_the_longest_first() {
        let plan = predict(&spec(&[1, 9, 0, 5, 5], 2, 2), Some(7), None);
        assert_eq!(plan.makespan, 10);
        assert_eq!((plan.balance, plan.efficiency), (9.0 / 5.0, 1.0));
        let ranks: Vec<_> = plan.seats.iter().map(|seat| seat.as_ref().map(|(rank, _)| *rank)).collect();
        assert_eq!(ranks, [Some(0), Some(0), None, Some(1), Some(1)]);
        assert_eq!(plan.better_split, Some(7));
        let starts: Vec<_> = plan.starts().map(|(subtask, _, cores)| (subtask.0, cores[0])).collect();
        assert_eq!(starts, [(1, 0), (3, 1), (4, 1), (0, 0)], "the longest first");
    }

    #[test]
    fn one_lane_of_many_cores() {
        let plan = predict(&spec(&[5, 5], 1, 8), None, None);
        assert_eq!((plan.slots, plan.makespan), (1, 10));
        assert_eq!(plan.efficiency, 1.0, "of what the lanes may use");
    }

    fn known(a_ns: u64, b_ns: u64) -> Known {
        let mut model = CostModel::default();
        (1..=8).for_each(|i| model.observe(i * 1000, a_ns + b_ns * i * 1000));
        Known {
            model,
            source: super::super::learned::Source::Same,
            observations: 8,
            last_s: 1,
            subtask_ns: Vec::new(),
            extra_ns: 0,
        }
    }

    #[test]
    fn a_forecast_counts_what_each_start_takes() {
        // 10 ns a cell, and 1 ms for each start: two rounds, although the cells alone are balanced.
        let spec = spec(&[2000, 1000, 500, 500, 0], 2, 2);
        let mut plan = predict(&spec, None, Some(&known(1_000_000, 10)));
        let forecast = plan.forecast.take().unwrap();
        let near =
            |found: u64, wanted: u64| assert!(found.abs_diff(wanted) <= wanted / 500, "{found} {wanted}");
        assert_eq!((plan.makespan, plan.efficiency), (2000, 1.0));
        near(forecast.makespan_ns, 2 * 1_000_000 + 2500 * 10);
        near(forecast.core_ns, 4 * 1_000_000 + 4000 * 10);
        near(forecast.subtask_ns[0], 1_020_000);
        assert_eq!(forecast.subtask_ns[4], 0);
        let left = (0..5).map(SubtaskId);
        let roughly = Cores::here(&spec).predict_roughly(left, &known(1_000_000, 10));
        near(roughly, (4 * 1_000_000 + 4000 * 10) / 2);
    }
}
