//! Nodes on demand: decides when to request nodes from another batch system, and when to return them. A *loan* is one
//! job in that system. States and rules are in docs/design/provider-states.md. Nothing here is durable: after a restart the
//! loans are those that the other system lists.

mod demand;
#[cfg(test)]
mod tests;

pub use demand::{Demand, Fit};

use dc_model::Tick;
use std::collections::BTreeMap;

const S: u64 = 1_000_000_000;
/// The back-off after a failure. It doubles with each further failure, up to [`BACKOFF_DOUBLINGS_MAX`] times.
const PAUSE_NS: u64 = 60 * S;
const DOUBLINGS_MAX: u32 = 6;
/// The time in which the first node of a running loan must register.
const REGISTER_NS: u64 = 300 * S;

/// The settings of a provider; see dc.toml(5).
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Rules {
    pub cores: u32,
    pub memory_bytes: u64,
    pub time_ns: u64,
    pub nodes_per_job: u32,
    pub nodes_max: u32,
    pub pending_max: u32,
    pub wait_ns: u64,
    pub idle_ns: u64,
}

/// The state of a loan in the other system.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub enum Phase {
    #[default]
    Pending,
    Running,
    /// The loan holds its nodes but does not compute: suspended, ending, or in an unknown state.
    Stalled,
    Ended,
    Preempted,
    Failed,
}

/// A loan as listed by the other batch system.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Listed {
    pub phase: Phase,
    pub nodes: u32,
    pub left_ns: Option<u64>,
    /// The state as that system names it.
    pub words: String,
}

/// The activity of a loan's nodes.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Usage {
    pub connected: u32,
    /// Nodes with cores in use, or with results that wait for a merge.
    pub busy: u32,
    /// Subtasks completed on the loan's nodes so far.
    pub done: u64,
}

#[derive(Clone, Default, Debug)]
pub struct Loan {
    pub listed: Listed,
    pub usage: Usage,
    /// When the loan's time limit expires, once it runs.
    pub ends: Option<Tick>,
    pub is_given_back: bool,
    /// A cancel was ordered since the last listing.
    is_cancelled: bool,
    has_connected: bool,
    was_used: bool,
    /// When the loan was last pending or busy, or its first node connected.
    active: Tick,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Order {
    Submit { nodes: u32 },
    Cancel { loan: u64 },
}

#[derive(Clone, Debug)]
pub struct Provider {
    pub rules: Rules,
    loans: BTreeMap<u64, Loan>,
    /// Since when jobs that fit this provider's nodes have been waiting.
    wanted_since: Option<Tick>,
    failures: u32,
    /// Until when no nodes are requested, and why.
    pause: Option<(Tick, String)>,
    /// Why the last decision requested no nodes.
    reason: String,
}

impl Provider {
    #[must_use]
    pub fn new(rules: Rules) -> Self {
        let reason = "it is starting".to_owned();
        Self { rules, loans: BTreeMap::new(), wanted_since: None, failures: 0, pause: None, reason }
    }

    #[must_use]
    pub fn loans(&self) -> &BTreeMap<u64, Loan> {
        &self.loans
    }

    /// Why the provider requests no more nodes.
    #[must_use]
    pub fn reason(&self) -> &str {
        &self.reason
    }

    /// How many more nodes the provider may request.
    #[must_use]
    pub fn room(&self) -> u32 {
        self.loans.values().fold(self.rules.nodes_max, |room, loan| room.saturating_sub(loan.listed.nodes))
    }

    /// Whether the provider can supply more nodes. If not, the next provider is asked too.
    #[must_use]
    pub fn is_open(&self) -> bool {
        self.pause.is_none() && self.room() > 0
    }

    pub fn on_submitted(&mut self, now: Tick, id: u64, nodes: u32) {
        let listed = Listed { nodes, words: "submitted".to_owned(), ..Listed::default() };
        self.loans.insert(id, Loan { listed, active: now, ..Loan::default() });
    }

    pub fn on_failed(&mut self, now: Tick, why: String) {
        self.pause = Some((now + (PAUSE_NS << self.failures.min(DOUBLINGS_MAX)), why));
        self.failures = self.failures.saturating_add(1);
    }

    /// Updates the loans from a complete listing of the other system's jobs. A loan that is missing has ended.
    pub fn on_listed(&mut self, now: Tick, mut list: BTreeMap<u64, Listed>) {
        for id in self.loans.keys() {
            list.entry(*id).or_insert_with(|| Listed {
                phase: Phase::Ended,
                words: "unknown".to_owned(),
                ..Listed::default()
            });
        }
        for (id, listed) in list {
            if matches!(listed.phase, Phase::Pending | Phase::Running | Phase::Stalled) {
                let loan = self.loans.entry(id).or_insert_with(|| Loan { active: now, ..Loan::default() });
                loan.ends = listed
                    .left_ns
                    .filter(|_| listed.phase != Phase::Pending)
                    .map(|ns| now.saturating_add(ns));
                (loan.listed, loan.is_cancelled) = (listed, false);
            } else if let Some(loan) = self.loans.remove(&id).filter(|loan| !loan.is_given_back)
                && (listed.phase == Phase::Failed || listed.phase == Phase::Ended && !loan.has_connected)
            {
                let when = if loan.has_connected { "" } else { " before a node had registered" };
                self.on_failed(now, format!("job {id} has ended{when}: {}", listed.words));
            }
        }
    }

