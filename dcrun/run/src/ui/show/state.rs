//! Formats the status shown at the first Ctrl-C: the job's progress and its running ranks.

use crate::console::progress::JobProgress;
use dc_model::format::{format_count, format_duration};
use dc_model::{Attempt, Rank, SubtaskId};

/// The most running ranks that the status after Ctrl-C lists.
const LISTED_RANKS_MAX: usize = 20;

#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct RunningRankRow {
    pub rank: Rank,
    pub subtask: SubtaskId,
    /// The subtask's name, where it has one.
    pub name: Option<String>,
    pub attempt: Attempt,
    /// Cells done, if the rank reports them.
    pub cells_done: Option<u64>,
    pub cells: u64,
    /// Run time so far, in ns.
    pub ran_ns: u64,
}

#[must_use]
pub(crate) fn rank_status_lines(progress: &JobProgress, rows: &[RunningRankRow]) -> Vec<String> {
    let mut lines = vec![format!(
        "{}, {} running, after {}",
        progress.progress_line(),
        progress.running,
        format_duration(progress.elapsed_ns)
    )];
    for row in rows.iter().take(LISTED_RANKS_MAX) {
        let name = row.name.as_deref().map(|name| format!(" {name}")).unwrap_or_default();
        if progress.cells_total <= progress.total && !progress.has_one_subtask_per_rank {
            let ran = format_duration(row.ran_ns);
            lines.push(format!("subtask {}{name}, attempt {}, for {ran}", row.subtask, row.attempt));
            continue;
        }
        let cells = match row.cells_done {
            Some(done) => format!("{} of {} cells", format_count(done), format_count(row.cells)),
            None => {
                format!(
                    "{} {}",
                    format_count(row.cells),
                    dc_model::format::plural(row.cells, "cell", "cells")
                )
            }
        };
        lines.push(format!(
            "rank {}: subtask {}{name}, attempt {}, {cells}, for {}",
            row.rank,
            row.subtask,
            row.attempt,
            format_duration(row.ran_ns)
        ));
    }
    if rows.len() > LISTED_RANKS_MAX {
        lines.push(format!("and {} more", rows.len() - LISTED_RANKS_MAX));
    }
    lines.push("Ctrl-C twice within a second stops the job".to_owned());
    lines
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn status_lists_at_most_twenty_ranks() {
        let progress = JobProgress {
            total: 30,
            cells_total: 30,
            running: 25,
            has_one_subtask_per_rank: true,
            ..JobProgress::default()
        };
        let row = |rank| RunningRankRow {
            rank: Rank(rank),
            subtask: SubtaskId(rank),
            name: None,
            attempt: Attempt(1),
            cells_done: (rank == 0).then_some(3),
            cells: 1000,
            ran_ns: 65_000_000_000,
        };
        let rows: Vec<_> = (0..25).map(row).collect();
        let lines = rank_status_lines(&progress, &rows);
        assert_eq!(lines[0], "0 of 30 ranks done, 25 running, after 0.0 s");
        assert_eq!(lines[1], "rank 0: subtask 0, attempt 1, 3 of 1,000 cells, for 1:05");
        assert_eq!(lines[2], "rank 1: subtask 1, attempt 1, 1,000 cells, for 1:05");
        assert_eq!(lines[21], "and 5 more");
        assert_eq!(lines.len(), 23);
    }
}
