//! The usage of users and accounts, and the fair share that follows from it.

use crate::budgets::BudgetClaim;
use crate::history::UsageHistory;
use crate::limits::JobLoad;
use crate::policy::SchedulingPolicy;
use dc_job::cost::mul_div;
use dc_model::Tick;
use dc_model::cluster::{AccountUsage, BilledResources, BudgetUsage, ChargeWeights, ClusterRecord};
use std::collections::BTreeMap;

/// A ms of usage, as the product of a rate in thousandths and a time in ns.
pub const USAGE_PER_MS: u128 = 1_000_000_000;

/// A user in an account, with the usage that is charged to the pair.
#[derive(Default, Debug)]
pub struct UsageAssociation {
    pub uid: u32,
    pub account: usize,
    /// The number of its unfinished jobs, and how fast they add to its usage.
    jobs: u64,
    rates: UsageRates,
    /// Usage as last journalled.
    saved_usage: AccountUsage,
    saved_gpu_ms: u64,
    /// Usage beyond the saved one, up to `since`: each of the rates times ns.
    unsaved: [u128; 3],
    since: Tick,
    /// The fair-share factor, in thousandths.
    pub fair_share_permille: u64,
}

impl UsageAssociation {
    pub fn unsaved(&self, now: Tick) -> [u128; 3] {
        let ns = u128::from(now.saturating_sub(self.since));
        [0, 1, 2].map(|at| self.unsaved[at] + u128::from(self.rates.0[at]) * ns)
    }

    fn unsaved_ms(&self, now: Tick) -> [u64; 3] {
        self.unsaved(now).map(|usage| (usage / USAGE_PER_MS) as u64)
    }

    pub fn total_usage(&self, now: Tick) -> BudgetUsage {
        let [charge_ms, gpu_ms, _] = self.unsaved_ms(now);
        BudgetUsage {
            charge_ms: self.saved_usage.total_ms.saturating_add(charge_ms),
            gpu_ms: self.saved_gpu_ms.saturating_add(gpu_ms),
        }
    }

    fn update_load(&mut self, now: Tick, old: &JobLoad, new: &JobLoad) {
        self.unsaved = self.unsaved(now);
        self.since = now;
        self.jobs = self.jobs - old.queued.jobs + new.queued.jobs;
        self.rates.0 = [0, 1, 2].map(|at| self.rates.0[at] - old.held.rates.0[at] + new.held.rates.0[at]);
    }

    pub fn usage_at(&self, now: Tick, half_life_ns: u64) -> AccountUsage {
        let [more_ms, _, fair_share_ms] = self.unsaved_ms(now);
        let recent_ms = apply_half_life_decay(
            self.saved_usage.recent_ms,
            now.saturating_sub(self.saved_usage.at),
            half_life_ns,
        );
        let total_ms = self.saved_usage.total_ms.saturating_add(more_ms);
        AccountUsage { at: now, recent_ms: recent_ms.saturating_add(fair_share_ms), total_ms }
    }
}

/// Decays a usage value by its age: `value` × 2^(-age / half-life). Uses integers, so that every machine decides alike.
fn apply_half_life_decay(value: u64, age_ns: u64, half_life_ns: u64) -> u64 {
    const ONE: u64 = 1 << 31;
    const LN_2: u128 = 1_488_522_236;
    let half_life_ns = half_life_ns.max(1);
    let x = (LN_2 * u128::from(age_ns % half_life_ns) / u128::from(half_life_ns)) as u64;
    // The series of e^-x, by Horner's rule.
    let factor = [7, 6, 5, 4, 3, 2, 1].iter().fold(ONE, |rest, n| ONE - x * rest / ONE / n);
    ((u128::from(value) * u128::from(factor)) >> (31 + (age_ns / half_life_ns).min(64))) as u64
}

#[derive(Default, Debug)]
pub struct FairShare {
    pub associations: Vec<UsageAssociation>,
    /// Association indices by account and user.
    association_by_key: BTreeMap<(usize, u32), usize>,
    /// Core-ms of each account with its descendants: with decay, and in total.
    account_usage_ms: Vec<(u64, u64)>,
    /// What each account with its descendants has used of its budgets.
    budget_usage: Vec<BudgetUsage>,
    /// What the running jobs of each account with a budget, and of its descendants, may still use.
    budget_claims: BTreeMap<usize, BudgetClaim>,
    /// When fair shares and priorities were last computed; `None` if they are out of date.
    refreshed_at: Option<Tick>,
}

impl FairShare {
    #[inline]
    pub fn association(&self, at: usize) -> &UsageAssociation {
        &self.associations[at]
    }

    #[inline]
    pub fn associations(&self) -> &[UsageAssociation] {
        &self.associations
    }

    /// The associations of an account, by user.
    pub fn associations_of(&self, account: usize) -> impl Iterator<Item = &UsageAssociation> {
        let of_account = self.association_by_key.range((account, 0)..=(account, u32::MAX));
        of_account.map(|(_, at)| &self.associations[*at])
    }

    #[inline]
    pub fn account_usage_ms(&self, account: usize) -> (u64, u64) {
        self.account_usage_ms.get(account).copied().unwrap_or_default()
    }

    #[inline]
    pub fn budget_usage(&self, account: usize) -> Option<&BudgetUsage> {
        self.budget_usage.get(account)
    }

    #[inline]
    pub fn set_budget_usage(&mut self, by_account: Vec<BudgetUsage>) {
        self.budget_usage = by_account;
    }

