//! Removes checkpoints that no attempt will resume from. Only the starter does this.

use super::{CheckpointStore, list_checkpoints};
use crate::layout;
use dc_model::{Restart, SubtaskId};
use dc_sys::files::{FileError, OpenDir};

const HELD_LIST_BYTES_MAX: u64 = 4096;

#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct PruneOutcome {
    /// The valid checkpoints that were kept, newest first.
    pub kept: Vec<Restart>,
    pub removed: usize,
    /// How many unfinished files of dead writers were removed.
    pub swept: usize,
}

impl CheckpointStore {
    /// Keeps the newest `keep` (at least one) valid checkpoints of a subtask, whatever attempts wrote them,
    /// and removes all older ones, valid or not, unless they are held. Damaged ones newer than the last of
    /// those stay, for inspection. Nothing is removed before `keep` newer ones were verified. `idle`: no attempt of this
    /// subtask is alive, so unfinished files are removed too.
    ///
    /// # Errors
    /// When the directory cannot be listed, or a file not removed.
    pub fn prune(&self, subtask: SubtaskId, keep: usize, idle: bool) -> Result<PruneOutcome, FileError> {
        let (keep, mut pruned) = (keep.max(1), PruneOutcome::default());
        let Some(dir) = self.subtask_dir(subtask)? else { return Ok(pruned) };
        if idle {
            pruned.swept = dir.remove_temp_files()?;
        }
        let all = list_checkpoints(&dir)?;
        if all.len() <= keep {
            return Ok(pruned);
        }
        let held = read_held_list(&dir)?;
        for restart in all.into_iter().rev() {
            if pruned.kept.len() == keep {
                pruned.removed +=
                    usize::from(!held.contains(&restart) && dir.remove(layout::checkpoint(restart))?);
            } else if self.verify_with_retries(&dir, subtask, restart).is_ok() {
                pruned.kept.push(restart);
            }
        }
        Ok(pruned)
    }

    /// Replaces the list of a subtask's checkpoints that [`CheckpointStore::prune`] must keep.
    ///
    /// # Errors
    /// When the list cannot be written.
    pub fn hold(&self, subtask: SubtaskId, held: &[Restart]) -> Result<(), FileError> {
        let mut file = self.subtask_dir_to_write(subtask)?.new_file(layout::FILE_MODE)?;
        let lines: String = held.iter().map(|restart| layout::checkpoint(*restart) + "\n").collect();
        file.append(lines.as_bytes())?;
        file.commit_unsynced(layout::HELD_LIST_FILE)
    }

    /// Returns the subtask's checkpoints that are protected from pruning: those last passed to
    /// [`CheckpointStore::hold`].
    pub fn held_checkpoints(&self, subtask: SubtaskId) -> Result<Vec<Restart>, FileError> {
        self.subtask_dir(subtask)?.map_or(Ok(Vec::new()), |dir| read_held_list(&dir))
    }
}

fn read_held_list(dir: &OpenDir) -> Result<Vec<Restart>, FileError> {
    let bytes = match dir.read(layout::HELD_LIST_FILE, HELD_LIST_BYTES_MAX) {
        Err(error) if error.is_not_found() => return Ok(Vec::new()),
        other => other?,
    };
    Ok(String::from_utf8_lossy(&bytes)
        .lines()
        .filter_map(|name| layout::parse_checkpoint_file_name(name.as_ref()))
        .collect())
}
