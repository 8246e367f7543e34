//! Lists the checkpoints and results in a directory by name and length, without opening them.

use super::CliError;
use dc_model::{Attempt, Restart, SubtaskId};
use dc_spool::layout;
use dc_sys::files::OpenDir;
use std::collections::BTreeMap;

/// The files of one subtask, each with its length in bytes, from the oldest to the newest.
#[derive(Default, Debug)]
pub struct SubtaskFiles {
    pub checkpoints: Vec<(Restart, u64)>,
    pub results: Vec<(Attempt, u64)>,
}

/// The checkpoint and result files of all subtasks in a spool directory.
#[derive(Default, Debug)]
pub struct SpoolInventory {
    pub subtasks: BTreeMap<SubtaskId, SubtaskFiles>,
    /// Files that are not dc's, or that an interrupted writer left; relative to the directory.
    pub others: Vec<String>,
}

impl SpoolInventory {
    pub fn scan(dir: &OpenDir) -> Result<Self, CliError> {
        let mut inventory = Self::default();
        if let Some(ckpt) = subdir_if_exists(dir, layout::CHECKPOINT_DIR)? {
            for entry in ckpt.list()? {
                let subtask = layout::parse_subtask_dir(&entry.name);
                match subtask.map(|id| (id, ckpt.subdir(&entry.name))) {
                    Some((id, Ok(sub))) => inventory.add_checkpoints(id, &sub)?,
                    _ => {
                        inventory.others.push(format!("{}/{}", layout::CHECKPOINT_DIR, entry.name.display()))
                    }
                }
            }
        }
        if let Some(results) = subdir_if_exists(dir, layout::RESULT_DIR)? {
            for entry in results.list()? {
                match layout::parse_result_file_name(&entry.name) {
                    Some((id, attempt)) => {
                        let len = results.len_bytes(&entry.name)?.unwrap_or(0);
                        inventory.subtasks.entry(id).or_default().results.push((attempt, len));
                    }
                    None if layout::is_printed_mark(&entry.name) => {}
                    None => inventory.others.push(format!("{}/{}", layout::RESULT_DIR, entry.name.display())),
                }
            }
        }
        Ok(inventory)
    }

    fn add_checkpoints(&mut self, id: SubtaskId, sub: &OpenDir) -> Result<(), CliError> {
        for entry in sub.list()? {
            match layout::parse_checkpoint_file_name(&entry.name) {
                Some(at) => {
                    let len = sub.len_bytes(&entry.name)?.unwrap_or(0);
                    self.subtasks.entry(id).or_default().checkpoints.push((at, len));
                }
                None => {
                    let dir = layout::subtask_dir_name(id);
                    self.others.push(format!("{}/{dir}/{}", layout::CHECKPOINT_DIR, entry.name.display()));
                }
            }
        }
        if let Some(held) = self.subtasks.get_mut(&id) {
            held.checkpoints.sort_unstable();
        }
        Ok(())
    }
}

fn subdir_if_exists(dir: &OpenDir, name: &str) -> Result<Option<OpenDir>, CliError> {
    match dir.subdir(name) {
        Err(error) if error.is_not_found() => Ok(None),
        other => Ok(Some(other?)),
    }
}
