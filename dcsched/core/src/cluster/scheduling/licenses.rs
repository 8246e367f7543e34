//! Licenses, counted for the whole cluster. Their use is derived from the runs of jobs (`JobLoad`), so every kind of
//! end releases them. A pending job claims them against the jobs after it in the same pass. docs/design/cluster-states.md has
//! the table.

use super::eligibility::{BlockedScope, JobEligibility};
use crate::cluster::SiteRules;
use crate::cluster::Tables;
use crate::cluster::priority::limits::LimitedResource;
use crate::cluster::priority::policy::SchedulingPolicy;
use crate::cluster::priority::predict::time_limit_ns;
use crate::cluster::query::wording::there_are;
use crate::cluster::{JobId, NodeId};
use dc_model::Tick;
use dc_model::cluster::{LicenseRow, PolicyRequest};
use std::collections::BTreeMap;

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SiteLicense {
    pub name: String,
    pub count: u64,
}

/// Licenses in use and claimed, by their index in the policy.
#[derive(Default, Debug)]
pub(crate) struct LicenseUsage {
    used: BTreeMap<usize, u64>,
    /// Licenses in use, by job and license.
    held: BTreeMap<(JobId, usize), u64>,
    /// Licenses that the latest pass reserved for pending jobs.
    pub claims: Vec<LicenseClaim>,
}

#[derive(Debug)]
pub(crate) struct LicenseClaim {
    job: JobId,
    license: usize,
    count: u64,
    /// The expected start of the pending job. Other jobs whose time limit ends by then may use the licenses; with 0
    /// none may.
    start: Tick,
}

impl SchedulingPolicy {
    /// The licenses of one run of a job, with their counts.
    pub(crate) fn licenses_of<'a>(
        &'a self,
        request: &'a PolicyRequest,
    ) -> impl Iterator<Item = (usize, u64)> + 'a {
        let index = |name| self.licenses.iter().position(|it| it.name == name);
        request.licenses.iter().filter_map(move |(name, count)| Some((index(name)?, count)))
    }

    /// Why the site cannot give a job its licenses.
    pub(crate) fn license_refusal_reason(&self, request: &PolicyRequest) -> Option<String> {
        request.licenses.iter().find_map(|(name, count)| {
            let Some(license) = self.licenses.iter().find(|it| it.name == name) else {
                return Some(format!("license {name} is not in dc.toml"));
            };
            let (lanes, all) = (u64::from(request.array_lanes.max(1)), license.count);
            let tasks = if lanes > 1 { format!(" for {lanes} tasks at a time") } else { String::new() };
            (count * lanes > all).then(|| {
                format!("the job needs {} of license {name}{tasks}, and {}", count * lanes, there_are(all))
            })
        })
    }
}

impl<'a> SiteRules<'a> {
    fn licenses_of_job(self, id: JobId) -> Vec<(usize, u64)> {
        let request = self.tables.durable.jobs.get(&id).map(|entry| entry.resource_request.policy());
        request.iter().flat_map(|request| self.tables.queue_index.policy.licenses_of(request)).collect()
    }

    fn licenses_used(self, license: usize) -> u64 {
        self.tables.queue_index.license_usage.used.get(&license).copied().unwrap_or(0)
    }

    fn licenses_free(self, license: usize) -> u64 {
        self.tables.queue_index.policy.licenses[license].count.saturating_sub(self.licenses_used(license))
    }

    /// Whether more of a license are in use than exist after a configuration reload.
    pub(crate) fn is_license_overdrawn(self, license: usize) -> bool {
        self.licenses_used(license) > self.tables.queue_index.policy.licenses[license].count
    }

