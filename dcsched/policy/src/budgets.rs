//! Budgets of accounts, for their charge and their GPU time. Usage is never reset: a period counts from the totals
//! that each association had at its start.

use crate::fair_share::{UsageAssociation, UsageRates};
use crate::history::UsageHistory;
use crate::pending_queues::Subqueue;
use crate::pending_reason::PendingReason;
use crate::policy::{AccountPolicy, SiteCalendar};
use crate::queue_index::QueueIndex;
use dc_job::cost::mul_div;
use dc_model::Tick;
use dc_model::cluster::{BudgetPeriod, BudgetUsage, ClusterRecord};
use dcsched_fit::HeldAmounts;

const MINUTE_MS: u64 = 60_000;
const NS_PER_MS: u64 = 1_000_000;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum BudgetKind {
    Charge,
    GpuTime,
}

/// What running jobs may still use until their time limits, by [`BudgetKind`]. Claims can be added up.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct BudgetClaim {
    rates_milli: [u64; 2],
    /// The products of each rate and the end of its job in ms.
    rates_times_ends: [u128; 2],
}

impl BudgetClaim {
    pub fn until(end: Tick, rates: UsageRates) -> Self {
        let [charge, gpus, _] = rates.0;
        let rates_milli = [charge, gpus];
        Self {
            rates_milli,
            rates_times_ends: rates_milli.map(|rate| u128::from(rate) * u128::from(end / NS_PER_MS)),
        }
    }

    /// Updates a sum: subtracts one job's `old` claim and adds its `new` one.
    pub fn replace(&mut self, old: &Self, new: &Self) {
        for at in 0..2 {
            self.rates_milli[at] = self.rates_milli[at] - old.rates_milli[at] + new.rates_milli[at];
            self.rates_times_ends[at] =
                self.rates_times_ends[at] - old.rates_times_ends[at] + new.rates_times_ends[at];
        }
    }

    fn left_ms(&self, kind: BudgetKind, now: Tick) -> u64 {
        let past = u128::from(self.rates_milli[kind as usize]) * u128::from(now / NS_PER_MS);
        let left_ms = self.rates_times_ends[kind as usize].saturating_sub(past) / 1000;
        u64::try_from(left_ms).unwrap_or(u64::MAX)
    }
}

/// One budget of an account, and how much of it is used.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct AccountBudget {
    account: usize,
    kind: BudgetKind,
    minutes: u64,
    used_ms: u64,
}

impl AccountBudget {
    fn unused_ms(self) -> u64 {
        self.minutes.saturating_mul(MINUTE_MS).saturating_sub(self.used_ms)
    }

