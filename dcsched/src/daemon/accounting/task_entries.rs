//! Accounting entries of array tasks: one for each task that ran, and lists of indices for the others.

use super::entries::{EntryBuilder, format_node_list};
use crate::daemon::clock;
use crate::daemon::node_names::node_name;
use dc_job::job::SubtaskPhase;
use dc_model::cluster::JobState;
use dc_model::cluster::query::accounting::{AccountingEntry, NOT_ENDED_MS};
use dc_model::cluster::query::detail::SUSPENDED_CAUSE;
use dc_model::job::Array;
use dc_model::{JobEndState, JobId, LaunchStage, NodeId, Outcome, SubtaskId};
use dcsched_core::cluster::JobKind;
use std::collections::BTreeMap;

/// Maximum number of ranges of array indices in one accounting entry. Each takes up to 33 bytes of its text.
const RANGES_PER_ENTRY_MAX: usize = 30;
/// Maximum number of accounting entries that list the indices of an array's tasks in one state. The loop builds
/// them, so their number must be small.
const INDEX_LIST_ENTRIES_MAX: usize = 200;
/// Maximum number of further such entries for tasks that were cancelled before their array's end.
const CANCELLATION_ENTRIES_MAX: usize = 100;
/// Maximum number of waiting tasks that get an entry each, because they were requeued or have their own time limits.
/// Further ones are listed.
const WAITING_TASK_ENTRIES_MAX: usize = 200;

/// Builds an accounting entry without usage for tasks of an array, with the array's name, account, queue and other
/// labels.
fn empty_task_entry(array: &AccountingEntry, first: u32, tasks: String) -> AccountingEntry {
    AccountingEntry {
        id: array.id,
        position: u64::from(first) + 1,
        tasks,
        uid: array.uid,
        asked_bytes: array.asked_bytes,
        submitted_ms: array.submitted_ms,
        ended_ms: array.ended_ms,
        name: array.name.clone(),
        account: array.account.clone(),
        queue: array.queue.clone(),
        kernel: array.kernel.clone(),
        comment: array.comment.clone(),
        wckey: array.wckey.clone(),
        qos: array.qos.clone(),
        reservation: array.reservation.clone(),
        licenses: array.licenses.clone(),
        features: array.features.clone(),
        ..AccountingEntry::default()
    }
}

pub(super) fn with_outcome(task: AccountingEntry, outcome: Outcome, ended_ms: u64) -> AccountingEntry {
    let state = JobEndState::from_outcome(outcome, true).as_str().to_owned();
    let signal = if let Outcome::Signalled(signal) = outcome { signal.into() } else { 0 };
    // The database tells a task's runs apart by their ends.
    let ended_ms = if task.restarts > 0 { ended_ms.max(task.submitted_ms + 1) } else { ended_ms };
    let limit_ms = match outcome {
        Outcome::NotLaunched { stage: LaunchStage::Time, errno: seconds @ 1.. } => {
            u64::from(seconds.unsigned_abs()) * 1000
        }
        _ => task.limit_ms,
    };
    AccountingEntry { status: outcome.exit_status().into(), signal, state, ended_ms, limit_ms, ..task }
}

fn index_list_entries(array: &AccountingEntry, indices: Vec<u32>) -> Vec<AccountingEntry> {
    let Ok(indices) = Array::from_indices(indices) else { return Vec::new() };
    let (firsts, texts): (Vec<_>, Vec<_>) =
        indices.formatted_ranges().take(RANGES_PER_ENTRY_MAX * INDEX_LIST_ENTRIES_MAX).unzip();
    let index_list_entries =
        firsts.into_iter().step_by(RANGES_PER_ENTRY_MAX).zip(texts.chunks(RANGES_PER_ENTRY_MAX));
    index_list_entries
        .map(|(first, texts)| empty_task_entry(array, first, format!("[{}]", texts.join(","))))
        .collect()
}

fn as_cancelled(tasks: AccountingEntry, ended_ms: u64) -> AccountingEntry {
    let ended_ms = ended_ms.max(tasks.submitted_ms);
    with_outcome(tasks, Outcome::CANCELLED, ended_ms)
}

