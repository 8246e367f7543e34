//! Builds the rows of node, job and subtask listings from the core's views and the daemon's own data.

use crate::daemon::nodes::silence::describe_silence;
use crate::daemon::{Daemon, clock};
use dc_job::job::{JobPhase, SubtaskPhase};
use dc_model::SubtaskId;
use dc_model::cluster::{JobRow, NodeRow, SubtaskRow};
use dcsched_core::cluster::{JobId, JobView, NodeId, NodeView};

const TEXT_BYTES_MAX: usize = 1000;

fn ns_to_ms(ns: u64) -> u64 {
    ns / 1_000_000
}

pub(crate) fn truncate_text(text: &str) -> String {
    let mut end = text.len().min(TEXT_BYTES_MAX);
    while !text.is_char_boundary(end) {
        end -= 1;
    }
    text.get(..end).unwrap_or_default().to_owned()
}

pub(crate) fn job_state_name(view: &JobView<'_>) -> &'static str {
    match view.phase() {
        JobPhase::New => "waiting",
        JobPhase::Running if view.suspended_since().is_some() => "suspended",
        JobPhase::Running if view.cores_and_nodes().0 > 0 => "running",
        JobPhase::Running => "waiting",
        JobPhase::Stopping(_) => "stopping",
        JobPhase::Merging | JobPhase::Merged => "merging",
        JobPhase::Ended(status) => view.end_state(status).as_str(),
    }
}

/// Remaining time at the rate so far, in ms; `None` before anything is done.
fn extrapolate_remaining_ms(ran_ms: u64, done: u64, left: u64) -> Option<u64> {
    let left_ms = (u128::from(ran_ms) * u128::from(left)).checked_div(u128::from(done))?;
    Some(u64::try_from(left_ms).unwrap_or(u64::MAX))
}

impl Daemon {
    pub(crate) fn node_rows(&self) -> Vec<NodeRow> {
        self.core.nodes().all().map(|view| self.row_of_node(&view)).collect()
    }

    pub(crate) fn node_row(&self, node: NodeId) -> Option<NodeRow> {
        self.core.nodes().get(node).map(|view| self.row_of_node(&view))
    }

    fn row_of_node(&self, view: &NodeView<'_>) -> NodeRow {
        let facts = self.node_facts.get(&view.id).cloned().unwrap_or_default();
        let (cores, cores_used) = view.total_and_used_cores();
        let (heartbeats, heard) = view.heartbeats();
        let (resources, resources_used) = view.resources();
        let policy = &self.settings.site_policy.policy;
        let remark = self
            .core
            .status()
            .node_control_text(view.id)
            .or_else(|| self.core.rules().maintenance_texts(view.id).next())
            .or_else(|| self.providers.describe_node_origin(view.name()));
        NodeRow {
            added: dc_model::cluster::NodeRowAdditions {
                memory_used_bytes: view.memory_used_bytes(),
                threads_per_core: view
                    .size()
                    .filter(|_| policy.counts_threads)
                    .map_or(0, |size| size.threads_per_core),
                weight: policy.node_weights.of(view.name()),
                shown_state: self.core.nodes().shown_node_state(view.id),
                is_reboot_pending: self.core.nodes().is_reboot_pending(view.id),
            },
            number: view.id,
            name: view.name().to_owned(),
            state: view.state,
            reason: truncate_text(view.closed_reason().or(remark.as_deref()).unwrap_or_default()),
            fingerprint: self.node_fingerprint(view.name(), &facts),
            address: facts.address,
            cores,
            cores_used,
            memory_bytes: view.memory_bytes(),
            ranks: if view.is_connected() { facts.ranks } else { 0 },
            done: view.subtasks_done(),
            heartbeats,
            silent_ms: heard.map_or(0, |heard| ns_to_ms(clock::now().saturating_sub(heard))),
            load_centi: facts.load_centi,
            speed_permille: view.speed_permille(),
            enforced: facts.enforced,
            resources,
            resources_used,
        }
    }

    /// Builds a job's row for a listing. Its reason for waiting is looked up only if `with_reason` is set.
    pub(crate) fn job_row(&mut self, id: JobId, with_reason: bool) -> Option<JobRow> {
        let silence = describe_silence(&self.silences, &self.core.jobs().get(id)?);
        let reason = match self.core.jobs().get(id)?.status() {
            Some(_) => truncate_text(&self.failure_reason(id)),
            None if !silence.is_empty() => silence,
            None if with_reason => truncate_text(&self.core.status().pending_reason_text(id)),
            None => String::new(),
        };
        let view = self.core.jobs().get(id)?;
        let job = view.job();
        let (cores, nodes) = view.cores_and_nodes();
        let tally = self.job_cache.completion(&view);
        let outline = self.job_cache.job_size(id);
        let phase = view.phase();
        let has_ended = matches!(phase, JobPhase::Ended(_));
        let ran_ms = view.first_launch().map(|at| {
            let until = view.run_time_end(clock::now());
            ns_to_ms(until.saturating_sub(at))
        });
        let cells_done = tally.cells_done.saturating_add(self.progress.job_cells_done(id));
        let left_ms = if cores == 0 || has_ended {
            None
        } else {
            let left = tally.cells.saturating_sub(cells_done);
            let learned = job.and_then(|job| job.cost_model().predict_ns(left));
            learned
                .map(|ns| ns_to_ms(ns / u64::from(cores)))
                .or_else(|| extrapolate_remaining_ms(ran_ms?, cells_done, left))
        };
        let held = self.core.allocations().allocation_cores(id).map(|(_, cores)| cores);
        let (cores, nodes) = match held.fold((0, 0), |(sum, count), cores| (sum + cores, count + 1)) {
            (_, 0) => (cores, nodes),
            held => held,
        };
        Some(JobRow {
            id,
            uuid: view.uuid(),
            name: truncate_text(self.job_cache.name(view.uuid())),
            uid: view.uid(),
            state: job_state_name(&view).to_owned(),
            reason,
            status: view.status(),
            ranks: view
                .resource_request()
                .ranks_max
                .filter(|_| self.job_cache.arrays.contains_key(&id))
                .unwrap_or(outline.ranks),
            cores,
            nodes,
            requested: view
                .resource_request()
                .cores_and_nodes(self.job_cache.arrays.contains_key(&id), outline.ranks),
            subtasks: self.job_cache.subtask_count(&view),
            subtasks_done: tally.done,
            cells: tally.cells,
            cells_done,
            ran_ms,
            left_ms,
        })
    }

    /// The row of one subtask of a job that has not started.
    pub(crate) fn pending_subtask_row(&mut self, id: JobId, subtask: SubtaskId) -> Option<SubtaskRow> {
        let described = self.job_cache.decoded_job(&self.core, id)?;
        let cells = described.record.subtasks.get(subtask)?.cells;
        Some(SubtaskRow {
            subtask,
            state: SubtaskPhase::Waiting.display_name().to_owned(),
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
    pub(crate) fn ended_subtask_rows(
        &self,
        id: JobId,
        subtasks: impl Iterator<Item = SubtaskId>,
    ) -> Vec<SubtaskRow> {
        let view = self.core.jobs().get(id);
        let past = view.and_then(|view| Some((view.archived()?.decode().ok()?, view.record())));
        let Some((durable, Ok(mut record))) =
            past.map(|(state, bytes)| (state, dc_spool::job::decode(&bytes)))
        else {
            return Vec::new();
        };
        durable.apply_splits_to(&mut record);
        let row = |subtask: SubtaskId| {
            let (entry, cells) =
                (durable.subtasks.get(subtask.index())?, record.subtasks.get(subtask)?.cells);
            let is_done = matches!(
                entry.phase,
                SubtaskPhase::Computed | SubtaskPhase::Merging | SubtaskPhase::Completed
            );
            let phase = match entry.phase {
                SubtaskPhase::Computed if record.options.merges.is_empty() => SubtaskPhase::Completed,
                phase => phase,
            };
            Some(SubtaskRow {
                subtask,
                state: phase.display_name().to_owned(),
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
    pub(crate) fn subtask_row(&self, id: JobId, subtask: SubtaskId) -> Option<SubtaskRow> {
        let view = self.core.jobs().get(id)?;
        let job = view.job()?;
        let entry = job.durable().subtasks.get(subtask.index())?;
        let need = job.spec().needs.get(subtask.index())?;
        let running = job.running(subtask).filter(|running| running.predecessor.is_none());
        let is_done =
            matches!(entry.phase, SubtaskPhase::Computed | SubtaskPhase::Merging | SubtaskPhase::Completed);
        let node = if entry.node == 0 { String::new() } else { self.node_name(entry.node) };
        let ran_ns = self.attempt_start_times.get(&(id, subtask)).filter(|_| running.is_some());
        let ran_ms = ran_ns.map(|at| ns_to_ms(clock::now().saturating_sub(*at)));
        let reported_cells =
            running.and_then(|running| self.progress.cells_done(id, subtask, running.attempt));
        let left = need.cells.saturating_sub(reported_cells.unwrap_or(0));
        let predicted = job.cost_model().predict_ns(left / u64::from(need.cores.max(1))).map(ns_to_ms);
        let left_ms = ran_ms.and_then(|ran| match reported_cells {
            Some(reported_cells) => predicted.or_else(|| extrapolate_remaining_ms(ran, reported_cells, left)),
            None => predicted.map(|whole| whole.saturating_sub(ran)),
        });
        Some(SubtaskRow {
            subtask,
            state: job.display_state(subtask).to_owned(),
            cells: need.cells,
            cells_done: if is_done { need.cells } else { reported_cells.unwrap_or(0) },
            attempt: entry.attempt,
            rank: running.map(|running| running.rank),
            node,
            ran_ms,
            left_ms,
        })
    }
}
