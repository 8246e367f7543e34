//! The memory requirements of subtasks: a section of its own, written only if a subtask has one.

use super::subtasks::JobSubtasks;
use crate::Subtask;
use crate::codec::{ByteLayout, ByteReader, ByteWriter, DecodeError};
use crate::stored::StoredFormat;

/// Whether the job record needs a memory section: some subtask requests memory.
pub(super) fn needs_memory_section(subtasks: &JobSubtasks) -> bool {
    subtasks.runs().iter().any(|run| run.subtask.mem_bytes > 0)
}

/// Writes the subtasks' memory requirements, run-length encoded: the count of runs, then for each run the number of
/// consecutive subtasks, and their memory in bytes.
pub(super) fn put_memory_section(w: &mut ByteWriter, subtasks: &JobSubtasks) {
    let mut runs: Vec<(u32, u64)> = Vec::new();
    for run in subtasks.runs() {
        match runs.last_mut().filter(|(_, bytes)| *bytes == run.subtask.mem_bytes) {
            Some((count, _)) => *count += run.count,
            None => runs.push((run.count, run.subtask.mem_bytes)),
        }
    }
    StoredFormat::put(&runs, w);
}

pub(super) fn get(r: &mut ByteReader<'_>) -> Result<Vec<(u32, u64)>, DecodeError> {
    let runs: Vec<(u32, u64)> = StoredFormat::get(r)?;
    let is_canonical = runs.windows(2).all(|pair| pair[0].1 != pair[1].1) && runs.iter().any(|run| run.1 > 0);
    is_canonical.then_some(runs).ok_or(DecodeError::Invalid("memory of the subtasks"))
}

/// Returns the subtasks with their memory requirements set from the run-length encoded `memory`, which must cover
/// exactly these subtasks.
pub(super) fn apply_memory_section(
    subtasks: &JobSubtasks,
    memory: &[(u32, u64)],
) -> Result<JobSubtasks, DecodeError> {
    let wrong = DecodeError::Invalid("memory of the subtasks");
    let mut with = JobSubtasks::new();
    let mut memory = memory.iter().copied();
    let mut left = (0, 0);
    for run in subtasks.runs() {
        let mut count = run.count;
        while count > 0 {
            if left.0 == 0 {
                left = memory.next().filter(|(count, _)| *count > 0).ok_or(wrong)?;
            }
            let now = count.min(left.0);
            let subtask = Subtask { mem_bytes: left.1, ..run.subtask.clone() };
            if !with.push(now, subtask) {
                return Err(wrong);
            }
            (count, left.0) = (count - now, left.0 - now);
        }
    }
    if left.0 > 0 || memory.next().is_some() { Err(wrong) } else { Ok(with) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn memory_runs_must_cover_exactly_the_subtasks() {
        let subtasks = JobSubtasks::uniform(5, 1, 1).unwrap();
        let needs = |subtasks: JobSubtasks| subtasks.iter().map(|s| s.mem_bytes).collect::<Vec<_>>();
        assert_eq!(needs(apply_memory_section(&subtasks, &[(2, 7), (3, 0)]).unwrap()), [7, 7, 0, 0, 0]);
        for wrong in [&[(4, 7)][..], &[(6, 7)], &[(5, 7), (1, 7)], &[(0, 7), (5, 7)], &[(u32::MAX, 1)], &[]] {
            assert!(apply_memory_section(&subtasks, wrong).is_err(), "{wrong:?}");
        }
    }
}
