//! Which attempts have left files in a job's directory.

use crate::layout;
use dc_model::{Attempt, SubtaskId};
use dc_sys::files::{FileError, OpenDir};
use std::collections::BTreeMap;

/// The last attempt of each subtask that has left a checkpoint or a result.
///
/// # Errors
/// When a directory cannot be read.
pub fn used_attempts(job: &OpenDir) -> Result<Vec<(SubtaskId, Attempt)>, FileError> {
    let mut last = BTreeMap::<SubtaskId, Attempt>::new();
    let mut record = |subtask, attempt: Attempt| {
        let last = last.entry(subtask).or_default();
        *last = attempt.max(*last);
    };
    let checkpoints = job.subdir(layout::CHECKPOINT_DIR)?;
    for entry in checkpoints.list()? {
        let Some(subtask) = layout::parse_subtask_dir(&entry.name) else { continue };
        let files = checkpoints.subdir(&entry.name)?.list()?;
        let at = files.iter().filter_map(|file| layout::parse_checkpoint_file_name(&file.name));
        at.for_each(|at| record(subtask, at.attempt));
    }
    let results = job.subdir(layout::RESULT_DIR)?.list()?;
    results
        .iter()
        .filter_map(|file| layout::parse_result_file_name(&file.name))
        .for_each(|(id, attempt)| record(id, attempt));
    Ok(last.into_iter().collect())
}

#[cfg(test)]
mod tests {
    use super::*;
    use dc_model::Restart;

    #[test]
    fn used_attempts_returns_the_newest_with_a_file() {
        let tmp = tempfile::tempdir().unwrap();
        let of_subtask = tmp.path().join(layout::CHECKPOINT_DIR).join(layout::subtask_dir_name(SubtaskId(3)));
        std::fs::create_dir_all(&of_subtask).unwrap();
        std::fs::create_dir(tmp.path().join(layout::RESULT_DIR)).unwrap();
        for attempt in [2, 5, 4] {
            let name = layout::checkpoint(Restart { attempt: Attempt(attempt), step: 1 });
            std::fs::write(of_subtask.join(name), "").unwrap();
        }
        std::fs::write(
            tmp.path().join(layout::RESULT_DIR).join(layout::result(SubtaskId(1), Attempt(7))),
            "",
        )
        .unwrap();
        let used = used_attempts(&OpenDir::open(tmp.path()).unwrap()).unwrap();
        assert_eq!(used, [(SubtaskId(1), Attempt(7)), (SubtaskId(3), Attempt(5))]);
    }
}
