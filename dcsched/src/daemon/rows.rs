//! Builds the rows of node, job and subtask listings from the core's views and the daemon's own data.

use super::{Daemon, clock};
use dc_model::SubtaskId;
use dc_model::cluster::{JobRow, NodeRow, SubtaskRow};
use dcsched_core::cluster::{JobId, JobView, NodeId, NodeView};
use dcsched_core::job::{JobPhase, Phase};

const TEXT_BYTES_MAX: usize = 1000;

fn ms(ns: u64) -> u64 {
    ns / 1_000_000
}

pub(super) fn cut(text: &str) -> String {
    let mut end = text.len().min(TEXT_BYTES_MAX);
    while !text.is_char_boundary(end) {
        end -= 1;
    }
    text.get(..end).unwrap_or_default().to_owned()
}

pub(super) fn state(view: &JobView<'_>) -> &'static str {
    match view.phase() {
        JobPhase::New => "waiting",
        JobPhase::Running if view.cores_and_nodes().0 > 0 => "running",
        JobPhase::Running => "waiting",
        JobPhase::Stopping(_) => "stopping",
        JobPhase::Merging | JobPhase::Merged => "merging",
        JobPhase::Ended(status) => view.end_state(status).word(),
    }
}

/// Remaining time at the rate so far, in ms; `None` before anything is done.
fn at_that_rate(ran_ms: u64, done: u64, left: u64) -> Option<u64> {
    let left_ms = (u128::from(ran_ms) * u128::from(left)).checked_div(u128::from(done))?;
    Some(u64::try_from(left_ms).unwrap_or(u64::MAX))
}

impl Daemon {
    pub(super) fn node_rows(&self) -> Vec<NodeRow> {
        self.core.nodes().map(|view| self.row_of_node(&view)).collect()
    }

    pub(super) fn node_row(&self, node: NodeId) -> Option<NodeRow> {
        self.core.node(node).map(|view| self.row_of_node(&view))
    }

    fn row_of_node(&self, view: &NodeView<'_>) -> NodeRow {
        let facts = self.facts.get(&view.id).cloned().unwrap_or_default();
        let (cores, cores_used) = view.cores();
        let (heartbeats, heard) = view.heartbeats();
        let (resources, resources_used) = view.resources();
        let remark = self.core.maintenance_of(view.id).next().or_else(|| self.providers.origin(view.name()));
        NodeRow {
            number: view.id,
            name: view.name().to_owned(),
            state: view.state,
            reason: cut(view.drained().or(remark.as_deref()).unwrap_or_default()),
            fingerprint: self.key_of_node(view.name(), &facts),
            address: facts.address,
            cores,
            cores_used,
            memory_bytes: view.memory_bytes(),
            ranks: if view.is_connected() { facts.ranks } else { 0 },
            done: view.done(),
            heartbeats,
            silent_ms: heard.map_or(0, |heard| ms(clock::now().saturating_sub(heard))),
            load_centi: facts.load_centi,
            speed_permille: view.speed_permille(),
            enforced: facts.enforced,
            resources,
            resources_used,
        }
    }

    /// The row of a job; the reason for waiting is only looked up on request.
    pub(super) fn job_row(&mut self, id: JobId, wants_reason: bool) -> Option<JobRow> {
        let reason = match self.core.job(id)?.status() {
            Some(_) => cut(&self.reason_of_end(id)),
            None if wants_reason => cut(&self.core.reason(id)),
            None => String::new(),
        };
        let view = self.core.job(id)?;
        let job = view.job();
        let (cores, nodes) = view.cores_and_nodes();
        let tally = self.known.tally(&view);
        let outline = self.known.outline(id);
        let phase = view.phase();
        let has_ended = matches!(phase, JobPhase::Ended(_));
        let ran_ms = view.first_launch().map(|at| {
            let until = view.ended().unwrap_or_else(clock::now);
            ms(until.saturating_sub(at))
        });
        let cells_done = tally.cells_done.saturating_add(self.progress.sum(id));
        let left_ms = if cores == 0 || has_ended {
            None
        } else {
            let left = tally.cells.saturating_sub(cells_done);
            let learned = job.and_then(|job| job.cost().predict_ns(left));
            learned.map(|ns| ms(ns / u64::from(cores))).or_else(|| at_that_rate(ran_ms?, cells_done, left))
        };
        let held = self.core.held(id).map(|(_, cores)| cores);
        let (cores, nodes) = match held.fold((0, 0), |(sum, count), cores| (sum + cores, count + 1)) {
            (_, 0) => (cores, nodes),
            held => held,
        };
        Some(JobRow {
            id,
            uuid: view.uuid(),
            name: cut(self.known.name(view.uuid())),
            uid: view.uid(),
            state: state(&view).to_owned(),
            reason,
            status: view.status(),
            ranks: outline.ranks,
            cores,
            nodes,
            subtasks: outline.subtasks,
            subtasks_done: tally.done,
            cells: tally.cells,
            cells_done,
            ran_ms,
            left_ms,
        })
    }

    /// The row of one subtask of a job that has not started.
    pub(super) fn waiting_row(&mut self, id: JobId, subtask: SubtaskId) -> Option<SubtaskRow> {
        let described = self.known.described(&self.core, id)?;
        let cells = described.record.subtasks.get(subtask)?.cells;
        Some(SubtaskRow {
            subtask,
            state: Phase::Waiting.shown().to_owned(),
            cells,
            cells_done: 0,
            attempt: dc_model::Attempt(0),
            rank: None,
            node: String::new(),
            ran_ms: None,
            left_ms: None,
        })
    }

    /// The rows of an ended job's subtasks. The job's state is decoded once for all of them.
    pub(super) fn past_rows(&self, id: JobId, subtasks: impl Iterator<Item = SubtaskId>) -> Vec<SubtaskRow> {
        let view = self.core.job(id);
        let past = view.and_then(|view| Some((view.past()?.durable().ok()?, view.record())));
        let Some((durable, Ok(record))) = past.map(|(state, bytes)| (state, dc_spool::job::decode(&bytes)))
        else {
            return Vec::new();
        };
        let row = |subtask: SubtaskId| {
            let (entry, cells) = (durable.entries.get(subtask.index())?, record.subtasks.get(subtask)?.cells);
            let is_done = matches!(entry.phase, Phase::Computed | Phase::Merging | Phase::Completed);
            let phase = match entry.phase {
                Phase::Computed if record.options.merges.is_empty() => Phase::Completed,
                phase => phase,
            };
            Some(SubtaskRow {
                subtask,
                state: phase.shown().to_owned(),
                cells,
                cells_done: if is_done { cells } else { 0 },
                attempt: entry.attempt,
                rank: None,
                node: if entry.node == 0 { String::new() } else { self.node_name(entry.node) },
                ran_ms: None,
                left_ms: None,
            })
        };
        subtasks.filter_map(row).collect()
    }

    /// The row of one subtask of a job that has started and not ended.
    pub(super) fn subtask_row(&self, id: JobId, subtask: SubtaskId) -> Option<SubtaskRow> {
        let view = self.core.job(id)?;
        let job = view.job()?;
        let entry = job.durable().entries.get(subtask.index())?;
        let need = job.spec().needs.get(subtask.index())?;
        let running = job.running(subtask).filter(|running| running.behind.is_none());
        let is_done = matches!(entry.phase, Phase::Computed | Phase::Merging | Phase::Completed);
        let node = if entry.node == 0 { String::new() } else { self.node_name(entry.node) };
        let ran_ns = self.started.get(&(id, subtask)).filter(|_| running.is_some());
        let ran_ms = ran_ns.map(|at| ms(clock::now().saturating_sub(*at)));
        let said = running.and_then(|running| self.progress.of(id, subtask, running.attempt));
        let left = need.cells.saturating_sub(said.unwrap_or(0));
        let predicted = job.cost().predict_ns(left / u64::from(need.cores.max(1))).map(ms);
        let left_ms = ran_ms.and_then(|ran| match said {
            Some(said) => predicted.or_else(|| at_that_rate(ran, said, left)),
            None => predicted.map(|whole| whole.saturating_sub(ran)),
        });
        Some(SubtaskRow {
            subtask,
            state: job.shown(subtask).to_owned(),
            cells: need.cells,
            cells_done: if is_done { need.cells } else { said.unwrap_or(0) },
            attempt: entry.attempt,
            rank: running.map(|running| running.rank),
            node,
            ran_ms,
            left_ms,
        })
    }
}
