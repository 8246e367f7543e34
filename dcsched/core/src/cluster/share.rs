//! Usage of cores and GPUs by users and accounts, and the fair share and budgets that follow from it.

use super::limits::Load;
use super::order::{Line, Order};
use super::policy::SECOND_NS;
use super::{Action, Cluster};
use dc_model::Tick;
use dc_model::cluster::{ClusterRecord, Consumed};
use std::ops::Range;

const MS_NS: u128 = 1_000_000;
pub(super) const HOUR_MS: u64 = 3_600_000;

/// A user in an account, with the usage that is charged to the pair.
#[derive(Default, Debug)]
pub(super) struct Payer {
    pub uid: u32,
    pub account: usize,
    pub load: Load,
    /// Usage as last journalled.
    saved: Consumed,
    /// Core-ns used beyond `saved_usage`, up to `since`.
    unsaved_ns: u128,
    /// GPU usage: total ms as last journalled, and ns beyond that.
    saved_gpu_ms: u64,
    unsaved_gpu_ns: u128,
    since: Tick,
    /// Copy of `SchedulingPolicy::cores_per_gpu`.
    gpu_cores: u64,
    /// The fair-share factor, in thousandths.
    pub fair: u64,
}

impl Payer {
    fn unsaved_ns(&self, now: Tick) -> u128 {
        self.unsaved_ns + u128::from(self.load.cores) * u128::from(now.saturating_sub(self.since))
    }

    fn unsaved_gpu_ns(&self, now: Tick) -> u128 {
        self.unsaved_gpu_ns + u128::from(self.load.gpus) * u128::from(now.saturating_sub(self.since))
    }

    /// Total GPU usage of the association, in ms.
    pub fn gpu_ms(&self, now: Tick) -> u64 {
        self.saved_gpu_ms.saturating_add((self.unsaved_gpu_ns(now) / MS_NS) as u64)
    }

    pub fn recount(&mut self, now: Tick, old: Load, new: Load) {
        self.unsaved_gpu_ns = self.unsaved_gpu_ns(now);
        (self.unsaved_ns, self.since) = (self.unsaved_ns(now), now);
        self.load.replace(old, new);
    }

    pub fn consumed(&self, now: Tick, half_life_ns: u64) -> Consumed {
        let more_ms = (self.unsaved_ns(now) / MS_NS) as u64;
        let recent_ms = decayed(self.saved.recent_ms, now.saturating_sub(self.saved.at), half_life_ns);
        let total_ms = self.saved.total_ms.saturating_add(more_ms);
        let of_gpus_ms = (self.gpu_ms(now) - self.saved_gpu_ms).saturating_mul(self.gpu_cores);
        Consumed {
            at: now,
            recent_ms: recent_ms.saturating_add(more_ms).saturating_add(of_gpus_ms),
            total_ms,
        }
    }
}

/// `value` × 2^(-age / half-life), in integers, so that every machine decides alike.
fn decayed(value: u64, age_ns: u64, half_life_ns: u64) -> u64 {
    const ONE: u64 = 1 << 31;
    const LN_2: u128 = 1_488_522_236;
    let half_life_ns = half_life_ns.max(1);
    let x = (LN_2 * u128::from(age_ns % half_life_ns) / u128::from(half_life_ns)) as u64;
    // The series of e^-x, by Horner's rule.
    let factor = [7, 6, 5, 4, 3, 2, 1].iter().fold(ONE, |rest, n| ONE - x * rest / ONE / n);
    ((u128::from(value) * u128::from(factor)) >> (31 + (age_ns / half_life_ns).min(64))) as u64
}

impl Order {
    /// Finds or creates an association, and returns its index.
    pub(super) fn payer(&mut self, account: usize, uid: u32) -> usize {
        *self.payer_index.entry((account, uid)).or_insert_with(|| {
            self.refreshed = None;
            self.payers.push(Payer { uid, account, gpu_cores: self.policy.gpu_cores, ..Payer::default() });
            self.payers.len() - 1
        })
    }