    /// The claims that other pending jobs have on a license.
    fn other_license_claims(self, id: JobId, license: usize) -> impl Iterator<Item = &'a LicenseClaim> {
        self.tables
            .queue_index
            .license_usage
            .claims
            .iter()
            .filter(move |it| it.license == license && it.job != id)
    }

    /// How many units of a license a job with this time limit may take, given the claims of other pending jobs.
    fn licenses_left(self, id: JobId, license: usize, limit_ns: Option<u64>) -> u64 {
        let end = limit_ns.map_or(Tick::MAX, |ns| self.tables.queue_index.now.saturating_add(ns.max(1)));
        let claimed =
            self.other_license_claims(id, license).filter(|it| end > it.start).map(|it| it.count).sum();
        self.licenses_free(license).saturating_sub(claimed)
    }

    /// Whether a job that may hold one of these licenses is unaccounted for since a restart.
    fn are_licenses_uncertain(self, licenses: &[usize]) -> bool {
        let may_hold = |id: &JobId| {
            // The cores of an allocation are on disk, so its licenses are counted.
            !self.tables.allocations.has_own(*id)
                && self
                    .tables
                    .queue_index
                    .subqueue_of(*id)
                    .is_some_and(|it| it.class.licenses.iter().any(|at| licenses.contains(at)))
        };
        self.tables.jobs.unreconciled.iter().any(may_hold)
    }

    /// Whether any of a job's licenses is free and not claimed.
    fn is_license_claim_useful(self, id: JobId) -> bool {
        self.licenses_of_job(id).into_iter().any(|(license, _)| self.licenses_left(id, license, None) > 0)
    }

    /// Whether enough nodes are in service for a job. Without them its claim on licenses would only keep those idle.
    fn has_enough_usable_nodes(self, eligibility: &JobEligibility) -> bool {
        let (id, held) =
            (eligibility.priority_key.id, self.tables.durable.allocations.get(&eligibility.priority_key.id));
        let Some(entry) = self.tables.durable.jobs.get(&id).filter(|_| eligibility.can_start_now) else {
            return false;
        };
        let request = held.map_or(&entry.resource_request.nodes, |held| &held.request.nodes);
        let suits = |node: &&NodeId| {
            self.tables.nodes().is_node_usable(**node)
                && self.tables.placement().is_node_eligible(id, request, **node)
                && self.maintenance_blocks_until(eligibility, **node, self.tables.queue_index.now).is_none()
        };
        self.tables.nodes.live.keys().filter(suits).nth(request.nodes_min.max(1) as usize - 1).is_some()
    }

    /// When the time limits of running jobs will have freed the licenses that a job needs; 0 if that is unknown.
    fn licenses_free_at(self, id: JobId) -> Tick {
        let end = |holder: JobId| {
            let limit_ns = self
                .tables
                .durable
                .jobs
                .get(&holder)
                .and_then(|entry| time_limit_ns(&entry.resource_request))?;
            Some(self.tables.queues().time_limit_start(holder).saturating_add(limit_ns))
        };
        let runs = self.tables.queues().min_amount_to_start(id, LimitedResource::Runs);
        let freed = |(license, count): (usize, u64)| {
            let needed =
                count * runs + self.other_license_claims(id, license).map(|it| it.count).sum::<u64>();
            let holders =
                self.tables.queue_index.license_usage.held.iter().filter(|((_, of), _)| *of == license);
            let mut ends: Vec<_> =
                holders.filter_map(|((job, _), count)| Some((end(*job)?, *count))).collect();
            ends.push((0, self.licenses_free(license)));
            ends.sort_unstable();
            let mut free = 0;
            ends.into_iter().find_map(|(end, count)| {
                free += count;
                (free >= needed).then_some(end)
            })
        };
        self.licenses_of_job(id)
            .into_iter()
            .map(freed)
            .try_fold(0, |last: Tick, end| Some(last.max(end?)))
            .unwrap_or(0)
    }

    /// The license that a job waits for, in words.
    pub(crate) fn license_wait_text(self, id: JobId) -> Option<String> {
        let subqueue_licenses =
            Some(&self.tables.queue_index.subqueue_of(id)?.class.licenses).filter(|it| !it.is_empty())?;
        let runs = Some(self.tables.queues().min_amount_to_start(id, LimitedResource::Runs))
            .filter(|runs| *runs > 0)?;
        if self.are_licenses_uncertain(subqueue_licenses) {
            return Some("waits for licenses until all nodes have reported what they run".to_owned());
        }
        let limit_ns = self.core_holding_duration(id).limit_ns;
        self.licenses_of_job(id).into_iter().find_map(|(license, count)| {
            let (SiteLicense { name, count: all }, needed) =
                (&self.tables.queue_index.policy.licenses[license], count * runs);
            let text = || {
                format!(
                    "waits for {needed} of license {name}: {} of {all} {} in use",
                    self.licenses_used(license),
                    if self.licenses_used(license) == 1 { "is" } else { "are" }
                )
            };
            if self.licenses_free(license) < needed {
                return Some(text());
            }
            let first = self
                .other_license_claims(id, license)
                .next()
                .filter(|_| self.licenses_left(id, license, limit_ns) < needed)?;
            let has_own_claim = self.tables.queue_index.license_usage.claims.iter().any(|it| it.job == id);
            let is_behind = !has_own_claim
                || self.tables.queues().priority_key(first.job) < self.tables.queues().priority_key(id);
            is_behind.then(|| format!("{}, and job {} is before it", text(), first.job))
        })
    }

    #[must_use]
    pub fn license_rows(self) -> Vec<LicenseRow> {
        let row = |(at, it): (usize, &SiteLicense)| LicenseRow {
            name: it.name.clone(),
            total: it.count,
            used: self.licenses_used(at),
        };
        self.tables.queue_index.policy.licenses.iter().enumerate().map(row).collect()
    }
}

