//! The subtasks of a job: as columns for the map, and as rows for a table.

use super::WebJobView;
use super::timeline::round_to_microseconds;
use crate::rows::JobDetail;
use dc_client::SubtaskState;
use dc_job::job::SubtaskPhase;
use dc_model::job::Array;
use dc_model::{Outcome, SubtaskId};
use serde::{Deserialize, Serialize};
use std::collections::HashMap;
use utoipa::ToSchema;

/// What does not change while a job runs. Lists have one entry for each subtask.
#[derive(Serialize, ToSchema)]
pub struct Layout {
    count: u32,
    /// The domain's size in cells.
    width: Option<u32>,
    height: Option<u32>,
    /// Whether there is a `mask.png`.
    mask: bool,
    cells: Vec<u64>,
    /// Four entries for each subtask: x0, y0, x1, y1.
    blocks: Option<Vec<u32>>,
    names: Option<Vec<String>>,
    /// In an array, the index of each task.
    tasks: Option<Vec<u32>>,
}

#[derive(Serialize, ToSchema)]
pub struct JobEvents {
    cursor: String,
    /// Whether all subtasks are given, because the cursor was missing or stale.
    whole: bool,
    job: JobDetail,
    /// Why the state may be old.
    pub stale: Option<String>,
    now_ms: f64,
    nodes: Vec<String>,
    states: Vec<&'static str>,
    causes: Vec<String>,
    subtasks: Columns,
}

/// The subtasks that have changed, and all that are computing.
#[derive(Default, Serialize, ToSchema)]
#[schema(as = SubtaskColumns)]
struct Columns {
    /// Null if all are given, in their order.
    id: Option<Vec<u32>>,
    /// An index into `states`.
    state: Vec<u8>,
    /// An index into `nodes`, or -1.
    node: Vec<i32>,
    attempt: Vec<u32>,
    /// Attempts that failed or were given up.
    lost: Vec<u32>,
    /// -1 if unknown.
    ran_ms: Vec<f64>,
    cells_done: Vec<u64>,
    /// The rank of the newest attempt, or -1.
    rank: Vec<i64>,
    /// Why the last attempt failed: an index into `causes`, or -1.
    cause: Vec<i32>,
    /// The share of its time that a rank spent outside MPI; -1 if unknown.
    outside_mpi: Vec<f64>,
}

#[derive(Serialize, ToSchema)]
pub struct Subtask {
    /// Its position in the job, from 0.
    subtask: u32,
    /// In an array, the task's index.
    task: Option<u32>,
    name: String,
    state: &'static str,
    /// Why its last attempt failed; `cancelled` for such a task of an array.
    cause: Option<String>,
    cells: u64,
    cells_done: u64,
    attempt: u32,
    lost: u32,
    rank: Option<u32>,
    node: String,
    ran_ms: Option<f64>,
    block: Option<Vec<u32>>,
}

#[derive(Clone, Copy, Default, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum Sort {
    #[default]
    Subtask,
    Cells,
    RanMs,
}

fn block_corners(block: dc_model::GridBlock) -> [u32; 4] {
    [block.x0, block.y0, block.x1, block.y1]
}

impl WebJobView {
    fn subtask_state(&self, index: usize) -> SubtaskState {
        match self.replica.durable().subtasks[index].phase {
            _ if self.has_succeeded => SubtaskState::Completed,
            SubtaskPhase::Computing if self.id.is_some() && !self.is_historic || self.is_followed => {
                SubtaskState::Computing
            }
            SubtaskPhase::Waiting | SubtaskPhase::Granted | SubtaskPhase::Computing => SubtaskState::Split,
            SubtaskPhase::Computed if self.replica.spec().has_merge() && self.status() != Some(0) => {
                SubtaskState::Computed
            }
            SubtaskPhase::Merging => SubtaskState::Merging,
            SubtaskPhase::Computed | SubtaskPhase::Completed => SubtaskState::Completed,
            SubtaskPhase::Failed => SubtaskState::Failed,
        }
    }

    fn subtask_cells(&self, index: usize) -> u64 {
        self.replica.spec().needs[index].cells
    }

