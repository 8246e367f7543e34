//! Slurm's job ids and count syntax, for scripts and commands that were written for Slurm.

use crate::job::Array;
use std::ops::Range;

/// Variable that equals `SLURM_JOB_ID` when that id names a dc job rather than a job of a real Slurm.
pub const DC_JOB_ID_VARIABLE: &str = "DC_SLURM_JOB_ID";
/// Environment variable set in a script that was submitted with `--no-kill`: its steps leave out the nodes that it has
/// lost.
pub const NO_KILL_VARIABLE: &str = "DC_JOB_NO_KILL";
/// Variable with the number of a script's GPUs on each of its nodes, written like `SLURM_JOB_CPUS_PER_NODE`.
pub const GPUS_BY_NODE_VARIABLE: &str = "DC_JOB_GPUS_PER_NODE";
/// Variable with a script's `--gres`.
pub const JOB_GRES_VARIABLE: &str = "SLURM_JOB_GRES";
/// The name of the partition of a site without queues.
pub const DEFAULT_PARTITION: &str = "main";
/// The Slurm commands that dcrun emulates.
pub const EMULATED_COMMANDS: [&str; 17] = [
    "sacct", "sacctmgr", "salloc", "sattach", "sbatch", "sbcast", "scancel", "scontrol", "sdiag", "seff",
    "sinfo", "sprio", "squeue", "sreport", "srun", "sshare", "sstat",
];

/// The job numbers of arrays' tasks. No job has one of them, and they fit the 31 bits of Slurm's tools.
pub const TASK_NUMBERS: Range<u64> = 1_000_000_000..1 << 31;

/// The value of `SLURM_JOB_ID` in the task with this index. The tasks have the numbers from `first_number` on, except
/// for the last one, which has the array's own as in Slurm.
#[must_use]
pub fn task_number(job: u64, first_number: u32, array: &Array, index: u32) -> u64 {
    match array.subtask(index) {
        Some(subtask) if first_number > 0 && subtask.0 + 1 == array.count() => job,
        Some(subtask) if first_number > 0 => u64::from(first_number) + u64::from(subtask.0),
        _ => job_id(job, Some(index)),
    }
}

/// The long ids of array tasks start here, above all job ids. Larger than any task index.
const ARRAY_TASK_ID_BASE: u64 = 10_000_000_000;
/// Multiplier that makes the last four digits of task ids differ between arrays with the same indices, because programs
/// use those digits as a port.
const PORT_SPREAD_FACTOR: u64 = 6181;

fn task_id_offset(job: u64) -> u64 {
    job % 10_000 * PORT_SPREAD_FACTOR % 10_000
}

/// The job's number, or the long id of the array's task with this index. A long id names a task without the help of a
/// scheduler. It is the task's `SLURM_JOB_ID` in an array of an earlier release.
#[must_use]
pub fn job_id(job: u64, index: Option<u32>) -> u64 {
    index.map_or(job, |index| {
        job.saturating_mul(ARRAY_TASK_ID_BASE).saturating_add(task_id_offset(job) + u64::from(index))
    })
}

/// The job and the task's index that a [`job_id`] stands for.
#[must_use]
pub fn split_job_id(id: u64) -> (u64, Option<u32>) {
    let job = id / ARRAY_TASK_ID_BASE;
    let index = (id % ARRAY_TASK_ID_BASE)
        .checked_sub(task_id_offset(job))
        .and_then(|index| u32::try_from(index).ok());
    if job > 0 && index.is_some() { (job, index) } else { (id, None) }
}

/// Formats a count for each node in Slurm's syntax, such as `2(x3),1`.
pub fn format_per_node_counts(of_nodes: impl IntoIterator<Item = u32>) -> String {
    let of_nodes: Vec<u32> = of_nodes.into_iter().collect();
    let run = |same: &[u32]| match same.len() {
        1 => same[0].to_string(),
        nodes => format!("{}(x{nodes})", same[0]),
    };
    of_nodes.chunk_by(|a, b| a == b).map(run).collect::<Vec<_>>().join(",")
}

