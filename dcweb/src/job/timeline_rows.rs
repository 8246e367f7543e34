//! The rows of a timeline: one for each core that a job has used.
//!
//! The CPUs of an attempt are unknown if it is not pinned, or was launched before the watching began. It then takes any
//! free rows of its node, so that no core is drawn twice.

use dc_model::{CpuSet, Rank};
use serde::Serialize;
use std::collections::{BTreeMap, BTreeSet};
use utoipa::ToSchema;

/// The maximum number of CPUs per requested core with which an attempt still counts as pinned.
const THREADS_PER_CORE_MAX: usize = 4;

#[derive(Serialize, ToSchema)]
pub struct Row {
    node: String,
    cpu: Option<u32>,
    /// Set if the CPU is unknown and only one rank has run there.
    rank: Option<u32>,
    label: String,
}

#[derive(Debug)]
struct CoreRow {
    /// The CPUs that all pinned attempts of this row had in common; empty before the first.
    cpus: CpuSet,
    /// The rank of the newest attempt.
    rank: Rank,
    has_one_rank: bool,
    /// The attempts that run here: the subtasks of a gang's rank run at once.
    running: u32,
}

#[derive(Debug, Default)]
pub struct TimelineRows {
    rows: Vec<CoreRow>,
    /// Indices into `rows`, by node number.
    of_node: BTreeMap<u32, Vec<u32>>,
    /// The CPUs that pinned attempts have had on each node.
    seen_cpus: BTreeMap<u32, BTreeSet<u32>>,
}

impl TimelineRows {
    /// Chooses the rows of a launched attempt. They are in use until [`TimelineRows::release`].
    pub fn take(&mut self, node: u32, rank: Rank, cpus: &CpuSet, cores: u32) -> Vec<u32> {
        let cores = cores.max(1) as usize;
        if cores > 1 && cpus.len() == cores {
            return cpus.iter().flat_map(|cpu| self.take(node, rank, &CpuSet::from_iter([cpu]), 1)).collect();
        }
        let is_pinned = (1..=cores * THREADS_PER_CORE_MAX).contains(&cpus.len());
        let of_node = self.of_node.entry(node).or_default();
        // Which threads form a core is unknown, but their number says how many cores have been used.
        let mut lacks_rows = true;
        if is_pinned {
            let seen = self.seen_cpus.entry(node).or_default();
            seen.extend(cpus.iter());
            lacks_rows = cores == 1 || of_node.len() * cpus.len() < seen.len() * cores;
        }
        let preference = |row: &CoreRow| match (row.running > 0, row.rank == rank) {
            // An attempt is launched ahead, while the one before it still runs on its core.
            (is_running, is_same_rank) if is_pinned && row.cpus.intersects(cpus) => {
                Some(if is_running && !is_same_rank && cores > 1 { 5 } else { 0 })
            }
            (false, _) if is_pinned && !lacks_rows => Some(4),
            _ if is_pinned && !row.cpus.is_empty() => None,
            (true, true) => Some(1),
            (true, false) => None,
            (false, is_same_rank) => Some(if is_same_rank { 2 } else { 3 }),
        };
        let mut fitting: Vec<_> =
            of_node.iter().filter_map(|&at| Some((preference(&self.rows[at as usize])?, at))).collect();
        fitting.sort_unstable();
        let mut taken: Vec<_> = fitting.into_iter().map(|(_, at)| at).take(cores).collect();
        while taken.len() < cores {
            taken.push(self.rows.len() as u32);
            of_node.push(self.rows.len() as u32);
            self.rows.push(CoreRow { cpus: CpuSet::new(), rank, has_one_rank: true, running: 0 });
        }
        for &at in &taken {
            let row = &mut self.rows[at as usize];
            if is_pinned {
                row.cpus = if row.cpus.intersects(cpus) { row.cpus.intersection(cpus) } else { cpus.clone() };
            }
            row.has_one_rank &= row.rank == rank;
            (row.rank, row.running) = (rank, row.running + 1);
        }
        taken
    }

    pub fn release(&mut self, rows: &[u32]) {
        rows.iter().for_each(|at| self.rows[*at as usize].running -= 1);
    }

    /// Returns the rows by node and CPU, and the position among them of each row that [`TimelineRows::take`] has given.
    pub fn in_display_order(&self, node_name: impl Fn(u32) -> String) -> (Vec<Row>, Vec<u32>) {
        let mut shown = Vec::new();
        let mut positions = vec![0; self.rows.len()];
        for (node, indices) in &self.of_node {
            let node = node_name(*node);
            let mut named = BTreeSet::new();
            let place = |&at: &u32| {
                let row = &self.rows[at as usize];
                // The rows of an attempt with several cores have the same CPUs.
                let cpu = row.cpus.iter().find(|cpu| named.insert(*cpu)).or(row.cpus.first());
                let rank = if cpu.is_none() && row.has_one_rank { Some(row.rank.0) } else { None };
                (cpu.is_none(), cpu, rank, at)
            };
            for (_, cpu, rank, at) in indices.iter().map(place).collect::<BTreeSet<_>>() {
                positions[at as usize] = shown.len() as u32;
                let label = match (cpu, rank) {
                    (Some(cpu), _) => format!("{node} cpu {cpu}"),
                    (_, Some(rank)) => format!("{node} rank {rank}"),
                    _ => node.clone(),
                };
                shown.push(Row { node: node.clone(), cpu, rank, label });
            }
        }
        (shown, positions)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn labels(rows: &TimelineRows) -> Vec<String> {
        rows.in_display_order(|_| "n".to_owned()).0.into_iter().map(|row| row.label).collect()
    }

    #[test]
    fn a_core_has_one_row_whether_or_not_its_cpus_are_known() {
        let mut rows = TimelineRows::default();
        let unknown = [0, 1].map(|rank| rows.take(1, Rank(rank), &CpuSet::new(), 1));
        assert_eq!(labels(&rows), ["n rank 0", "n rank 1"]);
        for (taken, cpus) in unknown.iter().zip([[2, 3], [0, 1]]) {
            rows.release(taken);
            assert_eq!(&rows.take(1, Rank(7 + cpus[0]), &CpuSet::from_iter(cpus), 1), taken);
        }
        assert_eq!(labels(&rows), ["n cpu 0", "n cpu 2"]);
        unknown.iter().for_each(|taken| rows.release(taken));
        assert_eq!(rows.take(1, Rank(0), &CpuSet::from_iter(0..4), 2).len(), 2);
        assert_eq!(labels(&rows), ["n cpu 0", "n cpu 2"]);
    }

    #[test]
    fn overlapping_launches_and_shifting_pairs_add_no_row() {
        let mut rows = TimelineRows::default();
        for (rank, cpus) in (0..).zip([&[0, 1][..], &[1, 2], &[0], &[2], &[0, 2]]) {
            let taken = rows.take(1, Rank(rank), &cpus.iter().copied().collect(), cpus.len() as u32);
            assert_eq!(taken, cpus);
        }
        assert_eq!(labels(&rows), ["n cpu 0", "n cpu 1", "n cpu 2"]);
    }

    #[test]
    fn unpinned_ranks_that_follow_each_other_share_a_row() {
        let mut rows = TimelineRows::default();
        for rank in 0..3 {
            let taken = rows.take(1, Rank(rank), &CpuSet::from_iter(0..64), 1);
            rows.release(&taken);
        }
        assert_eq!(labels(&rows), ["n"]);
    }
}