    fn slurm_reason_code(self) -> &'static str {
        match self.kind {
            BudgetKind::Charge => "AssocGrpCPUMinutesLimit",
            BudgetKind::GpuTime => "AssocGrpGRESMinutes",
        }
    }

    /// Such as "its 100 core-hours of this month (accounts.budget in dc.toml)".
    fn describe(self, account: &AccountPolicy) -> String {
        let (unit, key) = match self.kind {
            BudgetKind::Charge => ("core", "budget"),
            BudgetKind::GpuTime => ("GPU", "gpu_budget"),
        };
        let amount = if self.minutes.is_multiple_of(60) {
            format!("{} {unit}-hours", self.minutes / 60)
        } else {
            format!("{} {unit}-minutes", self.minutes)
        };
        let period = match account.budget_period {
            Some(period) => format!(" of this {}", period.as_str()),
            None => String::new(),
        };
        if account.is_made_by_command {
            return format!("its {amount}{period} (set with sacctmgr or dcctl)");
        }
        format!("its {amount}{period} (accounts.{key} in dc.toml)")
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct BudgetPeriodStart {
    pub at: Tick,
    /// A date such as 20270301. Unlike the tick it is the same for every scheduler.
    pub first_day: u32,
}

impl SiteCalendar {
    fn first_day_of(&self, period: BudgetPeriod, now: Tick) -> Option<u32> {
        let starts = self.budget_periods.get(&period)?;
        let current = starts.iter().take_while(|start| start.at <= now).last()?;
        Some(current.first_day)
    }

    /// The record for a period that has begun, and that the journal lacks.
    pub fn unrecorded_period(&self, history: &UsageHistory, now: Tick) -> Option<ClusterRecord> {
        for &period in self.budget_periods.keys() {
            let Some(first_day) = self.first_day_of(period, now) else { continue };
            let recorded_day = history.periods.get(&period).map(|start| start.first_day);
            if recorded_day != Some(first_day) {
                return Some(ClusterRecord::PeriodBegan { period, first_day });
            }
        }
        None
    }
}

impl QueueIndex {
    /// An association's usage in the current period, or in total.
    pub fn usage_in_period(
        &self,
        history: &UsageHistory,
        association: &UsageAssociation,
        period: Option<BudgetPeriod>,
    ) -> BudgetUsage {
        let total = association.total_usage(self.now());
        let Some(period) = period else { return total };
        let first_day = self.calendar().first_day_of(period, self.now());
        let Some(start) = history.periods.get(&period).filter(|start| Some(start.first_day) == first_day)
        else {
            return BudgetUsage::default();
        };
        let key = (self.policy().accounts[association.account].name.clone(), association.uid);
        let before = start.totals.get(&key).copied().unwrap_or_default();
        BudgetUsage {
            charge_ms: total.charge_ms.saturating_sub(before.charge_ms),
            gpu_ms: total.gpu_ms.saturating_sub(before.gpu_ms),
        }
    }

    pub fn compute_budget_usage(&mut self, history: &UsageHistory) {
        let mut sums = vec![BudgetUsage::default(); self.policy().accounts.len()];
        for association in self.fair_share.associations() {
            for at in self.policy().account_ancestry(association.account) {
                let own =
                    self.usage_in_period(history, association, self.policy().accounts[at].budget_period);
                sums[at].charge_ms = sums[at].charge_ms.saturating_add(own.charge_ms);
                sums[at].gpu_ms = sums[at].gpu_ms.saturating_add(own.gpu_ms);
            }
        }
        self.fair_share.set_budget_usage(sums);
    }

    /// The budgets that the jobs of a subqueue use up.
    pub fn budgets_of(&self, subqueue: &Subqueue) -> impl Iterator<Item = AccountBudget> {
        let is_free = self.policy().queues[subqueue.queue].charge_weights.is_free();
        let accounts = self.policy().account_ancestry(self.association(subqueue.association).account);
        accounts.flat_map(move |at| {
            let account = &self.policy().accounts[at];
            let used = self.fair_share.budget_usage(at).copied().unwrap_or_default();
            let both = [
                (BudgetKind::Charge, account.budget_minutes.filter(|_| !is_free), used.charge_ms),
                (BudgetKind::GpuTime, account.gpu_budget_minutes, used.gpu_ms),
            ];
            both.into_iter().filter_map(move |(kind, minutes, used_ms)| {
                Some(AccountBudget { account: at, kind, minutes: minutes?, used_ms })
            })
        })
    }

    /// The exhausted budget that blocks a job of a subqueue, if there is one.
    pub fn exhausted_budget(
        &self,
        subqueue: &Subqueue,
        needs_gpus: impl Fn() -> bool,
    ) -> Option<PendingReason> {
        let blocks = |budget: &AccountBudget| {
            budget.unused_ms() == 0 && (budget.kind == BudgetKind::Charge || needs_gpus())
        };
        let budget = self.budgets_of(subqueue).find(blocks)?;
        let account = &self.policy().accounts[budget.account];
        let text = format!("account {} has used {}", account.name, budget.describe(account));
        Some(PendingReason { code: budget.slurm_reason_code(), text })
    }

    /// What is left of a budget if the running jobs last until their time limits.
    fn unclaimed_ms(&self, budget: AccountBudget) -> u64 {
        let used_at = self.fair_share.refreshed_at().unwrap_or(self.now());
        let claimed_ms = self.fair_share.budget_claim(budget.account).left_ms(budget.kind, used_at);
        budget.unused_ms().saturating_sub(claimed_ms)
    }

    /// The most that a job of a subqueue may take under a budget, if it holds that for `limit_ns`.
    pub fn room_in_budget(&self, subqueue: &Subqueue, budget: AccountBudget, limit_ns: u64) -> HeldAmounts {
        let rate_milli = mul_div(self.unclaimed_ms(budget), 1000, limit_ns.div_ceil(NS_PER_MS).max(1));
        let affordable = |price_milli: u64| rate_milli.checked_div(price_milli).unwrap_or(u64::MAX);
        if budget.kind == BudgetKind::GpuTime {
            return HeldAmounts { gpus: affordable(1000), ..HeldAmounts::UNLIMITED };
        }
        let weights = self.policy().queues[subqueue.queue].charge_weights;
        let mem_bytes =
            if weights.per_gib == 0 { u64::MAX } else { mul_div(rate_milli, 1 << 30, weights.per_gib) };
        HeldAmounts {
            cores: affordable(weights.per_core),
            gpus: affordable(weights.per_gpu.unwrap_or(0)),
            mem_bytes,
            ..HeldAmounts::UNLIMITED
        }
    }

    /// The pending reason of a job that could use more than is left of a budget.
    pub fn short_budget_reason(&self, budget: AccountBudget) -> PendingReason {
        let account = &self.policy().accounts[budget.account];
        let tenths = self.unclaimed_ms(budget) / (6 * MINUTE_MS);
        let text = format!(
            "account {} has {}.{} hours left of {}, counting its running jobs up to their limits; \
             the job needs a shorter time limit to fit",
            account.name,
            tenths / 10,
            tenths % 10,
            budget.describe(account)
        );
        PendingReason { code: budget.slurm_reason_code(), text }
    }
}