    fn cells_done(&self, index: usize) -> u64 {
        let reported =
            || self.replica.cells_reported(&self.replica.running_attempt(SubtaskId(index as u32))?.0);
        if self.is_done(index) { self.subtask_cells(index) } else { reported().unwrap_or(0) }
    }

    /// The node on which a subtask runs, or last ran.
    fn subtask_node(&self, index: usize) -> Option<u32> {
        let entry = &self.replica.durable().subtasks[index];
        let waits = self.subtask_state(index) == SubtaskState::Split && self.status().is_none();
        if entry.attempt.0 == 0 || waits { None } else { Some(entry.node) }
    }

    fn ran_ms(&self, index: usize, now: f64) -> Option<f64> {
        self.timeline_builder
            .run_time_so_far(SubtaskId(index as u32), now)
            .or(self.subtask_states[index].ran_ms)
            .map(round_to_microseconds)
    }

    fn subtask_name(&self, id: SubtaskId, subtask: &dc_model::Subtask) -> String {
        match self.task_index(id) {
            Some(task) => subtask.display_name(SubtaskId(task)),
            None => self.record.subtasks.label(id).unwrap_or_else(|| subtask.display_name(id)),
        }
    }

    /// The index of the array task that a subtask is.
    fn task_index(&self, id: SubtaskId) -> Option<u32> {
        self.record.options.array.as_ref()?.index(id)
    }

    /// Whether a subtask is one of these array tasks. Without a selection, all are.
    fn is_among(&self, id: SubtaskId, tasks: Option<&Array>) -> bool {
        tasks.is_none_or(|tasks| self.task_index(id).and_then(|index| tasks.subtask(index)).is_some())
    }

    fn subtask_cause(&self, index: usize) -> Option<String> {
        let (entry, options) = (&self.replica.durable().subtasks[index], &self.record.options);
        let is_left_over = self.status().is_some() && self.subtask_state(index) == SubtaskState::Split;
        match entry.last_outcome {
            outcome if options.array.is_some() && (is_left_over || outcome == Some(Outcome::CANCELLED)) => {
                Some("cancelled".to_owned())
            }
            // Unless all tasks of a step succeed, its records have the end of only the first that has failed.
            None if options.is_step && is_left_over && entry.node != 0 => {
                Some("its exit status is not recorded".to_owned())
            }
            outcome => {
                let cause = outcome.filter(|it| !it.is_success() && !self.is_done(index))?.to_string();
                Some(if options.array.is_some() { cause.replace("--subtask-time", "-t") } else { cause })
            }
        }
    }

    pub fn layout(&self) -> Layout {
        let subtasks = &self.record.subtasks;
        // The blocks of a mesh lie in one row, which cannot be drawn as a map.
        let domain = self
            .record
            .domain
            .as_ref()
            .filter(|domain| domain.ny > 1 && subtasks.iter().any(|subtask| subtask.block.is_some()));
        let has_names = self.record.options.array.is_some()
            || !subtasks.parameters().is_empty()
            || subtasks.iter().any(|subtask| subtask.name.is_some());
        let names = if has_names {
            let numbered = (0..).map(SubtaskId).zip(subtasks.iter());
            Some(numbered.map(|(id, subtask)| self.subtask_name(id, subtask)).collect())
        } else {
            None
        };
        let corners = |subtask: &dc_model::Subtask| match subtask.block {
            Some(block) => block_corners(block),
            None => [0; 4],
        };
        Layout {
            count: subtasks.len(),
            width: domain.map(|domain| domain.nx),
            height: domain.map(|domain| domain.ny),
            mask: domain.is_some() && self.mask_png().is_some(),
            cells: subtasks.iter().map(|subtask| subtask.cells).collect(),
            blocks: domain.map(|_| subtasks.iter().flat_map(corners).collect()),
            names,
            tasks: self.record.options.array.as_ref().map(|array| array.indices().collect()),
        }
    }

