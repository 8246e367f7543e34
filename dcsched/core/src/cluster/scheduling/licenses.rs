//! Licenses, counted for the whole cluster. Their use is derived from the runs of jobs (`HeldAmounts`), so every kind of
//! end releases them. A pending job claims them against the jobs after it in the same pass. docs/design/cluster-states.md has
//! the table.

use super::eligibility::{BlockedScope, JobEligibility};
use crate::cluster::priority::policy::SchedulingPolicy;
use crate::cluster::priority::predict::time_limit_ns;
use crate::cluster::query::wording::there_are;
use crate::cluster::{JobId, NodeId, Tables};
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
    claims: Vec<LicenseClaim>,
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

impl LicenseUsage {
    pub fn hold(&mut self, id: JobId, per_run: Vec<(usize, u64)>, runs: u64) {
        while let Some((&(_, license), &count)) = self.held.range((id, 0)..(id.next(), 0)).next() {
            self.held.remove(&(id, license));
            *self.used.entry(license).or_default() -= count;
        }
        if runs == 0 {
            return;
        }
        for (license, count) in per_run {
            self.held.insert((id, license), count * runs);
            *self.used.entry(license).or_default() += count * runs;
        }
    }

    pub fn replace_claims(&mut self, id: JobId, claims: Vec<LicenseClaim>) {
        self.drop_claims(id);
        self.claims.extend(claims);
    }

    pub fn clear_claims(&mut self) {
        self.claims.clear();
    }

    pub fn drop_claims(&mut self, id: JobId) {
        self.claims.retain(|claim| claim.job != id);
    }
}

impl SchedulingPolicy {
    /// The licenses of one run of a job, with their counts.
    pub(crate) fn licenses_of<'a>(
        &'a self,
        request: &'a PolicyRequest,
    ) -> impl Iterator<Item = (usize, u64)> + 'a {
        let index = |name| self.licenses.iter().position(|license| license.name == name);
        request.licenses.iter().filter_map(move |(name, count)| Some((index(name)?, count)))
    }

    /// Why the site cannot give a job its licenses.
    pub(crate) fn license_refusal_reason(&self, request: &PolicyRequest) -> Option<String> {
        for (name, count) in request.licenses.iter() {
            let Some(license) = self.licenses.iter().find(|license| license.name == name) else {
                return Some(format!("license {name} is not in dc.toml"));
            };
            if count > license.count {
                let existing = there_are(license.count);
                return Some(format!("the job needs {count} of license {name}, and {existing}"));
            }
        }
        None
    }
}

impl Tables {
    fn licenses_of_job(&self, id: JobId) -> Vec<(usize, u64)> {
        let Some(entry) = self.jobs.get(id) else { return Vec::new() };
        self.queue_index.policy().licenses_of(entry.resource_request.policy()).collect()
    }

    fn licenses_used(&self, license: usize) -> u64 {
        self.queue_index.license_usage().used.get(&license).copied().unwrap_or(0)
    }

    fn licenses_free(&self, license: usize) -> u64 {
        self.queue_index.policy().licenses[license].count.saturating_sub(self.licenses_used(license))
    }

    /// Whether more of a license are in use than exist after a configuration reload.
    pub(super) fn is_license_overdrawn(&self, license: usize) -> bool {
        self.licenses_used(license) > self.queue_index.policy().licenses[license].count
    }

    /// The claims that other pending jobs have on a license.
    fn other_license_claims(&self, id: JobId, license: usize) -> impl Iterator<Item = &LicenseClaim> {
        let claims = &self.queue_index.license_usage().claims;
        claims.iter().filter(move |claim| claim.license == license && claim.job != id)
    }

    /// How many units of a license a job with this time limit may take, given the claims of other pending jobs.
    fn licenses_left(&self, id: JobId, license: usize, limit_ns: Option<u64>) -> u64 {
        let end = match limit_ns {
            Some(ns) => self.queue_index.now().saturating_add(ns.max(1)),
            None => Tick::MAX,
        };
        let delayed = self.other_license_claims(id, license).filter(|claim| end > claim.start);
        self.licenses_free(license).saturating_sub(delayed.map(|claim| claim.count).sum())
    }

