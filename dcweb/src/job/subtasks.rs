//! The subtasks of a job: as columns for the map, and as rows for a table.

use super::View;
use super::timeline::rounded;
use crate::rows::JobDetail;
use dc_client::SubtaskState;
use dc_model::SubtaskId;
use dcsched_core::job::Phase;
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
}

#[derive(Serialize, ToSchema)]
pub struct Subtask {
    subtask: u32,
    name: String,
    state: &'static str,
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

fn corners(block: dc_model::Block) -> [u32; 4] {
    [block.x0, block.y0, block.x1, block.y1]
}

impl View {
    fn state(&self, at: usize) -> SubtaskState {
        match self.replica.durable().entries[at].phase {
            _ if self.has_succeeded => SubtaskState::Completed,
            Phase::Computing if self.id.is_some() || self.is_followed => SubtaskState::Computing,
            Phase::Waiting | Phase::Granted | Phase::Computing => SubtaskState::Split,
            Phase::Computed if self.replica.spec().has_merge() && self.status() != Some(0) => {
                SubtaskState::Computed
            }
            Phase::Merging => SubtaskState::Merging,
            Phase::Computed | Phase::Completed => SubtaskState::Completed,
            Phase::Failed => SubtaskState::Failed,
        }
    }

    fn cells(&self, at: usize) -> u64 {
        self.replica.spec().needs[at].cells
    }

    fn cells_done(&self, at: usize) -> u64 {
        let reported = || self.replica.cells_reported(&self.replica.running(SubtaskId(at as u32))?.0);
        if self.is_done(at) { self.cells(at) } else { reported().unwrap_or(0) }
    }

    /// The node on which a subtask runs, or last ran.
    fn node(&self, at: usize) -> Option<u32> {
        let entry = &self.replica.durable().entries[at];
        (entry.attempt.0 > 0 && self.state(at) != SubtaskState::Split).then_some(entry.node)
    }

    fn ran_ms(&self, at: usize, now: f64) -> Option<f64> {
        self.bars.ran_so_far(SubtaskId(at as u32), now).or(self.seen[at].ran_ms).map(rounded)
    }

    fn name(&self, id: SubtaskId, subtask: &dc_model::Subtask) -> String {
        let task = self.record.options.array.as_ref().and_then(|array| array.index(id));
        subtask.shown(task.map_or(id, SubtaskId))
    }

    pub fn layout(&self) -> Layout {
        let subtasks = &self.record.subtasks;
        // The blocks of a mesh lie in one row, which cannot be drawn as a map.
        let domain = self
            .record
            .domain
            .as_ref()
            .filter(|it| it.ny > 1 && subtasks.iter().any(|it| it.block.is_some()));
        let has_names = self.record.options.array.is_some() || subtasks.iter().any(|it| it.name.is_some());
        let names = || (0..).map(SubtaskId).zip(subtasks.iter()).map(|(id, it)| self.name(id, it)).collect();
        Layout {
            count: subtasks.len(),
            width: domain.map(|domain| domain.nx),
            height: domain.map(|domain| domain.ny),
            mask: domain.is_some() && self.mask().is_some(),
            cells: subtasks.iter().map(|subtask| subtask.cells).collect(),
            blocks: domain.map(|_| subtasks.iter().flat_map(|it| it.block.map_or([0; 4], corners)).collect()),
            names: has_names.then(names),
        }
    }

    pub fn changes(&self, cursor: Option<&str>, job: JobDetail) -> JobEvents {
        let prefix = format!("{:x}-", self.identity);
        let after = cursor.and_then(|cursor| cursor.strip_prefix(&prefix)?.parse().ok());
        let after = after.filter(|after| (self.all_changed..=self.version).contains(after));
        let entries = &self.replica.durable().entries;
        let is_sent = |at: &usize| {
            after.is_none_or(|after| self.seen[*at].changed > after || entries[*at].phase == Phase::Computing)
        };
        let (now, nodes) = (self.now(), self.nodes.iter().copied().zip(0..).collect::<HashMap<u32, i32>>());
        let mut out = Columns { id: after.map(|_| Vec::new()), ..Columns::default() };
        for at in (0..entries.len()).filter(is_sent) {
            out.id.iter_mut().for_each(|ids| ids.push(at as u32));
            out.state.push(self.state(at) as u8);
            out.node.push(self.node(at).and_then(|node| nodes.get(&node).copied()).unwrap_or(-1));
            out.attempt.push(entries[at].attempt.0);
            out.lost.push(self.seen[at].lost);
            out.ran_ms.push(self.ran_ms(at, now).unwrap_or(-1.0));
            out.cells_done.push(self.cells_done(at));
        }
        JobEvents {
            cursor: format!("{prefix}{}", self.version),
            whole: after.is_none(),
            job,
            stale: self.stale.clone(),
            now_ms: rounded(self.bars.extent(now).1),
            nodes: self.nodes.iter().map(|node| self.node_name(*node)).collect(),
            states: SubtaskState::ALL.map(SubtaskState::word).into(),
            subtasks: out,
        }
    }

    /// Returns the indices of the subtasks that match the state and node filters, in sorted order.
    pub fn select(&self, states: &[&str], node: Option<&str>, sort: Sort) -> Vec<usize> {
        let named = node.map(|name| self.nodes.iter().copied().find(|node| self.node_name(*node) == name));
        let is_selected = |at: &usize| {
            (states.is_empty() || states.contains(&self.state(*at).word()))
                && named.is_none_or(|node| node.is_some() && node == self.node(*at))
        };
        let (mut selected, now): (Vec<_>, _) =
            ((0..self.seen.len()).filter(is_selected).collect(), self.now());
        match sort {
            Sort::Subtask => {}
            Sort::Cells => selected.sort_by_key(|at| self.cells(*at)),
            Sort::RanMs => {
                selected.sort_by_cached_key(|at| self.ran_ms(*at, now).map(|ms| (ms * 1000.0) as u64))
            }
        }
        selected
    }

    pub fn row(&self, at: usize) -> Option<Subtask> {
        let (id, entry, state) = (SubtaskId(at as u32), &self.replica.durable().entries[at], self.state(at));
        let subtask = self.record.subtasks.get(id)?;
        Some(Subtask {
            subtask: id.0,
            name: self.name(id, subtask),
            state: state.word(),
            cells: subtask.cells,
            cells_done: self.cells_done(at),
            attempt: entry.attempt.0,
            lost: self.seen[at].lost,
            rank: (state == SubtaskState::Computing).then_some(entry.rank.0),
            node: self.node(at).map(|node| self.node_name(node)).unwrap_or_default(),
            ran_ms: self.ran_ms(at, self.now()),
            block: subtask.block.map(|block| corners(block).into()),
        })
    }
}
