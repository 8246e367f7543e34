//! Licenses, counted for the whole cluster. Their use is derived from the runs of jobs (`HeldAmounts`), so every kind of
//! end releases them. A pending job claims them against the jobs after it in the same pass. docs/design/cluster-states.md has
//! the table.

use super::eligibility::BlockedScope;
use super::site_rules::maintenance_blocks_until;
use crate::cluster::planning::demand::held_resources::{licenses_of_job, min_runs_to_start};
use crate::cluster::planning::demand::node_fit::is_node_eligible;
use crate::cluster::planning::demand::predict::{core_holding_duration, time_limit_start};
use crate::cluster::planning::priority::multifactor::priority_key;
use dc_model::cluster::LicenseRow;
use dc_model::{JobId, NodeId, Tick};
use dcsched_policy::{LicenseClaim, SiteLicense};
use dcsched_state::{JobEligibility, Tables, time_limit_ns};

fn licenses_used(tables: &Tables, license: usize) -> u64 {
    tables.queue_index.license_usage().used.get(&license).copied().unwrap_or(0)
}

fn licenses_free(tables: &Tables, license: usize) -> u64 {
    tables.queue_index.policy().licenses[license].count.saturating_sub(licenses_used(tables, license))
}

/// Whether more of a license are in use than exist after a configuration reload.
pub(crate) fn is_license_overdrawn(tables: &Tables, license: usize) -> bool {
    licenses_used(tables, license) > tables.queue_index.policy().licenses[license].count
}

/// The claims that other pending jobs have on a license.
fn other_license_claims(tables: &Tables, id: JobId, license: usize) -> impl Iterator<Item = &LicenseClaim> {
    let claims = &tables.queue_index.license_usage().claims;
    claims.iter().filter(move |claim| claim.license == license && claim.job != id)
}

/// How many units of a license a job with this time limit may take, given the claims of other pending jobs.
fn licenses_left(tables: &Tables, id: JobId, license: usize, limit_ns: Option<u64>) -> u64 {
    let end = match limit_ns {
        Some(ns) => tables.queue_index.now().saturating_add(ns.max(1)),
        None => Tick::MAX,
    };
    let delayed = other_license_claims(tables, id, license).filter(|claim| end > claim.start);
    licenses_free(tables, license).saturating_sub(delayed.map(|claim| claim.count).sum())
}

/// Whether a job that may hold one of these licenses is unaccounted for since a restart.
fn are_licenses_uncertain(tables: &Tables, licenses: &[usize]) -> bool {
    let may_hold = |id: &JobId| {
        // The cores of an allocation are on disk, so its licenses are counted.
        if tables.allocations.has_own(*id) {
            return false;
        }
        let Some(subqueue) = tables.queue_index.subqueue_of(*id) else { return false };
        subqueue.class.licenses.iter().any(|license| licenses.contains(license))
    };
    tables.jobs.unreconciled().iter().any(may_hold)
}

/// Whether any of a job's licenses is free and not claimed.
fn is_license_claim_useful(tables: &Tables, id: JobId) -> bool {
    licenses_of_job(tables, id).into_iter().any(|(license, _)| licenses_left(tables, id, license, None) > 0)
}

/// Whether enough nodes are in service for a job. Without them its claim on licenses would only keep those idle.
fn has_enough_usable_nodes(tables: &Tables, eligibility: &JobEligibility) -> bool {
    if !eligibility.can_start_now {
        return false;
    }
    let id = eligibility.priority_key.id;
    let entry = &tables.jobs[id];
    let request = match tables.durable.allocations.get(&id) {
        Some(held) => &held.request.nodes,
        None => &entry.resource_request.nodes,
    };
    let suits = |node: &&NodeId| {
        tables.is_node_usable(**node)
            && is_node_eligible(tables, id, request, **node)
            && maintenance_blocks_until(tables, eligibility, **node, tables.queue_index.now()).is_none()
    };
    tables.nodes.all_live().keys().filter(suits).nth(request.nodes_min.max(1) as usize - 1).is_some()
}

/// When the time limits of running jobs will have freed the licenses that a job needs; 0 if that is unknown.
fn licenses_free_at(tables: &Tables, id: JobId) -> Tick {
    let runs = min_runs_to_start(tables, id);
    let mut last = 0;
    for (license, count) in licenses_of_job(tables, id) {
        let claimed: u64 = other_license_claims(tables, id, license).map(|claim| claim.count).sum();
        let Some(free_at) = license_free_at(tables, license, count * runs + claimed) else { return 0 };
        last = last.max(free_at);
    }
    last
}

