//! The prediction for a job: which rank and which CPUs each subtask gets, how balanced it is, when it ends.
//! Uses the core's own choice of lanes, cores and memory, with run times predicted from costs alone.

use super::learned::Known;
use dc_model::cluster::NodeWants;
use dc_model::{CpuSet, SubtaskId};
use dcsched_core::cluster::plan_gang;
use dcsched_core::cost::{CostModel, order};
use dcsched_core::job::{JobSpec, Member, Need, gang_members};
use dcsched_core::seats::{Seat, Seats, Work};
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
    /// Predicted run time, in units of one core's time for a cell.
    pub makespan: u64,
    /// The ideal run time over `makespan`.
    pub efficiency: f64,
    /// A number of blocks with a shorter predicted run time.
    pub better_split: Option<u32>,
    /// The prediction from earlier runs, if there were any.
    pub forecast: Option<Forecast>,
    /// Each subtask's rank and place, by id; none for one that costs nothing.
    pub seats: Vec<Option<(u32, PlaceId)>>,
    /// The subtasks that run, in starting order, with their places.
    pub starts: Vec<(SubtaskId, PlaceId)>,
    pub places: Places,
    /// The node of each rank of an MPI job, if there are several.
    pub nodes: Vec<u32>,
}

/// The index of a place.
pub type PlaceId = u32;

/// Cores, as indices into the topology's, and the CPUs that a rank is bound to there.
type Place = (Vec<u32>, CpuSet);

