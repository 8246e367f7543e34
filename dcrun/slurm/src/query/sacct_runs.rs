//! The runs of a job or task that was requeued, and the steps of each. docs/design/accounting.md has the rules.

use super::job;
use super::sacct::SCRIPT_KERNEL;
use super::sacct_fields::SacctRow;
use super::state::{CANCELLED, FAILED, NODE_FAIL, PREEMPTED, REQUEUED, RUNNING, SlurmJobState, TIMEOUT};
use super::values;
use dc_cli::CliError;
use dc_client::SchedulerConnection;
use dc_model::cluster::query::accounting::{AccountingEntry, AccountingQuery, NOT_ENDED_MS};
use std::collections::{BTreeMap, BTreeSet};

const SIGTERM: u64 = 15;

/// An accounting entry, and when the next run of its job or task was queued.
pub(super) struct Run {
    pub entry: AccountingEntry,
    pub next_submitted_ms: Option<u64>,
}

impl Run {
    /// As in Slurm, a run that had ended before its job was requeued counts as requeued too.
    pub(super) fn state(&self) -> SlurmJobState {
        if self.next_submitted_ms.is_some() && !self.entry.is_interrupted_run() {
            return REQUEUED;
        }
        SlurmJobState::from_dc_state(&self.entry.state, &self.entry.cause)
    }
}

/// Links the runs among entries that are in the order of their ends.
pub(super) fn link_runs(entries: Vec<AccountingEntry>) -> Vec<Run> {
    let mut runs: Vec<Run> = Vec::new();
    // When the latest run that was seen of each job or task was queued.
    let mut next_submissions: BTreeMap<(u64, u64), u64> = BTreeMap::new();
    let entries = dc_client::without_relisted_tasks(entries);
    for entry in dc_client::without_replaced_runs(entries).into_iter().rev() {
        let next_submitted_ms = next_submissions.insert((entry.id, entry.position), entry.submitted_ms);
        runs.push(Run { entry, next_submitted_ms });
    }
    runs.reverse();
    runs
}

/// The accounting entries of steps by their job and task, in the order of their ids.
#[derive(Default)]
pub(super) struct StepEntries(BTreeMap<(u64, Option<u32>), Vec<AccountingEntry>>);

impl StepEntries {
    /// Fetches the steps of the scripts among `rows`.
    pub(super) fn fetch(connection: &mut SchedulerConnection, rows: &[SacctRow]) -> Result<Self, CliError> {
        let scripts = rows.iter().filter(|row| row.entry.kernel == SCRIPT_KERNEL && row.entry.started_ms > 0);
        let ids: BTreeSet<u64> = scripts.map(|row| row.id).collect();
        let mut steps = Self::default();
        if ids.is_empty() {
            return Ok(steps);
        }
        // Position 0 leaves out the tasks of arrays.
        let query = AccountingQuery {
            ids: ids.into_iter().collect(),
            positions: vec![0],
            until_ms: NOT_ENDED_MS,
            ..AccountingQuery::default()
        };
        let mut all = job::fetch_accounting_entries(connection, &query)?;
        all.sort_by_key(|entry| entry.id);
        for entry in all.into_iter().filter(|entry| entry.parent > 0) {
            let task = entry.step.split_once('.').and_then(|(task, _)| task.parse().ok());
            steps.0.entry((entry.parent, task)).or_default().push(entry);
        }
        Ok(steps)
    }

    /// Returns the row of a run, followed by the rows of its script and its steps.
    pub(super) fn expand(&mut self, mut job: SacctRow) -> Vec<SacctRow> {
        if job.entry.started_ms == 0 {
            return vec![job];
        }
        let own = AccountingEntry { limit_ms: 0, ..job.entry.clone() };
        let mut rows = Vec::new();
        if own.kernel != SCRIPT_KERNEL {
            rows.push(step_row(&job, "0".to_owned(), own));
        } else if own.interactive == 0 {
            rows.push(step_row(&job, "batch".to_owned(), batch_step_entry(own)));
        }
        let until_ms = match job.next_submitted_ms {
            Some(submitted_ms) => submitted_ms,
            None if job.entry.is_interrupted_run() => job.entry.ended_ms,
            None => NOT_ENDED_MS,
        };
        let of_this_run = job.entry.submitted_ms..until_ms;
        if let Some(steps) = self.0.get_mut(&(job.id, job.single_task_index())) {
            for entry in steps.extract_if(.., |step| of_this_run.contains(&step.submitted_ms)) {
                let number = entry.step.rsplit('.').next().and_then(|number| number.parse().ok());
                rows.push(step_row(&job, job::step_label(number, entry.id), entry));
            }
        }
        job.entry.cpu_ms = rows.iter().map(|row| row.entry.cpu_ms).sum();
        rows.insert(0, job);
        rows
    }
}

/// Slurm calls a step cancelled if a signal or the end of its job has stopped it.
fn step_row(job: &SacctRow, label: String, mut entry: AccountingEntry) -> SacctRow {
    let own_state = SlurmJobState::from_dc_state(&entry.state, &entry.cause);
    let has_reached_own_limit = entry.limit_ms > 0 && entry.elapsed_ms + 1000 >= entry.limit_ms;
    let was_stopped = [CANCELLED, TIMEOUT, NODE_FAIL, PREEMPTED].contains(&own_state)
        || own_state == REQUEUED && entry.status == 0;
    if was_stopped {
        entry.signal = SIGTERM;
    }
    let state = match own_state {
        TIMEOUT if has_reached_own_limit => TIMEOUT,
        _ if was_stopped => CANCELLED,
        FAILED | REQUEUED if entry.signal > 0 => CANCELLED,
        REQUEUED => FAILED,
        _ if own_state.has_ended() => own_state,
        _ => RUNNING,
    };
    SacctRow { step: Some(label), state, entry, ..job.clone() }
}

/// The part of a job's entry that belongs to its script's node. Where that is unknown, all nodes count as equal.
fn batch_step_entry(job: AccountingEntry) -> AccountingEntry {
    let (nodelist, cpus, asked_bytes, gpus) = match job.batch_cpus {
        0 => {
            let first = job.nodelist.split(',').next().unwrap_or_default();
            (
                values::text_or(&job.batch_host, first),
                job.cpu_count() / job.nodes.max(1),
                job.asked_bytes,
                job.gpus / job.nodes.max(1),
            )
        }
        cpus => (job.batch_host.clone(), cpus, job.batch_bytes, job.batch_gpus),
    };
    let cores = (cpus * job.cores).div_ceil(job.cpu_count().max(1));
    AccountingEntry {
        name: "batch".to_owned(),
        nodes: 1,
        subtasks: 1,
        cores,
        cpus,
        asked_bytes,
        mem_bytes: asked_bytes,
        gpus,
        nodelist,
        ..job
    }
}
