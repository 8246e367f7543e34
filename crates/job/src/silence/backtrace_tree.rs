//! Merges backtraces from their outermost frames inward. Equal ones are printed once, and ranks that poll at
//! different depths of a library still share the frames of their program.

use dc_model::cluster::data::ThreadBacktrace;
use dc_model::syntax::hostlist::natural_sort_key;
use std::collections::{BTreeMap, BTreeSet};

/// The maximum number of hosts named in a list. The rest are only counted.
const NAMED_HOSTS_MAX: usize = 4;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
struct BacktraceProcess<'a> {
    rank: u32,
    subtask: u32,
    host: &'a str,
    pid: u32,
}

#[derive(Default, Debug)]
struct BacktraceBranch<'a> {
    processes: BTreeSet<BacktraceProcess<'a>>,
    callees: BTreeMap<String, BacktraceBranch<'a>>,
}

#[derive(Default, Debug)]
pub struct BacktraceTree<'a> {
    /// The root branches, keyed by whether they hold non-main threads, and by program.
    roots: BTreeMap<(bool, String), BacktraceBranch<'a>>,
    pub has_errors: bool,
}

impl<'a> BacktraceTree<'a> {
    pub fn is_empty(&self) -> bool {
        self.roots.is_empty()
    }

    pub fn add_backtrace(&mut self, host: &'a str, backtrace: ThreadBacktrace) {
        let ThreadBacktrace { rank, subtask, pid, program, is_main, frames, error } = backtrace;
        let process = BacktraceProcess { rank: rank.0, subtask: subtask.0, host, pid };
        let error = (!error.is_empty()).then(|| format!("[no backtrace: {error}]"));
        self.has_errors |= error.is_some();
        let mut branch = self.roots.entry((!is_main, program)).or_default();
        branch.processes.insert(process);
        for frame in frames.into_iter().rev().chain(error) {
            branch = branch.callees.entry(frame).or_default();
            branch.processes.insert(process);
        }
    }

    pub fn render_lines(&self, title: &str) -> Vec<String> {
        let all = || self.roots.values().flat_map(|root| &root.processes);
        let count = all().map(|it| it.rank).collect::<BTreeSet<_>>().len();
        let s = if count == 1 { "" } else { "s" };
        let mut lines =
            vec![format!("{title}: {count} rank{s} on {}", format_hosts(all().map(|it| it.host)))];
        for ((is_other_thread, program), root) in &self.roots {
            let threads = if *is_other_thread { ", other threads" } else { "" };
            lines.extend([String::new(), format!("{}: {program}{threads}", root.format_header())]);
            root.append_lines(1, &mut lines);
        }
        lines
    }
}

impl BacktraceBranch<'_> {
    fn format_header(&self) -> String {
        let ranks: BTreeSet<u32> = self.processes.iter().map(|it| it.rank).collect();
        let subtasks: BTreeSet<u32> = self.processes.iter().map(|it| it.subtask).collect();
        let s = if ranks.len() == 1 { "" } else { "s" };
        let mut header = format!("rank{s} {}", format_ranges(&ranks));
        if self.processes.iter().any(|it| it.rank != it.subtask) {
            header += &format!(" (subtask{s} {})", format_ranges(&subtasks));
        }
        header += &format!(" on {}", format_hosts(self.processes.iter().map(|it| it.host)));
        if let (1, Some(only)) = (self.processes.len(), self.processes.first()) {
            header += &format!(", pid {}", only.pid);
        }
        header
    }

    fn append_lines(&self, depth: usize, lines: &mut Vec<String>) {
        let mut inner: Vec<_> = self.callees.iter().collect();
        inner.sort_by_key(|(_, branch)| branch.processes.first());
        for (frame, branch) in inner {
            let is_fork = self.callees.len() > 1 || branch.processes != self.processes;
            if is_fork {
                lines.push(format!("{}{}:", "  ".repeat(depth), branch.format_header()));
            }
            let depth = depth + usize::from(is_fork);
            lines.push(format!("{}{frame}", "  ".repeat(depth)));
            branch.append_lines(depth, lines);
        }
    }
}

/// Formats numbers as ranges, such as `0-3,7`.
pub(super) fn format_ranges(numbers: &BTreeSet<u32>) -> String {
    let numbers: Vec<u32> = numbers.iter().copied().collect();
    let runs = numbers.chunk_by(|a, b| a + 1 == *b).map(|run| match run {
        [first, .., last] => format!("{first}-{last}"),
        _ => run.iter().map(u32::to_string).collect(),
    });
    runs.collect::<Vec<_>>().join(",")
}

pub fn format_hosts<'a>(names: impl Iterator<Item = &'a str>) -> String {
    let mut names: Vec<&str> = names.collect::<BTreeSet<_>>().into_iter().collect();
    names.sort_by_cached_key(|name| natural_sort_key(name));
    match names.split_at_checked(NAMED_HOSTS_MAX) {
        Some((first, rest)) if !rest.is_empty() => format!("{} and {} more", first.join(","), rest.len()),
        _ => names.join(","),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dc_model::{Rank, SubtaskId};

    #[test]
    fn common_frames_are_printed_once() {
        let mut tree = BacktraceTree::default();
        for (rank, host, is_main, frames) in [
            (3, "n10", true, "poll barrier main"),
            (0, "n2", true, "poll barrier main"),
            (1, "n2", true, "recv main"),
            (2, "n10", true, "barrier main"),
            (0, "n2", false, "idle"),
            (1, "n2", false, "idle"),
        ] {
            let (program, error) = ("ring".to_owned(), String::new());
            let (subtask, pid, frames) =
                (SubtaskId(rank), 100 + rank, frames.split(' ').map(Into::into).collect());
            tree.add_backtrace(
                host,
                ThreadBacktrace { rank: Rank(rank), subtask, pid, program, is_main, frames, error },
            );
        }
        let expected = "job 1: 4 ranks on n2,n10\n
ranks 0-3 on n2,n10: ring
  main
  ranks 0,2-3 on n2,n10:
    barrier
    ranks 0,3 on n2,n10:
      poll
  rank 1 on n2, pid 101:
    recv

ranks 0-1 on n2: ring, other threads
  idle";
        assert_eq!(tree.render_lines("job 1").join("\n"), expected);
    }
}
