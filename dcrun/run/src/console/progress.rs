//! A job's progress, as numbers and as text.

use dc_model::format::{count_with_noun, format_count, format_duration, format_percent, plural};

/// A snapshot of a job's progress.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct JobProgress {
    /// Whether each rank has one subtask.
    pub has_one_subtask_per_rank: bool,
    /// Whether the counts are of items (`--items`) rather than subtasks. A total of 0 then means unknown.
    pub counts_items: bool,
    /// Whether the share that is done is that of the time, where that is less than the share of the cells.
    pub is_measured_in_time: bool,
    pub done: u64,
    pub total: u64,
    pub running: u64,
    /// Subtasks that failed permanently.
    pub failed: u64,
    /// Cells done, with those that running subtasks report.
    pub cells_done: u64,
    pub cells_total: u64,
    /// Predicted time to the end, in ns, if there is a prediction.
    pub left_ns: Option<u64>,
    /// Time to the nearest time limit, in ns.
    pub limit_ns: Option<u64>,
    /// Failed attempts that were started again.
    pub restarts: u64,
    /// Time since the start of this run, in ns.
    pub elapsed_ns: u64,
}

impl JobProgress {
    /// The word for what the progress counts: "ranks", or "subtasks" if a rank runs several.
    fn counted_noun(&self) -> &'static str {
        if self.has_one_subtask_per_rank {
            plural(self.total, "rank", "ranks")
        } else {
            plural(self.total, "subtask", "subtasks")
        }
    }

    /// Whether cells carry more information than the number of subtasks.
    fn has_cells(&self) -> bool {
        self.cells_total > self.total
    }

    /// The time so far and the expected time of the run, if those say how far it has come.
    fn time_share(&self) -> Option<(u64, u64)> {
        let run_ns = self.elapsed_ns.saturating_add(self.left_ns?);
        let is_behind_cells = u128::from(self.elapsed_ns) * u128::from(self.cells_total)
            < u128::from(self.cells_done) * u128::from(run_ns);
        if self.is_measured_in_time && is_behind_cells && self.done < self.total {
            Some((self.elapsed_ns, run_ns))
        } else {
            None
        }
    }

    /// How far the job has come, as a part and its whole.
    pub(crate) fn share_done(&self) -> (u64, u64) {
        self.time_share().unwrap_or((self.cells_done, self.cells_total))
    }

    fn percent_done(&self) -> String {
        match self.time_share() {
            Some((elapsed_ns, run_ns)) => format!("{} of the time", format_percent(elapsed_ns, run_ns)),
            None => format_percent(self.cells_done, self.cells_total),
        }
    }

    fn append_time_and_failures(&self, out: &mut String) {
        if let Some(left) = self.left_ns.filter(|_| self.done < self.total) {
            out.push_str(&format!(", about {} left", format_duration(left)));
            if let Some(limit) = self.limit_ns.filter(|limit| *limit < left) {
                out.push_str(&format!(", but the time limit is in {}", format_duration(limit)));
            }
        }
        if self.restarts > 0 {
            out.push_str(&format!(", {} {}", self.restarts, plural(self.restarts, "restart", "restarts")));
        }
        if self.failed > 0 {
            out.push_str(&format!(", {} failed", self.failed));
        }
    }

    fn items_line(&self) -> String {
        let mut out = match self.total {
            0 => format!("{} answered", count_with_noun(self.done, "item", "items")),
            total => {
                format!(
                    "{}, {} of {} items answered",
                    format_percent(self.done, total),
                    format_count(self.done),
                    format_count(total)
                )
            }
        };
        self.append_time_and_failures(&mut out);
        out
    }

    #[must_use]
    pub(crate) fn progress_line(&self) -> String {
        if self.counts_items {
            return self.items_line();
        }
        let mut out = format!("{} of {} {} done", self.done, self.total, self.counted_noun());
        if self.has_cells() {
            let (done, total) = (self.cells_done, self.cells_total);
            out.push_str(&format!(
                ", {} of {} cells ({})",
                format_count(done),
                format_count(total),
                self.percent_done()
            ));
        }
        self.append_time_and_failures(&mut out);
        out
    }

    /// The text shown beside the progress bar.
    #[must_use]
    pub(crate) fn bar_message(&self) -> String {
        if self.counts_items {
            return self.items_line();
        }
        let mut out =
            format!("{}, {}/{} {}", self.percent_done(), self.done, self.total, self.counted_noun());
        if self.has_cells() {
            out.push_str(&format!(
                ", {}/{} cells",
                format_count(self.cells_done),
                format_count(self.cells_total)
            ));
        }
        self.append_time_and_failures(&mut out);
        out
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dynamic_split_with_dear_last_cells_shows_its_share_of_the_time() {
        let progress = JobProgress {
            is_measured_in_time: true,
            done: 8,
            total: 9,
            cells_done: 995,
            cells_total: 1000,
            elapsed_ns: 180_000_000_000,
            left_ns: Some(120_000_000_000),
            ..JobProgress::default()
        };
        assert_eq!(
            progress.progress_line(),
            "8 of 9 subtasks done, 995 of 1,000 cells (60 % of the time), about 2:00 left"
        );
    }

    #[test]
    fn progress_line_shows_only_known_figures() {
        let mut p = JobProgress {
            done: 1,
            total: 4,
            cells_done: 1,
            cells_total: 4,
            has_one_subtask_per_rank: true,
            ..JobProgress::default()
        };
        assert_eq!(p.progress_line(), "1 of 4 ranks done");
        p = JobProgress {
            cells_done: 1_500,
            cells_total: 3_000,
            left_ns: Some(65_000_000_000),
            restarts: 1,
            ..p
        };
        assert_eq!(
            p.progress_line(),
            "1 of 4 ranks done, 1,500 of 3,000 cells (50 %), about 1:05 left, 1 restart"
        );
        assert_eq!(p.bar_message(), "50 %, 1/4 ranks, 1,500/3,000 cells, about 1:05 left, 1 restart");
        let limited = |s: u64| JobProgress { limit_ns: Some(s * 1_000_000_000), ..p }.bar_message();
        assert!(
            limited(64).contains("1:05 left, but the time limit is in 1:04")
                && limited(65) == p.bar_message()
        );
        p = JobProgress { has_one_subtask_per_rank: false, failed: 2, restarts: 0, done: 4, ..p };
        assert_eq!(p.progress_line(), "4 of 4 subtasks done, 1,500 of 3,000 cells (50 %), 2 failed");
    }
}
