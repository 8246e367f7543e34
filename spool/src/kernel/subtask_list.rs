//! The subtasks of a rank that has several, as in an MPI job: their list in `DC_SUBTASK_FILE`, and which of them the
//! calls are for.

use super::{Kernel, KernelEnv, KernelError};
use dc_model::{GridBlock, SubtaskId};
use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt;
use std::path::PathBuf;

/// One subtask of a rank that has several, parsed from a line of `DC_SUBTASK_FILE`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct RankSubtask {
    pub subtask: SubtaskId,
    pub cells: u64,
    pub block: Option<GridBlock>,
    pub restart_from: Option<PathBuf>,
    /// Cells done, as last reported.
    pub(super) cells_done: u64,
}

/// All of this rank's subtasks, and the selected one.
#[derive(Debug)]
pub(super) struct RankSubtaskList {
    pub subtasks: Vec<RankSubtask>,
    selected: usize,
    /// How often progress was reported.
    report_count: usize,
}

impl RankSubtaskList {
    /// Records the progress of the selected subtask, and returns the subtask and progress to show in the rank's only
    /// slot. The subtasks take turns there, even if a kernel reports all of them after each step.
    pub fn record_progress(&mut self, cells: u64) -> (SubtaskId, u64) {
        self.subtasks[self.selected].cells_done = cells;
        let count = self.subtasks.len();
        let shown = &self.subtasks[self.report_count / count % count];
        self.report_count = self.report_count.wrapping_add(1);
        (shown.subtask, shown.cells_done)
    }
}

impl Kernel {
    /// How many subtasks this rank has: one, unless it is a rank of an MPI job with more subtasks than ranks.
    ///
    /// # Errors
    /// When the list of subtasks cannot be read.
    pub fn subtasks(&self) -> Result<u32, KernelError> {
        let count = match (&self.subtask_list, &self.env.subtask_file) {
            (Some(list), _) => list.subtasks.len(),
            (None, Some(_)) => read_subtask_list(&self.env)?.len(),
            (None, None) => 1,
        };
        Ok(u32::try_from(count).unwrap_or(u32::MAX))
    }

    /// Selects the subtask that later calls refer to, by its 0-based index in the rank's list.
    ///
    /// # Errors
    /// When there is no such subtask, or the list cannot be read; the selection is then unchanged.
    pub fn select(&mut self, index: u32) -> Result<(), KernelError> {
        let count = self.subtasks()?;
        if index >= count {
            return Err(KernelError::NoSuchSubtask { index, count });
        }
        if self.subtask_list.is_none() && self.env.subtask_file.is_some() {
            self.subtask_list = Some(RankSubtaskList {
                subtasks: read_subtask_list(&self.env)?,
                selected: 0,
                report_count: 0,
            });
        }
        let Some(list) = &mut self.subtask_list else { return Ok(()) };
        list.selected = index as usize;
        let chosen = &list.subtasks[list.selected];
        self.env.subtask = chosen.subtask;
        self.env.cells = Some(chosen.cells);
        self.env.block = chosen.block;
        self.env.restart_from.clone_from(&chosen.restart_from);
        self.env.restart_from_older = None;
        Ok(())
    }

    /// Whether results must fit the block of the merged grid. A kernel that has a list of subtasks and selects none may
    /// write the result of any of them.
    pub(super) fn must_fit_grid(&self) -> bool {
        self.env.merges_grid && (self.env.subtask_file.is_none() || self.subtask_list.is_some())
    }
}

fn read_subtask_list(env: &KernelEnv) -> Result<Vec<RankSubtask>, KernelError> {
    let path = env.subtask_file.clone().unwrap_or_default();
    let refused = |path, why: String| KernelError::SubtaskList { path, why };
    let text = match std::fs::read(&path) {
        Ok(text) => text,
        Err(error) => return Err(refused(path, format!("cannot be read: {error}"))),
    };
    let lines = text.strip_suffix(b"\n").unwrap_or(&text).split(|byte| *byte == b'\n');
    let parsed: Result<Vec<RankSubtask>, usize> =
        lines.enumerate().map(|(i, line)| parse_subtask_line(line).ok_or(i + 1)).collect();
    parsed.map_err(|line| refused(path, format!("is damaged in line {line}")))
}

/// Parses a line of `DC_SUBTASK_FILE`. Its tab-separated fields are the subtask's number, its cells, its block or `-`,
/// and its checkpoint or `-`; arguments may follow.
fn parse_subtask_line(line: &[u8]) -> Option<RankSubtask> {
    let mut fields = line.split(|byte| *byte == b'\t');
    let mut text = || std::str::from_utf8(fields.next()?).ok();
    let subtask = SubtaskId(super::env::parse_digits(text()?)?);
    let cells = super::env::parse_digits(text()?)?;
    let block = match text()? {
        "-" => None,
        block => Some(super::env::block(block)?),
    };
    let restart_from = match fields.next()? {
        b"-" => None,
        path => Some(OsString::from_vec(unescape(path)?).into()),
    };
    Some(RankSubtask { subtask, cells, block, restart_from, cells_done: 0 })
}

fn unescape(text: &[u8]) -> Option<Vec<u8>> {
    let (mut plain, mut bytes) = (Vec::with_capacity(text.len()), text.iter());
    while let Some(byte) = bytes.next() {
        plain.push(match byte {
            b'\\' => match bytes.next()? {
                b't' => b'\t',
                b'n' => b'\n',
                b'\\' => b'\\',
                _ => return None,
            },
            other => *other,
        });
    }
    Some(plain)
}

#[cfg(test)]
#[path = "subtask_list_tests.rs"]
mod tests;
