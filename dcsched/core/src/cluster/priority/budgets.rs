//! Budgets of accounts, for their charge and their GPU time. Usage is never reset: a period counts from the totals
//! that each association had at its start.

use super::fair_share::{HOUR_MS, UsageAssociation};
use super::pending_queues::Subqueue;
use super::policy::{AccountPolicy, SiteCalendar};
use super::queue_index::QueueIndex;
use crate::cluster::PendingReason;
use crate::cluster::state::history::UsageHistory;
use dc_model::Tick;
use dc_model::cluster::{BudgetPeriod, BudgetUsage, ClusterRecord};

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
    pub(super) fn unrecorded_period(&self, history: &UsageHistory, now: Tick) -> Option<ClusterRecord> {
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

fn exhausted_budget_text(account: &AccountPolicy, hours: u64, unit: &str, key: &str) -> String {
    let period = match account.budget_period {
        Some(period) => format!(" of this {}", period.as_str()),
        None => String::new(),
    };
    format!("account {} has used its {hours} {unit}-hours{period} (accounts.{key} in dc.toml)", account.name)
}

impl QueueIndex {
    /// An association's usage in the current period, or in total.
    pub(crate) fn usage_in_period(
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

    pub(super) fn compute_budget_usage(&mut self, history: &UsageHistory) {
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

    /// The exhausted budget that blocks a job of a subqueue, if there is one.
    pub(crate) fn exhausted_budget(
        &self,
        subqueue: &Subqueue,
        needs_gpus: impl Fn() -> bool,
    ) -> Option<PendingReason> {
        for at in self.policy().account_ancestry(self.association(subqueue.association).account) {
            let account = &self.policy().accounts[at];
            let Some(used) = self.fair_share.budget_usage(at) else { continue };
            if let Some(hours) = account.budget
                && used.charge_ms / HOUR_MS >= hours
                && !self.policy().queues[subqueue.queue].charge_weights.is_free()
            {
                let text = exhausted_budget_text(account, hours, "core", "budget");
                return Some(PendingReason { code: "AssocGrpCPUMinutesLimit", text });
            }
            if let Some(hours) = account.gpu_budget
                && used.gpu_ms / HOUR_MS >= hours
                && needs_gpus()
            {
                let text = exhausted_budget_text(account, hours, "GPU", "gpu_budget");
                return Some(PendingReason { code: "AssocGrpGRESMinutes", text });
            }
        }
        None
    }
}
