//! Predicts when pending jobs will start, for users. It gives each job in priority order the earliest place that
//! backfill would reserve for it, but for many more jobs, and decides nothing.

use super::backfill::{WholeJobRequest, earliest_backfill_start};
use super::backfill_request::{BackfillRequest, backfill_candidates, backfill_request};
use super::latest_start::{jobs_ahead, latest_start};
use super::unequal_nodes::LayoutSearch;
use crate::cluster::planning::demand::node_fit::nodes_needed;
use crate::cluster::planning::demand::predict::{core_holding_duration, subtask_duration, update_releases};
use crate::cluster::planning::demand::shape::shape_demand;
use crate::cluster::planning::priority::multifactor::{PriorityWalk, job_ahead_of, priority_key};
use crate::cluster::planning::rules::blocking::blocking_rule;
use crate::cluster::planning::rules::eligibility::unlimited_eligibility;
use dc_job::job::GangShape;
use dc_model::cluster::JobKind;
use dc_model::{JobId, NodeId, Tick};
use dcsched_fit::ResourceAmount;
use dcsched_policy::{EndBasis, PriorityKey};
use dcsched_state::{ExpectedReleases, JobEligibility, Tables};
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

/// Predicts the starts of the first pending jobs. A job has none if a limit blocks it, or if it waits for a job whose
/// end is unknown.
#[must_use]
pub fn forecast_starts(tables: &Tables) -> Vec<ForecastStart> {
    let mut forecast = Forecast::new(tables, EndBasis::Predictions);
    let mut walk = PriorityWalk::new(tables);
    let mut seen = BTreeSet::new();
    let mut starts = Vec::new();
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

/// The latest start of a job that has a backfill reservation, or that will get one as soon as a core is free;
/// `Tick::MAX` if that is unknown.
pub(crate) fn promised_start(tables: &Tables, id: JobId) -> Option<Tick> {
    if let Some(reservation) = tables.pass.backfill_of(id) {
        return Some(latest_start(tables, reservation));
    }
    let key = priority_key(tables, id)?;
    let is_next = is_still_pending(tables, key) && job_ahead_of(tables, id).is_none();
    let has_calendar =
        !tables.queue_index.calendar().maintenance.is_empty() || blocking_rule(tables, id).is_some();
    if !is_next
        || has_calendar
        || !tables.nodes.free().is_empty()
        || tables.queue_index.jobs_with_cores().contains(&id)
    {
        return None;
    }
    if jobs_ahead(tables, key) != Some(Vec::new()) {
        return Some(Tick::MAX);
    }
    let Some(planned) = Forecast::new(tables, EndBasis::Limits).plan_job(key) else {
        return Some(Tick::MAX);
    };
    let queue = tables.queue_index.subqueue(key.subqueue).queue;
    Some(
        tables
            .queue_index
            .calendar()
            .queue_opens_at(queue, planned.start.saturating_add(tables.config.grace_max_ns)),
    )
}

impl<'a> Forecast<'a> {
    fn new(tables: &'a Tables, basis: EndBasis) -> Self {
        let mut releases = ExpectedReleases::new(&tables.queue_index, basis);
        update_releases(tables, &mut releases);
        Self { tables, releases, planned: BTreeMap::new(), examined_jobs: 0, examined_items: 0 }
    }

    fn may_go_on(&self) -> bool {
        self.examined_jobs < FORECAST_JOBS_MAX && self.examined_items < FORECAST_ITEMS_MAX
    }

    /// Plans a job, or as many tasks of an array as may start.
    fn plan_job(&mut self, priority_key: PriorityKey) -> Option<ForecastStart> {
        let tables = self.tables;
        let id = priority_key.id;
        let is_array = tables.decoded_kind(id) == Some(JobKind::Array);
        let has_started = tables.queue_index.jobs_with_cores().contains(&id) && !is_array;
        if has_started {
            return None;
        }
        // The hours of a queue are known in advance; when another rule lets go is not.
        if let Some(rule) = blocking_rule(tables, id)
            && rule.code != "PartitionDown"
        {
            return None;
        }
        let duration =
            if is_array { subtask_duration(tables, id) } else { core_holding_duration(tables, id) };
        let eligibility = unlimited_eligibility(tables, priority_key, duration);
        let request = least_request(tables, id)?;
        let first = self.place(&eligibility, &request)?;
        if !is_array {
            return Some(first);
        }
        let demand = tables.jobs[id].live.core_demand();
        let task_count = demand.cores / u64::from(demand.piece.max(1));
        for _ in 1..task_count {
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
        let duration = eligibility.duration;
        // A job whose limit ends before a planned one starts does not wait for it. Two horizons are tried for that.
        let longest = duration.by(EndBasis::Limits);
        let mut horizon = longest.end_if_started_at(self.tables.queue_index.now());
        let (mut start, mut shares) = self.earliest_place(eligibility, request, horizon)?;
        for is_last in [false, true] {
            let end = longest.end_if_started_at(start);
            let mut planned_there = shares.iter().filter_map(|(node, _)| self.planned.get(node)).flatten();
            if !planned_there.any(|planned| (horizon..end).contains(&planned.start)) {
                break;
            }
            horizon = if is_last { Tick::MAX } else { end };
            (start, shares) = self.earliest_place(eligibility, request, horizon)?;
        }
        let end = duration.end_if_started_at(start);
        let mut nodes = Vec::with_capacity(shares.len());
        for (node, amount) in shares {
            nodes.push(node);
            self.planned.entry(node).or_default().push(PlannedShare { start, end, amount });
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
            shares.filter(move |share| share.start < horizon).map(|share| (share.end, &share.amount))
        };
        let mut candidates =
            backfill_candidates(self.tables, eligibility, request, &self.releases, planned_on);
        let end_count: usize = candidates.iter().map(|candidate| candidate.ends().count()).sum();
        self.examined_items += self.tables.nodes.all_live().len() + end_count;
        candidates.sort_by_key(|candidate| candidate.tier);
        let start = earliest_backfill_start(self.tables, eligibility, request, &mut candidates)?;
        if start == Tick::MAX {
            return None;
        }
        let shares = request.fit_on_nodes_at(&candidates, start)?;
        Some((start, shares.into_iter().map(|(candidate, amount)| (candidate.node, amount)).collect()))
    }
}

/// The least that a job needs in order to start.
fn least_request(tables: &Tables, id: JobId) -> Option<BackfillRequest<'_>> {
    let request = tables.node_request_of(id)?;
    if tables.uses_allocations(id) {
        let mut demand = shape_demand(tables, id)?;
        demand.request.prefers_most_nodes = false;
        return Some(backfill_request(
            tables,
            id,
            request,
            WholeJobRequest::for_shape(&demand),
            Some(demand),
        ));
    }
    let nodes_min = nodes_needed(tables, id).max(1);
    let scheduling = &tables.jobs[id].resource_request.scheduling;
    let mut whole = WholeJobRequest {
        nodes_min: nodes_min as usize,
        is_exclusive: request.exclusive,
        ..WholeJobRequest::default()
    };
    if let Some(job) = tables.decoded_job(id) {
        if job.spec().is_gang()
            && let Some(ranks) = LayoutSearch::new(tables).shape_to_wait_for(id, request)
        {
            whole.cores_per_node = ranks.min_cores_per_rank();
            whole.ranks = ranks;
        } else {
            whole.cores_per_node = job.core_demand().piece;
        }
    } else {
        // Of a job that is not decoded, only the sum of its cores is known.
        let ranks = vec![(scheduling.cores_min.max(nodes_min), 1)];
        whole.cores_per_node = 1;
        whole.ranks = GangShape { ranks, mem_bytes: scheduling.mem_bytes, extra_ranks_per_core: 0 };
    }
    Some(backfill_request(tables, id, request, whole, None))
}

pub(crate) fn is_still_pending(tables: &Tables, priority_key: PriorityKey) -> bool {
    tables.queue_index.subqueue(priority_key.subqueue).pending.contains(&priority_key.id)
}