    /// Sorts associations by recent usage per share, from the top of the account tree down. An association's factor is
    /// the fraction of other associations with jobs that are not before it.
    pub(super) fn compute_shares(&mut self) {
        let policy = &self.policy;
        self.used = vec![(0, 0); policy.accounts.len()];
        let mut paths = Vec::with_capacity(self.payers.len());
        for payer in &self.payers {
            let own = payer.consumed(self.now, policy.half_life_ns);
            for account in policy.lineage(payer.account) {
                let (recent, total) = self.used[account];
                self.used[account] =
                    (recent.saturating_add(own.recent_ms), total.saturating_add(own.total_ms));
            }
            paths.push(vec![own.recent_ms]);
        }
        let mut active = Vec::new();
        for (payer, path) in self.payers.iter().zip(&mut paths) {
            for account in policy.lineage(payer.account) {
                path.insert(0, self.used[account].0.div_ceil(policy.accounts[account].shares.max(1)));
            }
            // Without usage, the depth in the tree makes no difference.
            while path.pop_if(|last| *last == 0).is_some() {}
            if payer.load.jobs > 0 {
                active.push(path.clone());
            }
        }
        active.sort_unstable();
        for (payer, path) in self.payers.iter_mut().zip(&paths) {
            let others = active.len() - usize::from(payer.load.jobs > 0);
            payer.fair = 1000 - (1000 * active.partition_point(|other| other < path) / others.max(1)) as u64;
        }
    }

    /// The exhausted budget that blocks a subqueue, in words.
    pub(super) fn budget_met(&self, line: &Line) -> Option<String> {
        self.policy.lineage(self.payers[line.payer].account).find_map(|at| {
            let (account, used_ms) = (&self.policy.accounts[at], self.used.get(at)?.1);
            let hours = account.budget.filter(|hours| used_ms / HOUR_MS >= *hours)?;
            Some(format!(
                "account {} has used its {hours} core-hours (accounts.budget in dc.toml)",
                account.name
            ))
        })
    }
}

impl Cluster {
    pub(super) fn load_usage(&mut self) {
        for (key @ (account, uid), consumed) in &self.durable.history.consumed {
            let Some(account) = self.order.policy.account(account) else { continue };
            let payer = self.order.payer(account, *uid);
            self.order.payers[payer].saved = *consumed;
            self.order.payers[payer].saved_gpu_ms =
                self.durable.history.gpu_ms.get(key).copied().unwrap_or(0);
        }
    }

    /// Journals an association's usage, once it has grown by a core-second.
    pub(super) fn save_usage(&mut self, payer: usize, out: &mut Vec<Action>) {
        if self.order.payers[payer].unsaved_ns(self.order.now) >= u128::from(SECOND_NS) && self.has_space {
            self.charge(payer, [0, 0], out);
        }
    }

    /// The load that a job's association is being charged for.
    pub(super) fn charged_load(&self, id: super::JobId) -> Load {
        self.order.members.get(&id).map_or_else(Load::default, |member| member.load)
    }

    /// Takes back the charge for this load of a job during this time.
    pub(super) fn refund(&mut self, id: super::JobId, load: Load, time: Range<Tick>, out: &mut Vec<Action>) {
        // Cores are charged from the time at which this scheduler process assigned them.
        let given = self.jobs.get(&id).and_then(|live| live.began);
        let ns = given.map_or(0, |given| time.end.saturating_sub(time.start.max(given)));
        if let Some(member) = self.order.members.get(&id).filter(|_| ns > 0 && load.cores > 0) {
            let refund_ms = [load.cores, load.gpus].map(|it| it.saturating_mul(ns / MS_NS as u64));
            self.charge(self.order.lines[member.line].payer, refund_ms, out);
        }
    }

    fn charge(&mut self, payer: usize, [refund_ms, refund_gpu_ms]: [u64; 2], out: &mut Vec<Action>) {
        let Order { now, policy, payers, .. } = &mut self.order;
        let payer = &mut payers[payer];
        let mut consumed = payer.consumed(*now, policy.half_life_ns);
        let gpu_ms = payer.gpu_ms(*now).saturating_sub(refund_gpu_ms);
        let of_gpus_ms = refund_gpu_ms.saturating_mul(payer.gpu_cores);
        consumed.recent_ms = consumed.recent_ms.saturating_sub(refund_ms).saturating_sub(of_gpus_ms);
        (payer.saved_gpu_ms, payer.unsaved_gpu_ns) = (gpu_ms, 0);
        consumed.total_ms = consumed.total_ms.saturating_sub(refund_ms);
        (payer.saved, payer.unsaved_ns, payer.since) = (consumed, 0, *now);
        let (account, uid) = (policy.accounts[payer.account].name.clone(), payer.uid);
        self.commit(ClusterRecord::Charged { account, uid, consumed, gpu_ms }, out);
    }

    pub(super) fn save_all_usage(&mut self, out: &mut Vec<Action>) {
        (0..self.order.payers.len()).for_each(|payer| self.save_usage(payer, out));
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn usage_halves() {
        let after = |age| super::decayed(100_000, age, 1000);
        assert_eq!(
            [0, 500, 999, 1000, 3000, u64::MAX].map(after),
            [100_000, 70_710, 50_034, 50_000, 12_500, 0]
        );
    }
}
