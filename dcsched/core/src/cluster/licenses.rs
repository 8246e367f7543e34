//! Licenses, counted for the whole cluster. Their use is derived from the runs of jobs (`JobLoad`), so every kind of
//! end releases them. A pending job claims them against the jobs after it in the same pass. docs/design/cluster-states.md has
//! the table.

use super::gate::{Barred, Gate};
use super::limits::Held;
use super::policy::Policy;
use super::predict::time_limit_ns;
use super::{Cluster, JobId, NodeId};
use dc_model::Tick;
use dc_model::cluster::{LicenseRow, PolicyWants};
use std::collections::BTreeMap;

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct License {
    pub name: String,
    pub count: u64,
}

/// Licenses in use and claimed, by their index in the policy.
#[derive(Default, Debug)]
pub(super) struct Licensing {
    used: BTreeMap<usize, u64>,
    /// Licenses in use, by job and license.
    held: BTreeMap<(JobId, usize), u64>,
    /// Licenses that the latest pass reserved for pending jobs.
    pub claims: Vec<Claim>,
}

#[derive(Debug)]
pub(super) struct Claim {
    by: JobId,
    license: usize,
    count: u64,
    /// Jobs whose time limit ends by then may use the licenses; 0: none may.
    start: Tick,
}

impl Policy {
    /// The licenses of one run of a job, with their counts.
    pub(super) fn licenses_of<'a>(
        &'a self,
        wants: &'a PolicyWants,
    ) -> impl Iterator<Item = (usize, u64)> + 'a {
        let index = |name| self.licenses.iter().position(|it| it.name == name);
        wants.licenses.iter().filter_map(move |(name, count)| Some((index(name)?, count)))
    }

    /// Why the site cannot give a job its licenses.
    pub(super) fn license_refusal(&self, wants: &PolicyWants) -> Option<String> {
        wants.licenses.iter().find_map(|(name, count)| {
            let Some(license) = self.licenses.iter().find(|it| it.name == name) else {
                return Some(format!("license {name} is not in dc.toml"));
            };
            let (lanes, all) = (u64::from(wants.array_lanes.max(1)), license.count);
            let tasks = if lanes > 1 { format!(" for {lanes} tasks at a time") } else { String::new() };
            (count * lanes > all).then(|| {
                format!("the job needs {} of license {name}{tasks}, and there are {all}", count * lanes)
            })
        })
    }
}

impl Cluster {
    fn licenses(&self, id: JobId) -> Vec<(usize, u64)> {
        let wants = self.durable.jobs.get(&id).map(|kept| kept.wants.policy());
        wants.iter().flat_map(|wants| self.order.policy.licenses_of(wants)).collect()
    }

    fn licenses_used(&self, license: usize) -> u64 {
        self.order.licensing.used.get(&license).copied().unwrap_or(0)
    }

    fn licenses_free(&self, license: usize) -> u64 {
        self.order.policy.licenses[license].count.saturating_sub(self.licenses_used(license))
    }

    /// Whether more of a license are in use than exist after a configuration reload.
    pub(super) fn is_overdrawn(&self, license: usize) -> bool {
        self.licenses_used(license) > self.order.policy.licenses[license].count
    }

    /// Sets the licenses that a job holds to those of this many runs.
    pub(super) fn count_licenses(&mut self, id: JobId, runs: u64) {
        let new = self.licenses(id);
        let Licensing { used, held, .. } = &mut self.order.licensing;
        while let Some((&key, &count)) = held.range((id, 0)..(id + 1, 0)).next() {
            held.remove(&key);
            *used.entry(key.1).or_default() -= count;
        }
        for (license, count) in new.into_iter().filter(|_| runs > 0) {
            held.insert((id, license), count * runs);
            *used.entry(license).or_default() += count * runs;
        }
    }

    /// The claims of other jobs on a license.
    fn claims(&self, id: JobId, license: usize) -> impl Iterator<Item = &Claim> {
        self.order.licensing.claims.iter().filter(move |it| it.license == license && it.by != id)
    }

    /// How many of a license a job may take for this time.
    fn licenses_left(&self, id: JobId, license: usize, limit_ns: Option<u64>) -> u64 {
        let end = limit_ns.map_or(Tick::MAX, |ns| self.order.now.saturating_add(ns.max(1)));
        let claimed = self.claims(id, license).filter(|it| end > it.start).map(|it| it.count).sum();
        self.licenses_free(license).saturating_sub(claimed)
    }

    /// Whether a job that may hold one of these licenses is unaccounted for since a restart.
    fn are_licenses_uncertain(&self, licenses: &[usize]) -> bool {
        let may_hold = |id: &JobId| {
            // The cores of an allocation are on disk, so its licenses are counted.
            !self.allocations.contains_key(id)
                && self
                    .order
                    .line_of(*id)
                    .is_some_and(|it| it.class.licenses.iter().any(|at| licenses.contains(at)))
        };
        self.uncertain.iter().any(may_hold)
    }

