//! Predicts when pending jobs will start, for users. It gives each job in priority order the earliest place that
//! backfill would reserve for it, but for many more jobs, and decides nothing.

use super::backfill::{BackfillRequest, WholeJobRequest};
use super::eligibility::JobEligibility;
use super::releases::ExpectedReleases;
use crate::cluster::Placement;
use crate::cluster::Tables;
use crate::cluster::priority::multifactor::{PriorityKey, PriorityWalk};
use crate::cluster::state::resource_amount::ResourceAmount;
use crate::cluster::{JobId, JobKind, NodeId};
use dc_job::job::GangShape;
use dc_model::Tick;
use std::collections::{BTreeMap, BTreeSet};

/// A forecast ends after this many jobs and tasks, or after it has examined this many nodes and node shares.
const FORECAST_JOBS_MAX: usize = 1000;
const FORECAST_ITEMS_MAX: usize = 200_000;

/// When and where a job, or the next task of an array, is expected to start.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ForecastStart {
    pub job: JobId,
    pub start: Tick,
    pub nodes: Vec<NodeId>,
}

/// What a pending job is expected to hold of a node.
struct PlannedShare {
    start: Tick,
    end: Tick,
    amount: ResourceAmount,
}

struct Forecast<'a> {
    tables: &'a Tables,
    releases: ExpectedReleases,
    planned: BTreeMap<NodeId, Vec<PlannedShare>>,
    examined_jobs: usize,
    examined_items: usize,
}

impl Placement<'_> {
    /// Predicts the starts of the first pending jobs. A job has none if a limit blocks it, or if it waits for a job whose
    /// end is unknown.
    #[must_use]
    pub fn forecast_starts(self) -> Vec<ForecastStart> {
        let tables = self.tables;
        let mut releases = ExpectedReleases::new(tables);
        releases.update(tables);
        let mut forecast =
            Forecast { tables, releases, planned: BTreeMap::new(), examined_jobs: 0, examined_items: 0 };
        let (mut walk, mut seen, mut starts) = (PriorityWalk::new(tables), BTreeSet::new(), Vec::new());
        while forecast.may_go_on()
            && let Some(key) = walk.next(tables)
        {
            walk.continue_subqueue(tables, key);
            forecast.examined_jobs += 1;
            // A job that names several queues is planned in the first that has a place for it.
            if !seen.contains(&key.id)
                && let Some(start) = forecast.plan_job(key)
            {
                seen.insert(key.id);
                starts.push(start);
            }
        }
        starts
    }
}