    /// Whether a job that may hold one of these licenses is unaccounted for since a restart.
    fn are_licenses_uncertain(&self, licenses: &[usize]) -> bool {
        let may_hold = |id: &JobId| {
            // The cores of an allocation are on disk, so its licenses are counted.
            if self.allocations.has_own(*id) {
                return false;
            }
            let Some(subqueue) = self.queue_index.subqueue_of(*id) else { return false };
            subqueue.class.licenses.iter().any(|license| licenses.contains(license))
        };
        self.jobs.unreconciled().iter().any(may_hold)
    }

    /// Whether any of a job's licenses is free and not claimed.
    fn is_license_claim_useful(&self, id: JobId) -> bool {
        self.licenses_of_job(id).into_iter().any(|(license, _)| self.licenses_left(id, license, None) > 0)
    }

    /// Whether enough nodes are in service for a job. Without them its claim on licenses would only keep those idle.
    fn has_enough_usable_nodes(&self, eligibility: &JobEligibility) -> bool {
        if !eligibility.can_start_now {
            return false;
        }
        let id = eligibility.priority_key.id;
        let entry = &self.jobs[id];
        let request = match self.durable.allocations.get(&id) {
            Some(held) => &held.request.nodes,
            None => &entry.resource_request.nodes,
        };
        let suits = |node: &&NodeId| {
            self.is_node_usable(**node)
                && self.is_node_eligible(id, request, **node)
                && self.maintenance_blocks_until(eligibility, **node, self.queue_index.now()).is_none()
        };
        self.nodes.all_live().keys().filter(suits).nth(request.nodes_min.max(1) as usize - 1).is_some()
    }

    /// When the time limits of running jobs will have freed the licenses that a job needs; 0 if that is unknown.
    fn licenses_free_at(&self, id: JobId) -> Tick {
        let runs = self.min_runs_to_start(id);
        let mut last = 0;
        for (license, count) in self.licenses_of_job(id) {
            let claimed: u64 = self.other_license_claims(id, license).map(|claim| claim.count).sum();
            let Some(free_at) = self.license_free_at(license, count * runs + claimed) else { return 0 };
            last = last.max(free_at);
        }
        last
    }

    /// When the time limits of running jobs will have freed so many units of a license.
    fn license_free_at(&self, license: usize, needed: u64) -> Option<Tick> {
        let mut ends = vec![(0, self.licenses_free(license))];
        for (&(holder, held_license), &count) in &self.queue_index.license_usage().held {
            if held_license == license
                && let Some(entry) = self.jobs.get(holder)
                && let Some(limit_ns) = time_limit_ns(&entry.resource_request)
            {
                ends.push((self.time_limit_start(holder).saturating_add(limit_ns), count));
            }
        }
        ends.sort_unstable();
        let mut free = 0;
        for (end, count) in ends {
            free += count;
            if free >= needed {
                return Some(end);
            }
        }
        None
    }

    /// The license that a job waits for, in words.
    pub(crate) fn license_wait_text(&self, id: JobId) -> Option<String> {
        let index = &self.queue_index;
        let subqueue_licenses = &index.subqueue_of(id)?.class.licenses;
        if subqueue_licenses.is_empty() {
            return None;
        }
        let runs = self.min_runs_to_start(id);
        if runs == 0 {
            return None;
        }
        if self.are_licenses_uncertain(subqueue_licenses) {
            return Some("waits for licenses until all nodes have reported what they run".to_owned());
        }
        let limit_ns = self.core_holding_duration(id).limit_ns;
        for (license, count) in self.licenses_of_job(id) {
            let needed = count * runs;
            if self.licenses_free(license) < needed {
                return Some(self.license_shortage_text(license, needed));
            }
            let Some(first) = self.other_license_claims(id, license).next() else { continue };
            if self.licenses_left(id, license, limit_ns) >= needed {
                continue;
            }
            let has_own_claim = index.license_usage().claims.iter().any(|claim| claim.job == id);
            if !has_own_claim || self.priority_key(first.job) < self.priority_key(id) {
                let shortage = self.license_shortage_text(license, needed);
                return Some(format!("{shortage}, and job {} is before it", first.job));
            }
        }
        None
    }