    /// The number of runs that a job's licenses allow it to add.
    pub(super) fn gate_licenses(&mut self, gate: &Gate) -> Result<u64, Barred> {
        let (id, of_line) = (gate.rank.id, &self.order.lines[gate.rank.line].class.licenses);
        if of_line.is_empty() || self.least(id, Held::Runs) == 0 {
            return Ok(u64::MAX);
        }
        if self.are_licenses_uncertain(of_line) {
            return Err(Barred::Line);
        }
        let runs = |(license, count)| self.licenses_left(id, license, gate.length.limit) / count;
        let runs = self.licenses(id).into_iter().map(runs).min().unwrap_or(u64::MAX);
        if runs >= self.least(id, Held::Runs) {
            return Ok(runs);
        }
        let is_exhausted = of_line.iter().any(|license| self.licenses_free(*license) == 0);
        if self.is_claim_useful(id) && self.has_nodes(gate) {
            self.claim_licenses(id, self.licenses_expected(id));
        }
        Err(if is_exhausted { Barred::Line } else { Barred::Job })
    }

    /// Reserves the licenses of a job that found no cores, if it has a backfill reservation.
    pub(super) fn keep_licenses(&mut self, gate: &Gate) {
        let id = gate.rank.id;
        let kept = self.order.reservations.iter().find(|it| it.by == id);
        if let Some(start) = kept.filter(|_| self.is_claim_useful(id)).map(|it| it.start) {
            // Licenses and cores of an overdue job must not be lent out in turns.
            self.claim_licenses(id, if start == Tick::MAX || gate.rank.is_overdue() { 0 } else { start });
        }
    }

    pub(super) fn drop_claims(&mut self, id: JobId) {
        self.order.licensing.claims.retain(|it| it.by != id);
    }

    /// Whether any of a job's licenses is free and not claimed.
    fn is_claim_useful(&self, id: JobId) -> bool {
        self.licenses(id).into_iter().any(|(license, _)| self.licenses_left(id, license, None) > 0)
    }

    /// Whether enough nodes are in service for a job. Without them its claim would only keep licenses idle.
    fn has_nodes(&self, gate: &Gate) -> bool {
        let (id, held) = (gate.rank.id, self.durable.allocations.get(&gate.rank.id));
        let Some(kept) = self.durable.jobs.get(&id).filter(|_| gate.is_open) else { return false };
        let wants = held.map_or(&kept.wants.nodes, |held| &held.wants.nodes);
        let suits = |node: &&NodeId| {
            self.is_usable(**node)
                && self.is_asked_for(id, wants, **node)
                && self.barred_until(gate, **node, self.order.now).is_none()
        };
        self.nodes.keys().filter(suits).nth(wants.nodes_min.max(1) as usize - 1).is_some()
    }

    pub(super) fn claim_licenses(&mut self, id: JobId, start: Tick) {
        let runs = self.least(id, Held::Runs);
        let claim = |(license, count)| Claim { by: id, license, count: count * runs, start };
        let claims: Vec<_> = self.licenses(id).into_iter().map(claim).collect();
        self.drop_claims(id);
        self.order.licensing.claims.extend(claims);
    }

    /// When time limits will have freed a job's licenses; 0 if that is unknown.
    fn licenses_expected(&self, id: JobId) -> Tick {
        let end = |holder: JobId| {
            let limit_ns = self.durable.jobs.get(&holder).and_then(|kept| time_limit_ns(&kept.wants))?;
            Some(self.began(holder).saturating_add(limit_ns))
        };
        let runs = self.least(id, Held::Runs);
        let freed = |(license, count): (usize, u64)| {
            let needed = count * runs + self.claims(id, license).map(|it| it.count).sum::<u64>();
            let holders = self.order.licensing.held.iter().filter(|((_, of), _)| *of == license);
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
        self.licenses(id)
            .into_iter()
            .map(freed)
            .try_fold(0, |last: Tick, end| Some(last.max(end?)))
            .unwrap_or(0)
    }

    /// The license that a job waits for, in words.
    pub(super) fn license_met(&self, id: JobId) -> Option<String> {
        let of_line = Some(&self.order.line_of(id)?.class.licenses).filter(|it| !it.is_empty())?;
        let runs = Some(self.least(id, Held::Runs)).filter(|runs| *runs > 0)?;
        if self.are_licenses_uncertain(of_line) {
            return Some("waits for licenses until all nodes have reported what they run".to_owned());
        }
        let limit_ns = self.holding_length(id).limit;
        self.licenses(id).into_iter().find_map(|(license, count)| {
            let (License { name, count: all }, needed) = (&self.order.policy.licenses[license], count * runs);
            let text = || {
                format!(
                    "waits for {needed} of license {name}: {} of {all} are in use",
                    self.licenses_used(license)
                )
            };
            if self.licenses_free(license) < needed {
                return Some(text());
            }
            let first = self
                .claims(id, license)
                .next()
                .filter(|_| self.licenses_left(id, license, limit_ns) < needed)?;
            let has_own_claim = self.order.licensing.claims.iter().any(|it| it.by == id);
            let is_behind = !has_own_claim || self.rank(first.by) < self.rank(id);
            is_behind.then(|| format!("{}, and job {} is before it", text(), first.by))
        })
    }

    #[must_use]
    pub fn license_rows(&self) -> Vec<LicenseRow> {
        let row = |(at, it): (usize, &License)| LicenseRow {
            name: it.name.clone(),
            total: it.count,
            used: self.licenses_used(at),
        };
        self.order.policy.licenses.iter().enumerate().map(row).collect()
    }
}