    #[inline]
    pub fn refreshed_at(&self) -> Option<Tick> {
        self.refreshed_at
    }

    #[inline]
    pub fn mark_out_of_date(&mut self) {
        self.refreshed_at = None;
    }

    pub fn budget_claim(&self, account: usize) -> BudgetClaim {
        self.budget_claims.get(&account).copied().unwrap_or_default()
    }

    #[inline]
    pub fn update_load(
        &mut self,
        now: Tick,
        policy: &SchedulingPolicy,
        association: usize,
        old: &JobLoad,
        new: &JobLoad,
    ) {
        let association = &mut self.associations[association];
        association.update_load(now, old, new);
        if old.held.budget_claim != new.held.budget_claim {
            for account in policy.account_ancestry(association.account) {
                self.budget_claims
                    .entry(account)
                    .or_default()
                    .replace(&old.held.budget_claim, &new.held.budget_claim);
            }
        }
    }

    pub fn load_usage(&mut self, policy: &SchedulingPolicy, history: &UsageHistory) {
        for (key @ (account, uid), consumed) in &history.consumed {
            let Some(account) = policy.find_account(account) else { continue };
            let at = self.ensure_association(account, *uid);
            self.associations[at].saved_usage = *consumed;
            self.associations[at].saved_gpu_ms = history.gpu_ms.get(key).copied().unwrap_or(0);
        }
    }

    /// Moves an association's unsaved usage, less a refund, to its saved usage. Returns the record of that.
    pub fn charge(
        &mut self,
        now: Tick,
        policy: &SchedulingPolicy,
        association: usize,
        [refund_ms, refund_gpu_ms, refund_fair_share_ms]: [u64; 3],
    ) -> ClusterRecord {
        let association = &mut self.associations[association];
        let mut consumed = association.usage_at(now, policy.half_life_ns);
        let gpu_ms = association.total_usage(now).gpu_ms.saturating_sub(refund_gpu_ms);
        consumed.recent_ms = consumed.recent_ms.saturating_sub(refund_fair_share_ms);
        consumed.total_ms = consumed.total_ms.saturating_sub(refund_ms);
        association.saved_usage = consumed;
        association.saved_gpu_ms = gpu_ms;
        association.unsaved = [0; 3];
        association.since = now;
        let account = policy.accounts[association.account].name.clone();
        let uid = association.uid;
        ClusterRecord::Charged { account, uid, consumed, gpu_ms }
    }

    /// Finds or creates an association, and returns its index.
    pub fn ensure_association(&mut self, account: usize, uid: u32) -> usize {
        *self.association_by_key.entry((account, uid)).or_insert_with(|| {
            self.refreshed_at = None;
            self.associations.push(UsageAssociation { uid, account, ..UsageAssociation::default() });
            self.associations.len() - 1
        })
    }

    /// Computes each association's fair-share factor. Associations are sorted by recent usage per share, from the top
    /// of the account tree down; the factor is the fraction of other associations with jobs that do not come earlier.
    pub fn refresh(&mut self, now: Tick, policy: &SchedulingPolicy) {
        self.refreshed_at = Some(now);
        self.account_usage_ms = vec![(0, 0); policy.accounts.len()];
        let mut paths = Vec::with_capacity(self.associations.len());
        for association in &self.associations {
            let own = association.usage_at(now, policy.half_life_ns);
            for account in policy.account_ancestry(association.account) {
                let (recent, total) = self.account_usage_ms[account];
                self.account_usage_ms[account] =
                    (recent.saturating_add(own.recent_ms), total.saturating_add(own.total_ms));
            }
            paths.push(vec![
                own.recent_ms.div_ceil(policy.shares_of_user(association.account, association.uid)),
            ]);
        }
        let mut active = Vec::new();
        for (association, path) in self.associations.iter().zip(&mut paths) {
            for account in policy.account_ancestry(association.account) {
                let (recent_ms, _) = self.account_usage_ms[account];
                path.insert(0, recent_ms.div_ceil(policy.accounts[account].shares.max(1)));
            }
            // Without usage, the depth in the tree makes no difference.
            while path.pop_if(|last| *last == 0).is_some() {}
            if association.jobs > 0 {
                active.push(path.clone());
            }
        }
        active.sort_unstable();
        for (association, path) in self.associations.iter_mut().zip(&paths) {
            let others = active.len() - usize::from(association.jobs > 0);
            association.fair_share_permille =
                1000 - (1000 * active.partition_point(|other| other < path) / others.max(1)) as u64;
        }
    }
}

/// How fast an association's usage grows, in thousandths: of cores, of GPUs, and of cores in fair share.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct UsageRates(pub [u64; 3]);

impl UsageRates {
    pub fn new(held: BilledResources, weights: ChargeWeights, policy: &SchedulingPolicy) -> Self {
        let of_gpus = if weights.per_gpu.is_none() { held.gpus_milli * policy.cores_per_gpu } else { 0 };
        Self([held.billing_milli, held.gpus_milli, held.billing_milli + of_gpus])
    }

    /// The part for some of a job's cores.
    pub fn part(self, cores: u64, all_cores: u64) -> Self {
        if cores >= all_cores { self } else { Self(self.0.map(|rate| mul_div(rate, cores, all_cores))) }
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn usage_halves_every_half_life() {
        let after = |age| super::apply_half_life_decay(100_000, age, 1000);
        assert_eq!(
            [0, 500, 999, 1000, 3000, u64::MAX].map(after),
            [100_000, 70_710, 50_034, 50_000, 12_500, 0]
        );
    }
}