/// When the time limits of running jobs will have freed so many units of a license.
fn license_free_at(tables: &Tables, license: usize, needed: u64) -> Option<Tick> {
    let mut ends = vec![(0, licenses_free(tables, license))];
    for (&(holder, held_license), &count) in &tables.queue_index.license_usage().held {
        if held_license == license
            && let Some(entry) = tables.jobs.get(holder)
            && let Some(limit_ns) = time_limit_ns(&entry.resource_request)
        {
            ends.push((time_limit_start(tables, holder).saturating_add(limit_ns), count));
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
pub(crate) fn license_wait_text(tables: &Tables, id: JobId) -> Option<String> {
    let index = &tables.queue_index;
    let subqueue_licenses = &index.subqueue_of(id)?.class.licenses;
    if subqueue_licenses.is_empty() {
        return None;
    }
    let runs = min_runs_to_start(tables, id);
    if runs == 0 {
        return None;
    }
    if are_licenses_uncertain(tables, subqueue_licenses) {
        return Some("waits for licenses until all nodes have reported what they run".to_owned());
    }
    let limit_ns = core_holding_duration(tables, id).limit_ns;
    for (license, count) in licenses_of_job(tables, id) {
        let needed = count * runs;
        if licenses_free(tables, license) < needed {
            return Some(license_shortage_text(tables, license, needed));
        }
        let Some(first) = other_license_claims(tables, id, license).next() else { continue };
        if licenses_left(tables, id, license, limit_ns) >= needed {
            continue;
        }
        let has_own_claim = index.license_usage().claims.iter().any(|claim| claim.job == id);
        if !has_own_claim || priority_key(tables, first.job) < priority_key(tables, id) {
            let shortage = license_shortage_text(tables, license, needed);
            return Some(format!("{shortage}, and job {} is before it", first.job));
        }
    }
    None
}

fn license_shortage_text(tables: &Tables, license: usize, needed: u64) -> String {
    let SiteLicense { name, count } = &tables.queue_index.policy().licenses[license];
    let used = licenses_used(tables, license);
    let verb = if used == 1 { "is" } else { "are" };
    format!("waits for {needed} of license {name}: {used} of {count} {verb} in use")
}

#[must_use]
pub fn license_rows(tables: &Tables) -> Vec<LicenseRow> {
    let row = |(at, license): (usize, &SiteLicense)| LicenseRow {
        name: license.name.clone(),
        total: license.count,
        used: licenses_used(tables, at),
    };
    tables.queue_index.policy().licenses.iter().enumerate().map(row).collect()
}

/// The number of runs that a job's licenses allow it to add.
pub(crate) fn runs_allowed_by_licenses(
    tables: &mut Tables,
    eligibility: &JobEligibility,
) -> Result<u64, BlockedScope> {
    let id = eligibility.priority_key.id;
    let subqueue_licenses = &tables.queue_index.subqueue(eligibility.priority_key.subqueue).class.licenses;
    if subqueue_licenses.is_empty() {
        return Ok(u64::MAX);
    }
    let runs_min = min_runs_to_start(tables, id);
    if runs_min == 0 {
        return Ok(u64::MAX);
    }
    if are_licenses_uncertain(tables, subqueue_licenses) {
        return Err(BlockedScope::Subqueue);
    }
    let mut runs = u64::MAX;
    for (license, count) in licenses_of_job(tables, id) {
        runs = runs.min(licenses_left(tables, id, license, eligibility.duration.limit_ns) / count);
    }
    if runs >= runs_min {
        return Ok(runs);
    }
    let is_exhausted = subqueue_licenses.iter().any(|license| licenses_free(tables, *license) == 0);
    if is_license_claim_useful(tables, id) && has_enough_usable_nodes(tables, eligibility) {
        let start = licenses_free_at(tables, id);
        claim_licenses(tables, id, start);
    }
    Err(if is_exhausted { BlockedScope::Subqueue } else { BlockedScope::Job })
}

/// Reserves the licenses of a job that found no cores, if it has a backfill reservation.
pub(crate) fn reserve_licenses(tables: &mut Tables, eligibility: &JobEligibility) {
    let id = eligibility.priority_key.id;
    let Some(reservation) = tables.pass.backfill_of(id) else { return };
    if !is_license_claim_useful(tables, id) {
        return;
    }
    // Licenses and cores of an overdue job must not be lent out in turns.
    let may_lend = reservation.start < Tick::MAX && !eligibility.priority_key.is_overdue();
    let start = if may_lend { reservation.start } else { 0 };
    claim_licenses(tables, id, start);
}

pub(crate) fn claim_licenses(tables: &mut Tables, id: JobId, start: Tick) {
    let runs = min_runs_to_start(tables, id);
    let claim = |(license, count)| LicenseClaim { job: id, license, count: count * runs, start };
    let claims: Vec<_> = licenses_of_job(tables, id).into_iter().map(claim).collect();
    tables.queue_index.replace_license_claims(id, claims);
}
