//! A job's progress, as numbers and as text.

use super::amount::{count, counted, duration, percent, plural};

/// A snapshot of a job's progress.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Progress {
    /// Whether each rank has one subtask.
    pub one_each: bool,
    /// Whether the numbers are of items; then a total of 0 is unknown.
    pub counts_items: bool,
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

impl Progress {
    /// The unit that is shown: ranks, or subtasks where a rank takes several.
    fn unit(&self) -> &'static str {
        if self.one_each {
            plural(self.total, "rank", "ranks")
        } else {
            plural(self.total, "subtask", "subtasks")
        }
    }

    /// Whether cells carry more information than the number of subtasks.
    fn has_cells(&self) -> bool {
        self.cells_total != self.total
    }

    fn tail(&self, out: &mut String) {
        if let Some(left) = self.left_ns.filter(|_| self.done < self.total) {
            out.push_str(&format!(", about {} left", duration(left)));
            if let Some(limit) = self.limit_ns.filter(|limit| *limit < left) {
                out.push_str(&format!(", but the time limit is in {}", duration(limit)));
            }
        }
        if self.restarts > 0 {
            out.push_str(&format!(", {} {}", self.restarts, plural(self.restarts, "restart", "restarts")));
        }
        if self.failed > 0 {
            out.push_str(&format!(", {} failed", self.failed));
        }
    }

    fn of_items(&self) -> String {
        let mut out = match self.total {
            0 => format!("{} answered", counted(self.done, "item", "items")),
            total => {
                format!(
                    "{} %, {} of {} items answered",
                    percent(self.done, total),
                    count(self.done),
                    count(total)
                )
            }
        };
        self.tail(&mut out);
        out
    }

    #[must_use]
    pub fn line(&self) -> String {
        if self.counts_items {
            return self.of_items();
        }
        let mut out = format!("{} of {} {} done", self.done, self.total, self.unit());
        if self.has_cells() {
            let (done, total) = (self.cells_done, self.cells_total);
            out.push_str(&format!(
                ", {} of {} cells ({} %)",
                count(done),
                count(total),
                percent(done, total)
            ));
        }
        self.tail(&mut out);
        out
    }

    /// The text beside the bar.
    #[must_use]
    pub fn beside_bar(&self) -> String {
        if self.counts_items {
            return self.of_items();
        }
        let mut out = format!(
            "{} %, {}/{} {}",
            percent(self.cells_done, self.cells_total),
            self.done,
            self.total,
            self.unit()
        );
        if self.has_cells() {
            out.push_str(&format!(", {}/{} cells", count(self.cells_done), count(self.cells_total)));
        }
        self.tail(&mut out);
        out
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_say_what_is_known() {
        let mut p = Progress {
            done: 1,
            total: 4,
            cells_done: 1,
            cells_total: 4,
            one_each: true,
            ..Progress::default()
        };
        assert_eq!(p.line(), "1 of 4 ranks done");
        p = Progress {
            cells_done: 1_500,
            cells_total: 3_000,
            left_ns: Some(65_000_000_000),
            restarts: 1,
            ..p
        };
        assert_eq!(p.line(), "1 of 4 ranks done, 1,500 of 3,000 cells (50 %), about 1:05 left, 1 restart");
        assert_eq!(p.beside_bar(), "50 %, 1/4 ranks, 1,500/3,000 cells, about 1:05 left, 1 restart");
        let limited = |s: u64| Progress { limit_ns: Some(s * 1_000_000_000), ..p }.beside_bar();
        assert!(
            limited(64).contains("1:05 left, but the time limit is in 1:04") && limited(65) == p.beside_bar()
        );
        p = Progress { one_each: false, failed: 2, restarts: 0, done: 4, ..p };
        assert_eq!(p.line(), "4 of 4 subtasks done, 1,500 of 3,000 cells (50 %), 2 failed");
    }
}