/// The places of all subtasks, each stored once: a million subtasks may share two cores.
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
        self.nodes.iter().max().map_or(1, |last| last + 1)
    }

    /// A subtask's node, if there are several.
    pub fn node_of(&self, subtask: SubtaskId) -> Option<u32> {
        let (rank, _) = (*self.seats.get(subtask.index())?)?;
        self.nodes.get(rank as usize).copied()
    }

    /// Each subtask's rank and CPUs, by id; none for one that costs nothing.
    pub fn seats(&self) -> impl Iterator<Item = Option<(u32, &CpuSet)>> {
        self.seats.iter().map(|seat| seat.map(|(rank, place)| (rank, &self.places.get(place).1)))
    }

    /// The subtasks that run, in starting order, with their cores: indices into the topology's.
    pub fn starts(&self) -> impl Iterator<Item = (SubtaskId, &[u32])> {
        self.starts.iter().map(|(subtask, place)| (*subtask, &self.places.get(*place).0[..]))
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

/// Simulates the job in predicted time: in cells, and with the times of earlier runs.
#[must_use]
pub fn predict(spec: &JobSpec, better_split: Option<u32>, known: Option<&Known>) -> Plan {
    let gang = spec.is_gang().then(|| gang_members(spec, &[])).flatten();
    predict_with(spec, gang.as_deref(), better_split, known)
}

/// The same for an MPI job on several such machines; `None` if it does not fit.
#[must_use]
pub fn predict_on_nodes(spec: &JobSpec, wants: &NodeWants, known: Option<&Known>) -> Option<Plan> {
    let gang = plan_gang(spec, wants)?;
    let nodes = gang.iter().map(|member| member.placement.node).collect();
    Some(Plan { nodes, ..predict_with(spec, Some(&gang), None, known) })
}

fn predict_with(
    spec: &JobSpec,
    gang: Option<&[Member]>,
    better_split: Option<u32>,
    known: Option<&Known>,
) -> Plan {
    let time = |need: Need| need.cells.div_ceil(u64::from(need.cores.max(1)));
    let mut plan = plan_in_cells(spec, better_split, play(spec, gang, Places::default(), time));
    if let Some(known) = known {
        let model = &known.model;
        let mut timed = play(spec, gang, std::mem::take(&mut plan.places), |need| subtask_ns(model, need));
        let subtask_ns: Vec<u64> = spec.needs.iter().map(|need| subtask_ns(model, *need)).collect();
        let core_ns =
            subtask_ns.iter().zip(&spec.needs).map(|(ns, need)| ns.saturating_mul(need.cores.into()));
        plan.seats = std::mem::take(&mut timed.seated);
        plan.places = timed.places;
        plan.forecast = Some(Forecast {
            makespan_ns: timed.last_end,
            core_ns: core_ns.fold(0, u64::saturating_add),
            subtask_ns,
            known: known.clone(),
        });
    }
    plan
}

/// Predicted time left, in ns, without a simulation: the mean load, but at least the longest subtask. For
/// jobs whose plan is not shown.
#[must_use]
pub fn predict_roughly(spec: &JobSpec, left: impl Iterator<Item = SubtaskId>, known: &Known) -> Option<u64> {
    let needs = left.filter_map(|subtask| spec.needs.get(subtask.index())).filter(|need| need.cells > 0);
    let cells = needs.map(|need| need.cells / u64::from(need.cores.max(1)));
    known.model.predict_end_ns(cells, slots(spec))
}

fn subtask_ns(model: &CostModel, need: Need) -> u64 {
    match need.cells {
        0 => 0,
        cells => model.predict_ns(cells / u64::from(need.cores.max(1))).unwrap_or(0),
    }
}

fn play(spec: &JobSpec, gang: Option<&[Member]>, places: Places, time: impl Fn(Need) -> u64) -> Play {
    let order = order(spec.needs.iter().map(|need| (need.cells, need.cores)));
    let mut play = Play::new(spec, places);
    match gang {
        Some(members) => {
            members.iter().cloned().for_each(|member| play.start_member(member, &spec.needs, &time))
        }
        None => play.through(Work { order: &order, needs: &spec.needs }, time),
    }
    play
}

fn plan_in_cells(spec: &JobSpec, better_split: Option<u32>, play: Play) -> Plan {
    let makespan = play.last_end;
    let cells_total: u64 = spec.needs.iter().map(|need| need.cells).sum();
    let real = || spec.needs.iter().map(|need| need.cells).filter(|cells| *cells > 0);
    let mean = cells_total as f64 / real().count().max(1) as f64;
    let dearest = real().max().unwrap_or(0) as f64;
    let cores = spec.topology.cores.len() as u32;
    let used = play.most_ranked_cores;
    Plan {
        cores,
        lanes: spec.options.ranks,
        slots: slots(spec).max(play.most_ranks),
        cells_total,
        balance: if mean > 0.0 { dearest / mean } else { 1.0 },
        makespan,
        efficiency: if makespan == 0 {
            1.0
        } else {
            cells_total as f64 / (makespan as f64 * used.max(1) as f64)
        },
        better_split,
        forecast: None,
        seats: play.seated,
        starts: play.starts,
        places: play.places,
        nodes: Vec::new(),
    }
}

/// How many subtasks can run at once, if each needs the most cores of any and the mean memory.
#[must_use]
pub fn slots(spec: &JobSpec) -> u32 {
    let live = || spec.needs.iter().filter(|need| need.cells > 0);
    let cores = live().map(|need| need.cores.max(1)).max().unwrap_or(1);
    let memory: u128 = live().map(|need| u128::from(need.mem_bytes)).sum();
    let mem_bytes = u64::try_from(memory / live().count().max(1) as u128).unwrap_or(u64::MAX);
    Seats::new(spec).slots(Need { cells: 1, cores, mem_bytes }).max(1)
}

struct Play {
    seats: Seats,
    /// The running subtasks, by their end.
    running: BTreeMap<(u64, u32), Seat>,
    /// By subtask: its rank and its place.
    seated: Vec<Option<(u32, PlaceId)>>,
    starts: Vec<(SubtaskId, PlaceId)>,
    places: Places,
    now: u64,
    last_end: u64,
    ranked_cores: u64,
    /// The most cores, counted once a rank, that were taken at a time.
    most_ranked_cores: u64,
    /// The most ranks that ran at a time.
    most_ranks: u32,
}

impl Play {
    fn new(spec: &JobSpec, places: Places) -> Self {
        Self {
            seats: Seats::new(spec),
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

    /// Starts each subtask as soon as possible, until none waits or, which the setup excludes, none could
    /// run.
    fn through(&mut self, work: Work<'_>, time: impl Fn(Need) -> u64) {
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
                    let takes = time(work.needs[seat.subtask.index()]);
                    self.start(seat, takes);
                }
                None if self.end_next() => {}
                None => return,
            }
        }
    }

    /// A rank of an MPI job has its cores from the beginning, for all its subtasks.
    fn start_member(&mut self, member: Member, needs: &[Need], time: impl Fn(Need) -> u64) {
        let times = member.subtasks.iter().map(|subtask| time(needs[subtask.index()]));
        self.last_end = self.last_end.max(times.fold(0, u64::saturating_add));
        self.most_ranks += 1;
        self.most_ranked_cores += member.placement.cores.len() as u64;
        let place = self.places.id((member.placement.cores, member.placement.cpus));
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
        let place = self.places.id((seat.placement.cores.clone(), seat.placement.cpus.clone()));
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
    use dc_model::Topology;
    use dcsched_core::place::Bind;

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
        let starts: Vec<_> = plan.starts().map(|(subtask, cores)| (subtask.0, cores[0])).collect();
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
        Known { model, source: super::super::learned::Source::Same, observations: 8, last_s: 1 }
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
        let roughly = predict_roughly(&spec, left, &known(1_000_000, 10)).unwrap();
        near(roughly, (4 * 1_000_000 + 4000 * 10) / 2);
    }
}
