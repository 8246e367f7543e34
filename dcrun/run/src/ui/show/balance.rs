//! How balanced a job is, in one or two lines.

use crate::prepare::plan::JobPlan;
use dc_model::format::{count_with_noun, format_count};

/// Formats the balance and predicted efficiency of a job whose subtasks have costs, and a better number of blocks if
/// there is one.
#[must_use]
pub(crate) fn balance_lines(plan: &JobPlan, subtasks: u32) -> Vec<String> {
    if plan.is_dynamic {
        let [cells, blocks] = [(plan.cells_total, "cell", "cells"), (subtasks.into(), "block", "blocks")]
            .map(|(count, one, more)| count_with_noun(count, one, more));
        return vec![format!("{cells} in {blocks} at first, cut further while the job runs")];
    }
    let runs = plan.assignments.iter().flatten().count() as u64;
    let mut head = count_with_noun(u64::from(subtasks), "subtask", "subtasks");
    if runs < u64::from(subtasks) {
        head.push_str(&format!(" ({} without cells, never run)", format_count(u64::from(subtasks) - runs)));
    }
    let mut lines = vec![format!(
        "{head}, {}, balance {:.3} (max/mean{}), predicted efficiency {:.1} % at {} at a time{}",
        count_with_noun(plan.cells_total, "cell", "cells"),
        plan.balance,
        if plan.is_by_time { " of measured times" } else { "" },
        plan.efficiency * 100.0,
        plan.slots.min(u32::try_from(runs).unwrap_or(u32::MAX)),
        evened_out_note(plan.balance, plan.efficiency),
    )];
    if let Some(parts) = plan.better_split {
        lines.push(format!("{parts} blocks would end sooner: --split {parts}"));
    }
    lines
}

/// Explains an efficiency that subtasks of this balance could not reach side by side; else empty.
#[must_use]
pub(crate) fn evened_out_note(balance: f64, efficiency: f64) -> &'static str {
    if balance * efficiency > 1.1 { ", as unequal subtasks take turns on the cores" } else { "" }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn balance_summary_has_at_most_two_lines() {
        let mut plan = JobPlan {
            cores: 48,
            ranks: 64,
            slots: 48,
            cells_total: 660_000,
            balance: 1.0071,
            makespan: 20_000,
            efficiency: 0.6666,
            better_split: Some(96),
            forecast: None,
            assignments: vec![Some((0, 0)); 64],
            ..JobPlan::default()
        };
        assert_eq!(
            balance_lines(&plan, 64),
            [
                "64 subtasks, 660,000 cells, balance 1.007 (max/mean), predicted efficiency 66.7 % at 48 at a time",
                "96 blocks would end sooner: --split 96",
            ]
        );
        plan.better_split = None;
        plan.assignments[0] = None;
        assert!(balance_lines(&plan, 64)[0].starts_with("64 subtasks (1 without cells, never run), "));
        assert_eq!(balance_lines(&plan, 64).len(), 1);
        (plan.balance, plan.efficiency) = (1.778, 1.0);
        assert!(
            balance_lines(&plan, 64)[0].ends_with("at a time, as unequal subtasks take turns on the cores")
        );
    }
}
