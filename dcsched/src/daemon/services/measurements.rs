//! Passes the nodes' measurements to the usage monitor, and journals the histories of jobs that end.

use crate::daemon::{Daemon, DaemonError, clock};
use dc_model::cluster::query::accounting::AccountingEntry;
use dc_model::cluster::query::history::JobOrTask;
use dc_model::usage::{UsageSample, UsageTotals};
use dc_model::wire::AttemptUsage;
use dc_model::{JobEndState, JobUuid, SubtaskId};
use dcsched_accounting::history::HistoryClosing;
use dcsched_accounting::monitor::MeasuredJob;
use dcsched_accounting::record::HistoryRecord;
use dcsched_core::cluster::{JobId, JobView, NodeId};

// With these limits the end of a history fits into one journal record.
const STATE_BYTES_MAX: usize = 512 << 10;
const NODE_NAMES_MAX: usize = 4096;

/// `subtask` selects the task of an array.
fn measured_job(view: &JobView<'_>, subtask: Option<SubtaskId>) -> MeasuredJob {
    let array = view.job().and_then(|job| job.spec().options.array.as_ref());
    let request = view.resource_request();
    MeasuredJob {
        of: JobOrTask { job: view.id, task: array.zip(subtask).and_then(|(array, it)| array.index(it)) },
        parent: request.allocation.map(|job| JobOrTask { job, task: request.parent_task() }),
    }
}

fn node_of(view: &JobView<'_>, subtask: SubtaskId) -> Option<NodeId> {
    Some(view.job()?.durable().subtasks.get(subtask.index())?.node)
}

impl Daemon {
    pub(crate) fn on_usage_sample(
        &mut self,
        (node, starter): (NodeId, u64),
        job: JobUuid,
        sample: UsageSample,
    ) -> Result<(), DaemonError> {
        let view = self.core.jobs().job_by_uuid(job).and_then(|id| self.core.jobs().get(id));
        let is_current = |view: &JobView<'_>| {
            let runs = |(subtask, attempt)| {
                let running = view.job().and_then(|job| job.running(subtask));
                running.is_some_and(|it| it.attempt == attempt) && node_of(view, subtask) == Some(node)
            };
            view.ended_at().is_none() && sample.script.is_none_or(runs)
        };
        let Some(view) = view.filter(is_current) else { return Ok(()) };
        let mut job = measured_job(&view, sample.script.map(|(subtask, _)| subtask));
        job.parent
            .take_if(|parent| self.core.jobs().get(parent.job).is_none_or(|it| it.ended_at().is_some()));
        let histories = &mut self.aux_state.histories;
        let due = self.usage.on_sample(histories, job, (node, starter), sample, clock::unix_ms());
        due.iter().try_for_each(|record| self.append_aux_record(record.encode()))
    }

    /// Adds what a starter has reported with the end of an attempt; nothing, if its node was lost.
    pub(super) fn measure_ended_attempt(&mut self, job: JobId, subtask: SubtaskId, usage: AttemptUsage) {
        let Some((view, node)) = self.core.jobs().get(job).and_then(|it| Some((it, node_of(&it, subtask)?)))
        else {
            return;
        };
        let (job, histories) = (measured_job(&view, Some(subtask)), &mut self.aux_state.histories);
        let AttemptUsage { cpu_us, peak_bytes, .. } = usage;
        let totals = usage.measured.max(UsageTotals {
            cpu_us,
            peak_bytes,
            rank_peak_bytes: peak_bytes,
            ..Default::default()
        });
        self.usage.on_attempt_ended(histories, job.of, node, totals);
        if view.is_script() && cpu_us > 0 {
            let ended_ms = clock::unix_ms().saturating_sub(usage.age_ns / 1_000_000);
            self.usage.on_script_ended(histories, job, node, totals, ended_ms);
        } else if view.is_script() || self.accounting.reported_run.is_none() {
            self.usage.on_processes_gone(job, node);
        }
    }

    pub(crate) fn on_starter_gone(&mut self, node: NodeId, job: JobUuid) {
        if let Some(view) = self.core.jobs().job_by_uuid(job).and_then(|id| self.core.jobs().get(id)) {
            self.usage.on_processes_gone(measured_job(&view, None), node);
        }
    }

    /// Adds the measurements to the accounting entry of a job or task.
    pub(super) fn with_measurements(&self, entry: AccountingEntry) -> AccountingEntry {
        let (of, histories) = (JobOrTask::of_entry(&entry), &self.aux_state.histories);
        let own = self.usage.own_usage(histories, of).totals;
        let with_steps = self.usage.usage_with_steps(histories, of).totals;
        let of_steps = with_steps.since(own);
        let peak_node = histories.recorded_usage(of).filter(|it| it.own.peak_bytes == with_steps.peak_bytes);
        AccountingEntry {
            cpu_ms: entry.cpu_ms.max(own.cpu_us / 1000),
            peak_bytes: entry.peak_bytes.max(with_steps.peak_bytes),
            rank_peak_bytes: entry.peak_bytes.max(own.rank_peak_bytes),
            read_bytes: own.read_bytes,
            written_bytes: own.written_bytes,
            gpu_busy_ms: own.gpu_us / 1000,
            steps_cpu_ms: of_steps.cpu_us / 1000,
            steps_read_bytes: of_steps.read_bytes,
            steps_written_bytes: of_steps.written_bytes,
            steps_gpu_busy_ms: of_steps.gpu_us / 1000,
            gpu_peak_bytes: with_steps.gpu_peak_bytes,
            peak_host: peak_node
                .filter(|it| it.peak_node != 0)
                .map(|it| self.node_name(it.peak_node))
                .unwrap_or_default(),
            ..entry
        }
    }

    /// The names of the nodes that a job has used.
    pub(crate) fn used_node_names(&self, job: JobId) -> Vec<(NodeId, String)> {
        let nodes = self.aux_state.ledger.nodes_used_by(job).take(NODE_NAMES_MAX);
        nodes.map(|node| (node, self.node_name(node))).collect()
    }

    /// Journals the end of the history of a job or task, ahead of the decision that ends it.
    pub(super) fn close_history(
        &mut self,
        entry: &AccountingEntry,
        cause: String,
    ) -> Result<(), DaemonError> {
        let (of, histories) = (JobOrTask::of_entry(entry), &self.aux_state.histories);
        let Some(view) = self.core.jobs().get(of.job) else { return Ok(()) };
        let mut closing = HistoryClosing {
            of,
            cause,
            totals: self.usage.usage_with_steps(histories, of).totals,
            series: histories.recorded_usage(of).map(|it| it.series.clone()).unwrap_or_default(),
            ..HistoryClosing::default()
        };
        closing.totals = closing.totals.max(entry.usage_with_steps());
        self.usage.on_closed(of);
        if entry.started_ms == 0
            && (closing.cause.is_empty() || entry.state == JobEndState::Cancelled.as_str())
        {
            // A whole queue may be cancelled at once.
            return Ok(());
        } else if of.task.is_none() {
            let state = histories.lacks_decisions_of(of.job).then(|| view.encoded_state()).flatten();
            closing.state = state.filter(|it| it.len() <= STATE_BYTES_MAX).unwrap_or_default();
            (closing.parent, closing.nodes) =
                (measured_job(&view, None).parent, self.used_node_names(of.job));
        } else if closing.cause.is_empty() && closing.series.is_empty() {
            // The task's accounting entry tells all.
            self.aux_state.histories.forget_usage(of);
            return Ok(());
        }
        self.append_aux_record(HistoryRecord::Closing(Box::new(closing)).encode())
    }
}