/// Parses the output of [`format_per_node_counts`] for at most `nodes_max` nodes.
#[must_use]
pub fn parse_per_node_counts(text: &str, nodes_max: usize) -> Option<Vec<u32>> {
    let mut all = Vec::new();
    for run in text.split(',') {
        let (count, nodes) = run.strip_suffix(')').and_then(|run| run.split_once("(x")).unwrap_or((run, "1"));
        let nodes = nodes.parse().ok().filter(|nodes| *nodes <= nodes_max - all.len())?;
        all.extend(std::iter::repeat_n(count.parse::<u32>().ok()?, nodes));
    }
    Some(all)
}

/// Divides tasks evenly among nodes; the first nodes get the remainder.
#[must_use]
pub fn spread_tasks(tasks: u32, nodes: u32) -> Vec<u32> {
    (0..nodes).map(|node| tasks / nodes + u32::from(node < tasks % nodes)).collect()
}

/// Distributes a step's tasks over nodes, and returns them in order as runs of (node index, task count). `plane` is as
/// in [`crate::cluster::StepRequest`].
#[must_use]
pub fn task_runs(tasks: u32, nodes: u32, plane: u32) -> Vec<(u32, u32)> {
    if plane == 0 || nodes <= 1 {
        return (0..).zip(spread_tasks(tasks, nodes)).collect();
    }
    (0..tasks.div_ceil(plane)).map(|run| (run % nodes, plane.min(tasks - run * plane))).collect()
}

/// Counts the tasks of each node in the result of [`task_runs`].
#[must_use]
pub fn tasks_per_node(task_runs: &[(u32, u32)]) -> Vec<u32> {
    let mut counts = vec![0; task_runs.iter().map(|(node, _)| *node as usize + 1).max().unwrap_or(0)];
    task_runs.iter().for_each(|(node, tasks)| counts[*node as usize] += tasks);
    counts
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slurm_job_ids_round_trip() {
        proptest::proptest!(|(job in 1..1_000_000_000u64, index: Option<u32>)| {
            assert_eq!(split_job_id(job_id(job, index)), (job, index));
        });
        assert_eq!(job_id(12, None), 12);
        assert_eq!(job_id(12, Some(7)), 120_000_004_179);
    }

    #[test]
    fn last_task_has_the_number_of_its_array() {
        let array = Array::parse("3,5,9").unwrap();
        let numbers = [3, 5, 9].map(|index| task_number(12, 1_000_000_007, &array, index));
        assert_eq!(numbers, [1_000_000_007, 1_000_000_008, 12]);
        assert_eq!(task_number(12, 0, &array, 9), job_id(12, Some(9)));
    }

    #[test]
    fn neighbouring_arrays_get_different_ports() {
        let tasks = (40..50).flat_map(|job| (0..500).map(move |index| job_id(job, Some(index)) % 10_000));
        assert_eq!(tasks.collect::<std::collections::BTreeSet<_>>().len(), 5000);
    }

    #[test]
    fn equal_node_counts_are_compressed() {
        assert_eq!(
            [
                format_per_node_counts([4]),
                format_per_node_counts([2, 2, 2, 1]),
                format_per_node_counts([1, 2, 1])
            ],
            ["4", "2(x3),1", "1,2,1"]
        );
        assert_eq!(parse_per_node_counts("2(x3),1", 4), Some(vec![2, 2, 2, 1]));
        assert_eq!(
            [
                parse_per_node_counts("2(x3),1", 3),
                parse_per_node_counts("", 3),
                parse_per_node_counts("2(x", 3)
            ],
            [None, None, None]
        );
    }

    #[test]
    fn tasks_are_distributed_by_block_or_plane() {
        assert_eq!(task_runs(5, 2, 0), [(0, 3), (1, 2)]);
        assert_eq!(task_runs(3, 2, 1), [(0, 1), (1, 1), (0, 1)]);
        assert_eq!(tasks_per_node(&task_runs(7, 2, 3)), [4, 3]);
    }
}