/// Lists the indices of cancelled tasks by their ends. Those for which there are too many lists end with their array.
fn cancelled_list_entries(
    array: &AccountingEntry,
    indices_by_end: BTreeMap<u64, Vec<u32>>,
) -> Vec<AccountingEntry> {
    let mut entries = Vec::new();
    let mut ending_with_array = Vec::new();
    for (ended_ms, indices) in indices_by_end {
        if ended_ms == array.ended_ms || entries.len() >= CANCELLATION_ENTRIES_MAX {
            ending_with_array.extend(indices);
            continue;
        }
        let lists = index_list_entries(array, indices.clone());
        if entries.len() + lists.len() > CANCELLATION_ENTRIES_MAX {
            ending_with_array.extend(indices);
            continue;
        }
        entries.extend(lists.into_iter().map(|list| as_cancelled(list, ended_ms)));
    }
    ending_with_array.sort_unstable();
    for list in index_list_entries(array, ending_with_array) {
        entries.push(as_cancelled(list, array.ended_ms));
    }
    entries
}

impl EntryBuilder<'_> {
    /// The entry of a single task without the usage of a run.
    pub(super) fn unstarted_task_entry(
        &self,
        array: &AccountingEntry,
        subtask: SubtaskId,
    ) -> Option<AccountingEntry> {
        let id = JobId(array.id);
        let view = self.core.tables().job(id)?;
        let indices = self.job_cache.array(id)?;
        let index = indices.index(subtask)?;
        let requeued_ms = self.aux_state.ledger.reruns.task_requeued_ms(id, subtask);
        Some(AccountingEntry {
            number: if array.number == 0 { 0 } else { view.number_of(Some(indices), Some(index)) },
            submitted_ms: requeued_ms.unwrap_or(array.submitted_ms),
            limit_ms: u64::from(self.core.tables().task_limit_s(id, subtask)) * 1000,
            restarts: view.run_count_before(subtask).into(),
            ..empty_task_entry(array, index, index.to_string())
        })
    }

    pub(super) fn running_task_entry(
        &self,
        array: &AccountingEntry,
        subtask: SubtaskId,
    ) -> Option<AccountingEntry> {
        let id = JobId(array.id);
        let running = self.aux_state.ledger.running_attempt(id, subtask)?;
        let view = self.core.tables().job(id)?;
        let job = view.job()?;
        let options = &job.spec().options;
        let index = options.array.as_ref()?.index(subtask)?;
        let node = NodeId(job.durable().subtasks.get(subtask.index())?.node);
        let used = running.used.unwrap_or_default();
        let age_ms = clock::now().saturating_sub(running.since) / 1_000_000;
        let elapsed_ms = match running.used {
            Some(used) => {
                used.core_us / u64::from(job.spec().needs.get(subtask.index())?.cores.max(1)) / 1000
            }
            None => {
                let suspended_since = self.core.tables().task_suspended_since(id, subtask);
                let counted_until = suspended_since.unwrap_or(view.run_time_end(clock::now()));
                counted_until.saturating_sub(running.since) / 1_000_000
            }
        };
        let uncounted_ms =
            self.reported.usage.age_ns.saturating_add(self.reported.usage.paused_ns) / 1_000_000;
        let held = self.core.tables().job_meter(id).of_subtask(subtask)?;
        let cores = held.cores;
        let mut names = Vec::new();
        if node != NodeId::NONE {
            let nodes = self.core.tables().nodes_of_task_with_lost(id, Some(index), node);
            names.extend(nodes.into_iter().map(|node| node_name(self.core, node)));
        }
        let task = self.unstarted_task_entry(array, subtask)?;
        let entry = AccountingEntry {
            mem_bytes: held.mem_bytes,
            gpus: held.gpus_milli / 1000,
            gpu_ms: elapsed_ms.saturating_mul(held.gpus_milli) / 1000,
            state: "running".to_owned(),
            started_ms: clock::unix_ms()
                .saturating_sub(age_ms.max(elapsed_ms + uncounted_ms))
                .max(array.started_ms)
                .max(task.submitted_ms),
            elapsed_ms,
            cores,
            nodes: names.len().max(1) as u64,
            nodelist: format_node_list(names),
            subtasks: 1,
            restarts: match view.interruption(subtask) {
                Some(interruption) => interruption.reruns.into(),
                None => 0,
            },
            preemptions: view.preemptions().subtasks.get(&subtask).copied().unwrap_or(0).into(),
            cpu_ms: used.cpu_us / 1000,
            peak_bytes: used.peak_bytes,
            core_ms: elapsed_ms.saturating_mul(cores),
            ..task
        };
        let entry = self.with_script_nodes(self.with_measurements(entry), Some(index), node);
        Some(entry.with_billing(held.billing_milli, elapsed_ms.saturating_mul(held.billing_milli) / 1000))
    }

    /// Builds accounting entries for the array tasks that have no final entry: those that run, wait, or were cancelled
    /// while waiting.
    pub(super) fn provisional_task_entries(&self, array: &AccountingEntry) -> Vec<AccountingEntry> {
        let id = JobId(array.id);
        // An unmet dependency may end an array in the step that submits it, before the cache has its indices.
        let is_array = matches!(self.core.tables().job(id), Some(view) if view.kind() == JobKind::Array);
        let described = if is_array && !self.job_cache.is_array(id) {
            self.job_cache.decoded_job(self.core, id)
        } else {
            None
        };
        let indices = match &described {
            Some(described) => described.record.options.array.as_ref(),
            None => self.job_cache.array(id),
        };
        let Some(indices) = indices else { return Vec::new() };
        let states =
            self.core.tables().job(id).and_then(|view| view.job()).map(|job| &job.durable().subtasks);
        let reruns = &self.aux_state.ledger.reruns;
        let mut single_count = 0;
        let mut entries = Vec::new();
        let mut waiting = Vec::new();
        let mut cancelled_by_end: BTreeMap<u64, Vec<u32>> = BTreeMap::new();
        let as_waiting = |tasks| AccountingEntry { state: "waiting".to_owned(), ..tasks };
        for (subtask, index) in (0..).map(SubtaskId).zip(indices.indices()) {
            let state = states.and_then(|states| states.get(subtask.index()));
            let outcome = state.and_then(|state| state.last_outcome);
            let phase = match state {
                Some(state) => state.phase,
                None => SubtaskPhase::Waiting,
            };
            match phase {
                SubtaskPhase::Computed | SubtaskPhase::Merging | SubtaskPhase::Completed => {}
                SubtaskPhase::Failed if outcome != Some(Outcome::CANCELLED) => {}
                SubtaskPhase::Computing => {
                    let Some(mut task) = self.running_task_entry(array, subtask) else { continue };
                    if self.core.tables().is_suspended(id)
                        || self.core.tables().task_suspended_since(id, subtask).is_some()
                    {
                        task.state = JobState::Suspended.word().to_owned();
                        task.cause = SUSPENDED_CAUSE.to_owned();
                    }
                    entries.push(task);
                }
                _ if self.aux_state.ledger.has_cancelled_task_entry(id, subtask) => {}
                _ if reruns.is_task_booked(id, subtask) => {}
                SubtaskPhase::Waiting | SubtaskPhase::Granted | SubtaskPhase::Failed => {
                    let is_waiting = phase != SubtaskPhase::Failed && array.ended_ms == NOT_ENDED_MS;
                    let cancelled_ms = self.aux_state.ledger.cancelled_tasks.ended_ms(id, subtask);
                    let ended_ms = cancelled_ms.unwrap_or(array.ended_ms).min(array.ended_ms);
                    if single_count < WAITING_TASK_ENTRIES_MAX
                        && (reruns.task_requeued_ms(id, subtask).is_some()
                            || self.core.tables().own_task_limit_s(id, subtask).is_some())
                        && let Some(task) = self.unstarted_task_entry(array, subtask)
                    {
                        single_count += 1;
                        entries.push(if is_waiting {
                            as_waiting(task)
                        } else {
                            as_cancelled(task, ended_ms)
                        });
                    } else if is_waiting {
                        waiting.push(index);
                    } else {
                        cancelled_by_end.entry(ended_ms).or_default().push(index);
                    }
                }
            }
        }
        let numbered = |list: AccountingEntry| match (self.core.tables().job(id), Array::parse(&list.tasks)) {
            (Some(view), Ok(tasks)) => {
                AccountingEntry { number: view.number_of_tasks(Some(indices), Some(&tasks)), ..list }
            }
            _ => list,
        };
        let limit_s = match waiting.first().and_then(|index| indices.subtask(*index)) {
            Some(subtask) => self.core.tables().task_limit_s(id, subtask),
            None => 0,
        };
        for list in index_list_entries(array, waiting) {
            entries
                .push(as_waiting(AccountingEntry { limit_ms: u64::from(limit_s) * 1000, ..numbered(list) }));
        }
        entries.extend(cancelled_list_entries(array, cancelled_by_end).into_iter().map(numbered));
        entries
    }
}
