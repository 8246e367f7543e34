//! Nodes on demand: decides when to request nodes from another batch system, and when to return them. A *loan* is one
//! job in that system. States and rules are in docs/design/provider-states.md. Nothing here is durable: after a restart the
//! loans are those that the other system lists.

#[cfg(test)]
mod tests;

pub use dcsched_policy::{ProviderJobDemand, ProviderNodeDemand, ProviderRules};

use dc_model::Tick;
use std::collections::BTreeMap;

const SECOND_NS: u64 = 1_000_000_000;
/// How long a provider requests no nodes after a failure, in ns. It doubles with each further failure, up to
/// [`BACKOFF_DOUBLINGS_MAX`] times.
const PROVIDER_BACKOFF_NS: u64 = 60 * SECOND_NS;
const BACKOFF_DOUBLINGS_MAX: u32 = 6;
/// The time in which the first node of a running loan must register.
const NODE_REGISTER_TIMEOUT_NS: u64 = 300 * SECOND_NS;

/// The state of a loan: a job in another batch system that provides nodes to dc.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub enum LoanPhase {
    #[default]
    Pending,
    Running,
    /// The loan holds its nodes but does not compute: suspended, ending, or in an unknown state.
    Stalled,
    Ended,
    Preempted,
    Failed,
}

/// A loan, which is a job that provides nodes to dc, as the other batch system lists it.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct LoanListing {
    pub phase: LoanPhase,
    pub nodes: u32,
    pub left_ns: Option<u64>,
    /// The state as that system names it.
    pub state_text: String,
}

/// The activity of the nodes that one job in another batch system provides.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct LoanUsage {
    pub connected: u32,
    /// Nodes with cores in use, or with results that wait for a merge.
    pub busy: u32,
    /// Subtasks completed on the loan's nodes so far.
    pub done: u64,
}

#[derive(Clone, Default, Debug)]
pub struct NodeLoan {
    pub listed: LoanListing,
    pub usage: LoanUsage,
    /// When the loan's time limit expires, once it runs.
    pub ends_at: Option<Tick>,
    pub is_returned: bool,
    /// A cancel was ordered since the last listing.
    is_cancelled: bool,
    has_connected: bool,
    was_used: bool,
    /// When the loan was last pending or busy, or its first node connected.
    last_active: Tick,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ProviderOrder {
    Submit { nodes: u32 },
    Cancel { loan: u64 },
}

#[derive(Clone, Debug)]
pub struct ProviderPlanner {
    pub rules: ProviderRules,
    loans: BTreeMap<u64, NodeLoan>,
    /// Since when jobs that fit this provider's nodes have been waiting.
    demand_since: Option<Tick>,
    failures: u32,
    /// Until when no nodes are requested, and why.
    backoff: Option<(Tick, String)>,
    /// Why the last decision requested no nodes.
    reason: String,
}

impl ProviderPlanner {
    #[must_use]
    pub fn new(rules: ProviderRules) -> Self {
        let reason = "it is starting".to_owned();
        Self { rules, loans: BTreeMap::new(), demand_since: None, failures: 0, backoff: None, reason }
    }

    #[must_use]
    pub fn loans(&self) -> &BTreeMap<u64, NodeLoan> {
        &self.loans
    }

    /// Why the provider requests no more nodes.
    #[must_use]
    pub fn no_request_reason(&self) -> &str {
        &self.reason
    }

    /// How many more nodes the provider may request.
    #[must_use]
    pub fn remaining_nodes(&self) -> u32 {
        self.loans.values().fold(self.rules.nodes_max, |remaining_nodes, loan| {
            remaining_nodes.saturating_sub(loan.listed.nodes)
        })
    }

    /// Whether the provider can supply more nodes. If not, the next provider is asked too.
    #[must_use]
    pub fn can_supply_nodes(&self) -> bool {
        self.backoff.is_none() && self.remaining_nodes() > 0
    }

    pub fn on_submitted(&mut self, now: Tick, id: u64, nodes: u32) {
        let listed = LoanListing { nodes, state_text: "submitted".to_owned(), ..LoanListing::default() };
        self.loans.insert(id, NodeLoan { listed, last_active: now, ..NodeLoan::default() });
    }

    pub fn on_failed(&mut self, now: Tick, why: String) {
        self.backoff = Some((now + (PROVIDER_BACKOFF_NS << self.failures.min(BACKOFF_DOUBLINGS_MAX)), why));
        self.failures = self.failures.saturating_add(1);
    }

    /// Updates the loans from a complete listing of the other system's jobs. A loan that is missing has ended.
    pub fn on_loans_listed(&mut self, now: Tick, mut list: BTreeMap<u64, LoanListing>) {
        for id in self.loans.keys() {
            list.entry(*id).or_insert_with(|| LoanListing {
                phase: LoanPhase::Ended,
                state_text: "unknown".to_owned(),
                ..LoanListing::default()
            });
        }
        for (id, listed) in list {
            if matches!(listed.phase, LoanPhase::Pending | LoanPhase::Running | LoanPhase::Stalled) {
                let loan = self
                    .loans
                    .entry(id)
                    .or_insert_with(|| NodeLoan { last_active: now, ..NodeLoan::default() });
                loan.ends_at = listed
                    .left_ns
                    .filter(|_| listed.phase != LoanPhase::Pending)
                    .map(|ns| now.saturating_add(ns));
                (loan.listed, loan.is_cancelled) = (listed, false);
            } else if let Some(loan) = self.loans.remove(&id).filter(|loan| !loan.is_returned)
                && (listed.phase == LoanPhase::Failed
                    || listed.phase == LoanPhase::Ended && !loan.has_connected)
            {
                let when = if loan.has_connected { "" } else { " before a node had registered" };
                self.on_failed(now, format!("job {id} has ended{when}: {}", listed.state_text));
            }
        }
    }