    pub fn on_usage(&mut self, now: Tick, usage_of: impl Fn(u64) -> Usage) {
        for (id, loan) in &mut self.loans {
            let usage = usage_of(*id);
            let is_used = usage.busy > 0 || usage.done > loan.usage.done;
            let has_come = usage.connected > 0 && !std::mem::replace(&mut loan.has_connected, true);
            if has_come && loan.listed.phase == Phase::Pending {
                (loan.listed.phase, loan.listed.words) = (Phase::Running, "running".to_owned());
                loan.ends = Some(now.saturating_add(self.rules.time_ns));
            }
            if is_used || has_come || loan.listed.phase == Phase::Pending {
                loan.active = now;
            }
            if is_used && !std::mem::replace(&mut loan.was_used, true) {
                self.failures = 0;
            }
            loan.usage = usage;
        }
    }

    /// Returns the next command, given the waiting jobs that fit the provider's nodes.
    pub fn decide(&mut self, now: Tick, wanted: &[Fit]) -> Option<Order> {
        self.wanted_since = (!wanted.is_empty()).then(|| self.wanted_since.unwrap_or(now));
        self.pause.take_if(|(until, _)| *until <= now);
        if let Some(loan) = self.give_back(now) {
            return Some(Order::Cancel { loan });
        }
        let asked = self.nodes_to_ask(now, wanted);
        self.reason = asked.clone().err().unwrap_or_else(|| "a request is being submitted".to_owned());
        asked.ok().map(|nodes| Order::Submit { nodes })
    }

    fn give_back(&mut self, now: Tick) -> Option<u64> {
        let is_due = |loan: &Loan| match loan.listed.phase {
            _ if loan.is_given_back => !loan.is_cancelled,
            Phase::Pending => self.wanted_since.is_none(),
            _ => {
                now.saturating_sub(loan.active)
                    >= if loan.has_connected { self.rules.idle_ns } else { REGISTER_NS }
            }
        };
        let id = *self.loans.iter().find(|(_, loan)| is_due(loan))?.0;
        let loan = self.loans.get_mut(&id)?;
        // Without a back-off, the same jobs would cause the same useless nodes to be requested again and again.
        let was_useless = !loan.is_given_back
            && !loan.was_used
            && self.wanted_since.is_some_and(|since| since <= loan.active);
        (loan.is_given_back, loan.is_cancelled) = (true, true);
        if was_useless {
            let what = if loan.has_connected { "run anything, though jobs waited" } else { "registered" };
            self.on_failed(now, format!("no node of job {id} has {what}"));
        }
        Some(id)
    }

    fn nodes_to_ask(&self, now: Tick, wanted: &[Fit]) -> Result<u32, String> {
        if let Some((until, why)) = &self.pause {
            return Err(format!("it pauses for {} s: {why}", (until - now).div_ceil(S)));
        }
        let Some(since) = self.wanted_since else {
            return Err("no job waits that its nodes could run".to_owned());
        };
        if now - since < self.rules.wait_ns {
            return Err(format!(
                "jobs have waited for less than {} s (wait)",
                self.rules.wait_ns.div_ceil(S)
            ));
        }
        let kept =
            || self.loans.values().filter(|loan| !loan.is_given_back && loan.listed.phase != Phase::Stalled);
        let until = now.saturating_add(wanted.iter().map(|fit| fit.time_ns).max().unwrap_or(0));
        let lasting = kept().filter(|loan| loan.ends.is_none_or(|ends| ends >= until));
        let spare: u64 =
            lasting.map(|loan| u64::from(loan.listed.nodes.saturating_sub(loan.usage.busy))).sum();
        let lacking =
            wanted.iter().map(|fit| fit.millinodes).sum::<u64>().div_ceil(1000).saturating_sub(spare);
        if lacking == 0 {
            return Err("enough nodes are free or requested".to_owned());
        }
        let pending = kept().filter(|loan| loan.listed.phase == Phase::Pending).count();
        if pending >= self.rules.pending_max as usize {
            return Err(format!("pending_max = {} is reached", self.rules.pending_max));
        }
        // Request nodes that are needed together in one job; otherwise the first would idle until the last arrives.
        let together = wanted.iter().map(|fit| fit.together).find(|together| *together <= self.room());
        let Some(together) = together else {
            return Err(format!("nodes_max = {} allows no more", self.rules.nodes_max));
        };
        Ok((lacking.min(u64::from(self.rules.nodes_per_job.min(self.room()))) as u32).max(together))
    }
}
