//! Slurm's job ids and count syntax, for scripts and commands that were written for Slurm.

/// Variable that equals `SLURM_JOB_ID` when that id names a dc job rather than a job of a real Slurm.
pub const OWN_JOB: &str = "DC_SLURM_JOB_ID";
/// Set in a script that was submitted with `--no-kill`: its steps leave out the nodes that it has lost.
pub const NO_KILL: &str = "DC_JOB_NO_KILL";
/// The name of the partition of a site without queues.
pub const ONLY_PARTITION: &str = "main";
/// The commands that dcrun stands in for.
pub const COMMANDS: [&str; 10] =
    ["sacct", "sacctmgr", "salloc", "sbatch", "scancel", "scontrol", "sinfo", "squeue", "srun", "sshare"];

/// Ids of array tasks start here, above all job ids. Larger than any task index.
const TASKS_FROM: u64 = 10_000_000_000;
/// Varies the last four digits of task ids, which programs use as a port, between arrays with the same indices.
const SPREAD: u64 = 6181;

fn offset(job: u64) -> u64 {
    job % 10_000 * SPREAD % 10_000
}

/// The value of `SLURM_JOB_ID`: the job's number, or a number of its own for the task of an array with this index.
#[must_use]
pub fn job_id(job: u64, index: Option<u32>) -> u64 {
    index.map_or(job, |index| job.saturating_mul(TASKS_FROM).saturating_add(offset(job) + u64::from(index)))
}

/// The job and the task's index that a [`job_id`] stands for.
#[must_use]
pub fn job_and_task(id: u64) -> (u64, Option<u32>) {
    let job = id / TASKS_FROM;
    let index = (id % TASKS_FROM).checked_sub(offset(job)).and_then(|index| u32::try_from(index).ok());
    if job > 0 && index.is_some() { (job, index) } else { (id, None) }
}

/// Formats a count for each node in Slurm's syntax, such as `2(x3),1`.
pub fn counts(of_nodes: impl IntoIterator<Item = u32>) -> String {
    let of_nodes: Vec<u32> = of_nodes.into_iter().collect();
    let run = |same: &[u32]| match same.len() {
        1 => same[0].to_string(),
        nodes => format!("{}(x{nodes})", same[0]),
    };
    of_nodes.chunk_by(|a, b| a == b).map(run).collect::<Vec<_>>().join(",")
}

/// Parses the output of [`format_counts`] for at most `nodes_max` nodes.
#[must_use]
pub fn parse_counts(text: &str, nodes_max: usize) -> Option<Vec<u32>> {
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
pub fn spread(tasks: u32, nodes: u32) -> Vec<u32> {
    (0..nodes).map(|node| tasks / nodes + u32::from(node < tasks % nodes)).collect()
}

/// Returns the tasks in order, as runs of (node index, task count). `plane` is as in [`crate::cluster::StepRequest`].
#[must_use]
pub fn runs(tasks: u32, nodes: u32, plane: u32) -> Vec<(u32, u32)> {
    if plane == 0 || nodes <= 1 {
        return (0..).zip(spread(tasks, nodes)).collect();
    }
    (0..tasks.div_ceil(plane)).map(|run| (run % nodes, plane.min(tasks - run * plane))).collect()
}

/// Sums [`task_runs`] by node.
#[must_use]
pub fn tasks_of_nodes(runs: &[(u32, u32)]) -> Vec<u32> {
    let mut counts = vec![0; runs.iter().map(|(node, _)| *node as usize + 1).max().unwrap_or(0)];
    runs.iter().for_each(|(node, tasks)| counts[*node as usize] += tasks);
    counts
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ids_lead_back_to_their_tasks() {
        proptest::proptest!(|(job in 1..1_000_000_000u64, index: Option<u32>)| {
            assert_eq!(job_and_task(job_id(job, index)), (job, index));
        });
        assert_eq!(job_id(12, None), 12);
        assert_eq!(job_id(12, Some(7)), 120_000_004_179);
    }

    #[test]
    fn neighbouring_arrays_get_different_ports() {
        let tasks = (40..50).flat_map(|job| (0..500).map(move |index| job_id(job, Some(index)) % 10_000));
        assert_eq!(tasks.collect::<std::collections::BTreeSet<_>>().len(), 5000);
    }

    #[test]
    fn equal_counts_are_joined() {
        assert_eq!([counts([4]), counts([2, 2, 2, 1]), counts([1, 2, 1])], ["4", "2(x3),1", "1,2,1"]);
        assert_eq!(parse_counts("2(x3),1", 4), Some(vec![2, 2, 2, 1]));
        assert_eq!(
            [parse_counts("2(x3),1", 3), parse_counts("", 3), parse_counts("2(x", 3)],
            [None, None, None]
        );
    }

    #[test]
    fn tasks_are_dealt_in_blocks_or_in_turn() {
        assert_eq!(runs(5, 2, 0), [(0, 3), (1, 2)]);
        assert_eq!(runs(3, 2, 1), [(0, 1), (1, 1), (0, 1)]);
        assert_eq!(tasks_of_nodes(&runs(7, 2, 3)), [4, 3]);
    }
}