impl Forecast<'_> {
    fn may_go_on(&self) -> bool {
        self.examined_jobs < FORECAST_JOBS_MAX && self.examined_items < FORECAST_ITEMS_MAX
    }

    /// Plans a job, or as many tasks of an array as may start.
    fn plan_job(&mut self, priority_key: PriorityKey) -> Option<ForecastStart> {
        let (tables, id) = (self.tables, priority_key.id);
        let is_array = tables.jobs().decoded_kind(id) == Some(JobKind::Array);
        let has_started = tables.queue_index.jobs_with_cores.contains(&id) && !is_array;
        // The hours of a queue are known in advance; when another rule lets go is not.
        if has_started || tables.rules().blocking_rule(id).is_some_and(|rule| rule.code != "PartitionDown") {
            return None;
        }
        let subqueue = &tables.queue_index.subqueues[priority_key.subqueue];
        let eligibility = JobEligibility {
            priority_key,
            uid: tables.queue_index.associations[subqueue.association].uid,
            queue: subqueue.queue,
            reservation: subqueue.class.reservation,
            can_start_now: false,
            cores_left: u64::MAX,
            gpus_left: u64::MAX,
            runs_left: u64::MAX,
            duration: if is_array {
                tables.queues().subtask_duration(id)
            } else {
                tables.rules().core_holding_duration(id)
            },
        };
        let request = least_request(tables, id)?;
        let first = self.place(&eligibility, &request)?;
        let demand = tables.jobs.live.get(&id).map(|live| live.core_demand()).filter(|_| is_array);
        for _ in 1..demand.map_or(1, |it| it.cores / u64::from(it.piece.max(1))) {
            self.examined_jobs += 1;
            if !self.may_go_on() || self.place(&eligibility, &request).is_none() {
                break;
            }
        }
        Some(first)
    }

    /// Finds the earliest place for one run of a job, and adds it to the plan.
    fn place(
        &mut self,
        eligibility: &JobEligibility,
        request: &BackfillRequest<'_>,
    ) -> Option<ForecastStart> {
        let end_after =
            |start: Tick| eligibility.duration.expected_ns().map_or(Tick::MAX, |ns| start.saturating_add(ns));
        // A job that ends before a planned one starts does not wait for it. Two horizons are tried for that.
        let mut horizon = end_after(self.tables.queue_index.now);
        let mut found = self.earliest_place(eligibility, request, horizon)?;
        for is_last in [false, true] {
            let end = end_after(found.0);
            let is_in_the_way = |it: &PlannedShare| (horizon..end).contains(&it.start);
            if !found.1.iter().filter_map(|(node, _)| self.planned.get(node)).flatten().any(is_in_the_way) {
                break;
            }
            horizon = if is_last { Tick::MAX } else { end };
            found = self.earliest_place(eligibility, request, horizon)?;
        }
        let (start, shares) = found;
        let nodes = shares.iter().map(|(node, _)| *node).collect();
        for (node, amount) in shares {
            self.planned.entry(node).or_default().push(PlannedShare { start, end: end_after(start), amount });
        }
        Some(ForecastStart { job: eligibility.priority_key.id, start, nodes })
    }

    /// The earliest start of a job, and its shares of nodes, beside the planned jobs that start before `horizon`.
    fn earliest_place(
        &mut self,
        eligibility: &JobEligibility,
        request: &BackfillRequest<'_>,
        horizon: Tick,
    ) -> Option<(Tick, Vec<(NodeId, ResourceAmount)>)> {
        let planned_on = |node| {
            let shares = self.planned.get(&node).into_iter().flatten();
            shares.filter(move |it| it.start < horizon).map(|it| (it.end, &it.amount))
        };
        let id = eligibility.priority_key.id;
        let mut candidates =
            self.tables.placement().backfill_candidates(id, request, &self.releases, planned_on);
        self.examined_items +=
            self.tables.nodes.live.len() + candidates.iter().map(|it| it.ends().count()).sum::<usize>();
        candidates.sort_by_key(|it| it.tier);
        let start = self.tables.placement().earliest_backfill_start(eligibility, request, &mut candidates)?;
        let shares = request.fit_on_nodes_at(&candidates, start).filter(|_| start < Tick::MAX)?;
        Some((start, shares.into_iter().map(|(candidate, amount)| (candidate.node, amount)).collect()))
    }
}

/// The least that a job needs in order to start.
fn least_request(tables: &Tables, id: JobId) -> Option<BackfillRequest<'_>> {
    let request = tables.jobs().node_request_of(id)?;
    if tables.allocations().uses_allocations(id) {
        let mut demand = tables.placement().shape_demand(id)?;
        demand.request.prefers_most_nodes = false;
        let (nodes_min, is_exclusive) = (demand.request.nodes_min as usize, demand.request.is_exclusive);
        let whole = WholeJobRequest { nodes_min, is_exclusive, ..WholeJobRequest::default() };
        return Some(tables.placement().backfill_request(id, request, whole, Some(demand)));
    }
    let (nodes_min, is_exclusive) = (tables.placement().nodes_needed(id).max(1), request.exclusive);
    let scheduling = &tables.durable.jobs.get(&id)?.resource_request.scheduling;
    let (ranks, cores_per_node) = match tables.jobs.live.get(&id).and_then(|live| live.job.as_ref()) {
        Some(job) => {
            match job.min_shape().or_else(|| job.multi_node_shape()).filter(|_| job.spec().is_gang()) {
                Some(ranks) => (ranks.clone(), ranks.min_cores_per_rank()),
                None => (GangShape::default(), job.core_demand().piece),
            }
        }
        // Of a job that is not decoded, only the sum of its cores is known.
        None => {
            let ranks = vec![(scheduling.cores_min.max(nodes_min), 1)];
            (GangShape { ranks, mem_bytes: scheduling.mem_bytes, extra_ranks_per_core: 0 }, 1)
        }
    };
    let whole = WholeJobRequest { nodes_min: nodes_min as usize, cores_per_node, ranks, is_exclusive };
    Some(tables.placement().backfill_request(id, request, whole, None))
}
