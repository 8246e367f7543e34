//! Slurm's way to number jobs and to write counts, for scripts and commands that were written for it.

/// Numbers of array tasks begin here, above those of jobs. It is larger than every index.
const TASKS_FROM: u64 = 10_000_000_000;
/// Spreads the last four digits, which programs use as a port, over arrays with the same indices.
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

/// A count for each node, such as `2(x3),1`.
pub fn counts(of_nodes: impl IntoIterator<Item = u32>) -> String {
    let of_nodes: Vec<u32> = of_nodes.into_iter().collect();
    let run = |same: &[u32]| match same.len() {
        1 => same[0].to_string(),
        nodes => format!("{}(x{nodes})", same[0]),
    };
    of_nodes.chunk_by(|a, b| a == b).map(run).collect::<Vec<_>>().join(",")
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
    }
}