/// Sets the licenses that a job holds to those of this many runs.
pub(crate) fn update_license_usage(tables: &mut Tables, id: JobId, runs: u64) {
    let new = tables.rules().licenses_of_job(id);
    let LicenseUsage { used, held, .. } = &mut tables.queue_index.license_usage;
    while let Some((&key, &count)) = held.range((id, 0)..(id + 1, 0)).next() {
        held.remove(&key);
        *used.entry(key.1).or_default() -= count;
    }
    for (license, count) in new.into_iter().filter(|_| runs > 0) {
        held.insert((id, license), count * runs);
        *used.entry(license).or_default() += count * runs;
    }
}

/// The number of runs that a job's licenses allow it to add.
pub(crate) fn runs_allowed_by_licenses(
    tables: &mut Tables,
    eligibility: &JobEligibility,
) -> Result<u64, BlockedScope> {
    let (id, subqueue_licenses) = (
        eligibility.priority_key.id,
        &tables.queue_index.subqueues[eligibility.priority_key.subqueue].class.licenses,
    );
    if subqueue_licenses.is_empty() || tables.queues().min_amount_to_start(id, LimitedResource::Runs) == 0 {
        return Ok(u64::MAX);
    }
    if tables.rules().are_licenses_uncertain(subqueue_licenses) {
        return Err(BlockedScope::Subqueue);
    }
    let runs =
        |(license, count)| tables.rules().licenses_left(id, license, eligibility.duration.limit_ns) / count;
    let runs = tables.rules().licenses_of_job(id).into_iter().map(runs).min().unwrap_or(u64::MAX);
    if runs >= tables.queues().min_amount_to_start(id, LimitedResource::Runs) {
        return Ok(runs);
    }
    let is_exhausted = subqueue_licenses.iter().any(|license| tables.rules().licenses_free(*license) == 0);
    if tables.rules().is_license_claim_useful(id) && tables.rules().has_enough_usable_nodes(eligibility) {
        claim_licenses(tables, id, tables.rules().licenses_free_at(id));
    }
    Err(if is_exhausted { BlockedScope::Subqueue } else { BlockedScope::Job })
}

/// Reserves the licenses of a job that found no cores, if it has a backfill reservation.
pub(crate) fn reserve_licenses(tables: &mut Tables, eligibility: &JobEligibility) {
    let id = eligibility.priority_key.id;
    let entry = tables.pass.backfill_reservations.iter().find(|it| it.job == id);
    if let Some(start) = entry.filter(|_| tables.rules().is_license_claim_useful(id)).map(|it| it.start) {
        // Licenses and cores of an overdue job must not be lent out in turns.
        claim_licenses(
            tables,
            id,
            if start == Tick::MAX || eligibility.priority_key.is_overdue() { 0 } else { start },
        );
    }
}

pub(crate) fn drop_license_claims(tables: &mut Tables, id: JobId) {
    tables.queue_index.license_usage.claims.retain(|it| it.job != id);
}

pub(crate) fn claim_licenses(tables: &mut Tables, id: JobId, start: Tick) {
    let runs = tables.queues().min_amount_to_start(id, LimitedResource::Runs);
    let claim = |(license, count)| LicenseClaim { job: id, license, count: count * runs, start };
    let claims: Vec<_> = tables.rules().licenses_of_job(id).into_iter().map(claim).collect();
    drop_license_claims(tables, id);
    tables.queue_index.license_usage.claims.extend(claims);
}
