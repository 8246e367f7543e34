//! Divides a step's tasks between nodes that have room for unequally many, as Slurm does.

/// Tasks in order, as runs of (index of the node, number of tasks).
pub type TaskRuns = Vec<(u32, u32)>;

/// Gives each node one, and then each in turn up to the next multiple of `plane`, as far as it has room. `None` if the
/// nodes have too little room, or one gets none.
#[must_use]
pub fn deal(mut left: u32, room: &[u32], plane: u32) -> Option<Vec<u32>> {
    let (mut counts, mut level) = (vec![0; room.len()], 1u32);
    let mut open: Vec<usize> = (0..room.len()).collect();
    while left > 0 {
        open.retain(|at| counts[*at] < room[*at]);
        if open.is_empty() {
            return None;
        }
        for at in &open {
            let more = (level.min(room[*at]) - counts[*at]).min(left);
            counts[*at] += more;
            left -= more;
        }
        level = level.saturating_add(1).checked_next_multiple_of(plane.max(1)).unwrap_or(u32::MAX);
    }
    counts.iter().all(|count| *count > 0).then_some(counts)
}

/// Deals tasks to the `count` nodes with the most room. Returns the indices of those nodes, and their tasks.
#[must_use]
pub fn deal_to_largest(tasks: u32, room: &[u32], count: usize, plane: u32) -> Option<(Vec<usize>, TaskRuns)> {
    let mut largest: Vec<usize> = (0..room.len()).collect();
    largest.sort_by_key(|at| std::cmp::Reverse(room[*at]));
    let mut largest = largest.get(..count)?.to_vec();
    largest.sort_unstable();
    let counts = deal(tasks, &largest.iter().map(|at| room[*at]).collect::<Vec<_>>(), plane)?;
    Some((largest, order_tasks(&counts, plane)))
}

/// The runs of tasks that are on these nodes. Nodes are indexed in the order in which they first appear.
#[must_use]
pub fn runs_on_nodes(node_of_task: &[u32]) -> TaskRuns {
    let mut indices = std::collections::BTreeMap::new();
    let run = |same: &[u32]| {
        let next = indices.len() as u32;
        (*indices.entry(same[0]).or_insert(next), same.len() as u32)
    };
    node_of_task.chunk_by(|a, b| a == b).map(run).collect()
}

/// Orders the tasks of nodes: `plane` of them for each node in turn, or with 0 all.
#[must_use]
pub fn order_tasks(counts: &[u32], plane: u32) -> TaskRuns {
    let mut left: TaskRuns = (0..).zip(counts.iter().copied()).collect();
    let mut runs = TaskRuns::new();
    while !left.is_empty() {
        left.retain_mut(|(node, tasks)| {
            let taken = if plane == 0 { *tasks } else { plane.min(*tasks) };
            append_run(&mut runs, *node, taken);
            *tasks -= taken;
            *tasks > 0
        });
    }
    runs
}

pub fn append_run(runs: &mut TaskRuns, node: u32, tasks: u32) {
    match runs.last_mut().filter(|last| last.0 == node) {
        Some(last) => last.1 += tasks,
        None => runs.push((node, tasks)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tasks_are_dealt_as_far_as_nodes_have_room() {
        let dealt = [5, 13, 15, 2].map(|tasks| deal(tasks, &[4, 8, 2], 0));
        assert_eq!(dealt, [Some(vec![2, 2, 1]), Some(vec![4, 7, 2]), None, None]);
        assert_eq!([5, 9].map(|tasks| deal(tasks, &[8, 8, 8], 4).unwrap()), [[3, 1, 1], [4, 4, 1]]);
        assert_eq!(runs_on_nodes(&[7, 7, 3, 7]), [(0, 2), (1, 1), (0, 1)]);
        assert_eq!(order_tasks(&[2, 4, 1], 1), [(0, 1), (1, 1), (2, 1), (0, 1), (1, 3)]);
    }
}