    pub fn on_loan_usage(&mut self, now: Tick, usage_of: impl Fn(u64) -> LoanUsage) {
        for (id, loan) in &mut self.loans {
            let usage = usage_of(*id);
            let is_used = usage.busy > 0 || usage.done > loan.usage.done;
            let has_come = usage.connected > 0 && !std::mem::replace(&mut loan.has_connected, true);
            if has_come && loan.listed.phase == LoanPhase::Pending {
                (loan.listed.phase, loan.listed.state_text) = (LoanPhase::Running, "running".to_owned());
                loan.ends_at = Some(now.saturating_add(self.rules.time_ns));
            }
            if is_used || has_come || loan.listed.phase == LoanPhase::Pending {
                loan.last_active = now;
            }
            if is_used && !std::mem::replace(&mut loan.was_used, true) {
                self.failures = 0;
            }
            loan.usage = usage;
        }
    }

    /// Decides whether to submit or cancel a job in the other batch system next, given the waiting jobs that fit the
    /// provider's nodes.
    pub fn next_order(&mut self, now: Tick, wanted: &[ProviderNodeDemand]) -> Option<ProviderOrder> {
        self.demand_since = (!wanted.is_empty()).then(|| self.demand_since.unwrap_or(now));
        self.backoff.take_if(|(until, _)| *until <= now);
        if let Some(loan) = self.next_loan_to_return(now) {
            return Some(ProviderOrder::Cancel { loan });
        }
        let asked = self.nodes_to_request(now, wanted);
        self.reason = asked.clone().err().unwrap_or_else(|| "a request is being submitted".to_owned());
        asked.ok().map(|nodes| ProviderOrder::Submit { nodes })
    }

    fn next_loan_to_return(&mut self, now: Tick) -> Option<u64> {
        let is_due = |loan: &NodeLoan| match loan.listed.phase {
            _ if loan.is_returned => !loan.is_cancelled,
            LoanPhase::Pending => self.demand_since.is_none(),
            _ => {
                now.saturating_sub(loan.last_active)
                    >= if loan.has_connected { self.rules.idle_ns } else { NODE_REGISTER_TIMEOUT_NS }
            }
        };
        let id = *self.loans.iter().find(|(_, loan)| is_due(loan))?.0;
        let loan = self.loans.get_mut(&id)?;
        // Without a back-off, the same jobs would cause the same useless nodes to be requested again and again.
        let was_useless = !loan.is_returned
            && !loan.was_used
            && self.demand_since.is_some_and(|since| since <= loan.last_active);
        (loan.is_returned, loan.is_cancelled) = (true, true);
        if was_useless {
            let what = if loan.has_connected { "run anything, though jobs waited" } else { "registered" };
            self.on_failed(now, format!("no node of job {id} has {what}"));
        }
        Some(id)
    }

    fn nodes_to_request(&self, now: Tick, wanted: &[ProviderNodeDemand]) -> Result<u32, String> {
        if let Some((until, why)) = &self.backoff {
            return Err(format!("it pauses for {} s: {why}", (until - now).div_ceil(SECOND_NS)));
        }
        let Some(since) = self.demand_since else {
            return Err("no job waits that its nodes could run".to_owned());
        };
        if now - since < self.rules.wait_ns {
            return Err(format!(
                "jobs have waited for less than {} s (wait)",
                self.rules.wait_ns.div_ceil(SECOND_NS)
            ));
        }
        let retained = || {
            self.loans.values().filter(|loan| !loan.is_returned && loan.listed.phase != LoanPhase::Stalled)
        };
        let until = now.saturating_add(wanted.iter().map(|fit| fit.time_ns).max().unwrap_or(0));
        let lasting = retained().filter(|loan| loan.ends_at.is_none_or(|ends| ends >= until));
        let spare: u64 =
            lasting.map(|loan| u64::from(loan.listed.nodes.saturating_sub(loan.usage.busy))).sum();
        let lacking =
            wanted.iter().map(|fit| fit.millinodes).sum::<u64>().div_ceil(1000).saturating_sub(spare);
        if lacking == 0 {
            return Err("enough nodes are free or requested".to_owned());
        }
        let pending = retained().filter(|loan| loan.listed.phase == LoanPhase::Pending).count();
        if pending >= self.rules.pending_max as usize {
            return Err(format!("pending_max = {} is reached", self.rules.pending_max));
        }
        // Request nodes that are needed together in one job; otherwise the first would idle until the last arrives.
        let together =
            wanted.iter().map(|fit| fit.nodes_at_once).find(|together| *together <= self.remaining_nodes());
        let Some(together) = together else {
            return Err(format!("nodes_max = {} allows no more", self.rules.nodes_max));
        };
        Ok((lacking.min(u64::from(self.rules.nodes_per_job.min(self.remaining_nodes()))) as u32)
            .max(together))
    }
}