    fn license_shortage_text(&self, license: usize, needed: u64) -> String {
        let SiteLicense { name, count } = &self.queue_index.policy().licenses[license];
        let used = self.licenses_used(license);
        let verb = if used == 1 { "is" } else { "are" };
        format!("waits for {needed} of license {name}: {used} of {count} {verb} in use")
    }

    #[must_use]
    pub fn license_rows(&self) -> Vec<LicenseRow> {
        let row = |(at, license): (usize, &SiteLicense)| LicenseRow {
            name: license.name.clone(),
            total: license.count,
            used: self.licenses_used(at),
        };
        self.queue_index.policy().licenses.iter().enumerate().map(row).collect()
    }
}

/// Sets the licenses that a job holds to those of this many runs.
pub(crate) fn update_license_usage(tables: &mut Tables, id: JobId, runs: u64) {
    let new = tables.licenses_of_job(id);
    tables.queue_index.hold_licenses(id, new, runs);
}

/// The number of runs that a job's licenses allow it to add.
pub(super) fn runs_allowed_by_licenses(
    tables: &mut Tables,
    eligibility: &JobEligibility,
) -> Result<u64, BlockedScope> {
    let id = eligibility.priority_key.id;
    let subqueue_licenses = &tables.queue_index.subqueue(eligibility.priority_key.subqueue).class.licenses;
    if subqueue_licenses.is_empty() {
        return Ok(u64::MAX);
    }
    let runs_min = tables.min_runs_to_start(id);
    if runs_min == 0 {
        return Ok(u64::MAX);
    }
    if tables.are_licenses_uncertain(subqueue_licenses) {
        return Err(BlockedScope::Subqueue);
    }
    let mut runs = u64::MAX;
    for (license, count) in tables.licenses_of_job(id) {
        runs = runs.min(tables.licenses_left(id, license, eligibility.duration.limit_ns) / count);
    }
    if runs >= runs_min {
        return Ok(runs);
    }
    let is_exhausted = subqueue_licenses.iter().any(|license| tables.licenses_free(*license) == 0);
    if tables.is_license_claim_useful(id) && tables.has_enough_usable_nodes(eligibility) {
        let start = tables.licenses_free_at(id);
        claim_licenses(tables, id, start);
    }
    Err(if is_exhausted { BlockedScope::Subqueue } else { BlockedScope::Job })
}

/// Reserves the licenses of a job that found no cores, if it has a backfill reservation.
pub(super) fn reserve_licenses(tables: &mut Tables, eligibility: &JobEligibility) {
    let id = eligibility.priority_key.id;
    let Some(reservation) = tables.pass.backfill_of(id) else { return };
    if !tables.is_license_claim_useful(id) {
        return;
    }
    // Licenses and cores of an overdue job must not be lent out in turns.
    let may_lend = reservation.start < Tick::MAX && !eligibility.priority_key.is_overdue();
    let start = if may_lend { reservation.start } else { 0 };
    claim_licenses(tables, id, start);
}

pub(crate) fn claim_licenses(tables: &mut Tables, id: JobId, start: Tick) {
    let runs = tables.min_runs_to_start(id);
    let claim = |(license, count)| LicenseClaim { job: id, license, count: count * runs, start };
    let claims: Vec<_> = tables.licenses_of_job(id).into_iter().map(claim).collect();
    tables.queue_index.replace_license_claims(id, claims);
}
