//! The site's licenses, and how many are in use or claimed.

use crate::policy::SchedulingPolicy;
use dc_model::cluster::PolicyRequest;
use dc_model::{JobId, Tick};
use dcsched_fit::there_are;
use std::collections::BTreeMap;

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SiteLicense {
    pub name: String,
    pub count: u64,
}

/// Licenses in use and claimed, by their index in the policy.
#[derive(Default, Debug)]
pub struct LicenseUsage {
    pub used: BTreeMap<usize, u64>,
    /// Licenses in use, by job and license.
    pub held: BTreeMap<(JobId, usize), u64>,
    /// Licenses that the latest pass reserved for pending jobs.
    pub claims: Vec<LicenseClaim>,
}

#[derive(Debug)]
pub struct LicenseClaim {
    pub job: JobId,
    pub license: usize,
    pub count: u64,
    /// The expected start of the pending job. Other jobs whose time limit ends by then may use the licenses; with 0
    /// none may.
    pub start: Tick,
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
    pub fn licenses_of<'a>(&'a self, request: &'a PolicyRequest) -> impl Iterator<Item = (usize, u64)> + 'a {
        let index = |name| self.licenses.iter().position(|license| license.name == name);
        request.licenses.iter().filter_map(move |(name, count)| Some((index(name)?, count)))
    }

    /// Why the site cannot give a job its licenses.
    pub fn license_refusal_reason(&self, request: &PolicyRequest) -> Option<String> {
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