    pub fn changes_since(&self, cursor: Option<&str>, job: JobDetail) -> JobEvents {
        let prefix = format!("{:x}-", self.cursor_id);
        let after = cursor.and_then(|cursor| cursor.strip_prefix(&prefix)?.parse().ok());
        let after = after.filter(|after| (self.all_changed_version..=self.version).contains(after));
        let entries = &self.replica.durable().subtasks;
        let is_sent = |index: &usize| match after {
            Some(after) => {
                self.subtask_states[*index].changed_version > after
                    || entries[*index].phase == SubtaskPhase::Computing
            }
            None => true,
        };
        let now = self.clock_ms();
        let nodes: HashMap<u32, i32> = self.nodes.iter().copied().zip(0..).collect();
        let mut out = Columns { id: after.map(|_| Vec::new()), ..Columns::default() };
        let mut causes = Vec::new();
        for index in (0..entries.len()).filter(is_sent) {
            out.id.iter_mut().for_each(|ids| ids.push(index as u32));
            out.state.push(self.subtask_state(index) as u8);
            out.node.push(self.subtask_node(index).and_then(|node| nodes.get(&node).copied()).unwrap_or(-1));
            out.attempt.push(entries[index].attempt.0);
            out.lost.push(self.subtask_states[index].lost_attempts);
            out.ran_ms.push(self.ran_ms(index, now).unwrap_or(-1.0));
            out.cells_done.push(self.cells_done(index));
            out.rank.push(match self.subtask_node(index) {
                Some(_) => entries[index].rank.0.into(),
                None => -1,
            });
            out.outside_mpi.push(self.subtask_states[index].outside_mpi.unwrap_or(-1.0));
            let cause_index = match self.subtask_cause(index) {
                Some(cause) => match causes.iter().position(|known| *known == cause) {
                    Some(position) => position as i32,
                    None => {
                        causes.push(cause);
                        causes.len() as i32 - 1
                    }
                },
                None => -1,
            };
            out.cause.push(cause_index);
        }
        JobEvents {
            cursor: format!("{prefix}{}", self.version),
            whole: after.is_none(),
            job,
            stale: self.stale_reason.clone(),
            now_ms: round_to_microseconds(self.timeline_builder.start_and_duration(now).1),
            nodes: self.nodes.iter().map(|node| self.node_name(*node)).collect(),
            states: SubtaskState::ALL.map(SubtaskState::word).into(),
            causes,
            subtasks: out,
        }
    }

    /// Returns the indices of the subtasks that match the filters, in sorted order.
    pub fn select_subtasks(
        &self,
        states: &[&str],
        node: Option<&str>,
        tasks: Option<&Array>,
        sort: Sort,
    ) -> Vec<usize> {
        let named = node.map(|name| self.nodes.iter().copied().find(|node| self.node_name(*node) == name));
        let is_selected = |index: &usize| {
            (states.is_empty() || states.contains(&self.subtask_state(*index).word()))
                && self.is_among(SubtaskId(*index as u32), tasks)
                && named.is_none_or(|node| node.is_some() && node == self.subtask_node(*index))
        };
        let (mut selected, now): (Vec<_>, _) =
            ((0..self.subtask_states.len()).filter(is_selected).collect(), self.clock_ms());
        match sort {
            Sort::Subtask => {}
            Sort::Cells => selected.sort_by_key(|index| self.subtask_cells(*index)),
            Sort::RanMs => {
                selected.sort_by_cached_key(|index| self.ran_ms(*index, now).map(|ms| (ms * 1000.0) as u64))
            }
        }
        selected
    }

    pub fn subtask_row(&self, index: usize) -> Option<Subtask> {
        let id = SubtaskId(index as u32);
        let entry = &self.replica.durable().subtasks[index];
        let state = self.subtask_state(index);
        let subtask = self.record.subtasks.get(id)?;
        Some(Subtask {
            subtask: id.0,
            task: self.task_index(id),
            cause: self.subtask_cause(index),
            name: self.subtask_name(id, subtask),
            state: state.word(),
            cells: subtask.cells,
            cells_done: self.cells_done(index),
            attempt: entry.attempt.0,
            lost: self.subtask_states[index].lost_attempts,
            rank: if state == SubtaskState::Computing { Some(entry.rank.0) } else { None },
            node: self.subtask_node(index).map(|node| self.node_name(node)).unwrap_or_default(),
            ran_ms: self.ran_ms(index, self.clock_ms()),
            block: subtask.block.map(|block| block_corners(block).into()),
        })
    }
}
