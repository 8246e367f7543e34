//! Passes the nodes' measurements to the usage monitor, and journals the histories of jobs that end.

use super::Accounting;
use super::entries::EntryBuilder;
use super::recorder::DecisionRecorder;
use crate::daemon::clock;
use crate::daemon::error::DaemonError;
use crate::daemon::journal::SchedulerJournal;
use crate::daemon::node_names::node_name;
use dc_model::cluster::query::accounting::AccountingEntry;

use dc_model::cluster::RunId;
use dc_model::usage::{UsageSample, UsageTotals};
use dc_model::wire::AttemptUsage;
use dc_model::{JobEndState, JobUuid, SubtaskId};
use dcsched_accounting::history::HistoryClosing;
use dcsched_accounting::monitor::MeasuredJob;
use dcsched_accounting::record::HistoryRecord;
use dcsched_core::cluster::{Cluster, JobId, JobView, NodeId};

// With these limits the end of a history fits into one journal record.
const STATE_BYTES_MAX: usize = 512 << 10;
const NODE_NAMES_MAX: usize = 4096;

/// `subtask` selects the task of an array.
fn measured_job(view: &JobView<'_>, subtask: Option<SubtaskId>) -> MeasuredJob {
    let array = view.job().and_then(|job| job.spec().options.array.as_ref());
    let request = view.resource_request();
    MeasuredJob {
        of: RunId {
            job: view.id,
            task: array.zip(subtask).and_then(|(array, subtask)| array.index(subtask)),
        },
        parent: request.allocation.map(|job| RunId { job, task: request.parent_task() }),
    }
}

/// The node of a subtask's last attempt.
pub(super) fn node_of(view: &JobView<'_>, subtask: SubtaskId) -> Option<NodeId> {
    Some(NodeId(view.job()?.durable().subtasks.get(subtask.index())?.node))
}

impl Accounting {
    /// Adds a starter's measurement, unless it is about an attempt or a job that has ended.
    pub fn on_usage_sample(
        &mut self,
        core: &Cluster,
        journal: &mut SchedulerJournal,
        node: NodeId,
        starter: u64,
        job: JobUuid,
        sample: UsageSample,
    ) -> Result<(), DaemonError> {
        let unended_job = |id| core.tables().job(id).filter(|view| view.ended_at().is_none());
        let Some(view) = core.tables().job_by_uuid(job).and_then(unended_job) else { return Ok(()) };
        if let Some((subtask, attempt)) = sample.script {
            let running_attempt =
                view.job().and_then(|job| job.running(subtask)).map(|running| running.attempt);
            if running_attempt != Some(attempt) || node_of(&view, subtask) != Some(node) {
                return Ok(());
            }
        }
        let mut job = measured_job(&view, sample.script.map(|(subtask, _)| subtask));
        job.parent = job.parent.filter(|parent| unended_job(parent.job).is_some());
        for record in
            self.usage.on_sample(journal.histories_mut(), job, (node, starter), sample, clock::unix_ms())
        {
            journal.append_aux_record(record.encode())?;
        }
        Ok(())
    }

    pub fn on_starter_gone(&mut self, core: &Cluster, node: NodeId, job: JobUuid) {
        if let Some(view) = core.tables().job_by_uuid(job).and_then(|id| core.tables().job(id)) {
            self.usage.on_processes_gone(measured_job(&view, None), node);
        }
    }
}

impl EntryBuilder<'_> {
    /// Adds the measurements to the accounting entry of a job or task.
    pub(super) fn with_measurements(&self, entry: AccountingEntry) -> AccountingEntry {
        let of = RunId::of_entry(&entry);
        let histories = &self.aux_state.histories;
        let own = self.usage.own_usage(histories, of).totals;
        let with_steps = self.usage.usage_with_steps(histories, of).totals;
        let of_steps = with_steps.since(own);
        let peak_host = match histories.recorded_usage(of) {
            Some(recorded)
                if recorded.own.peak_bytes == with_steps.peak_bytes && recorded.peak_node != NodeId::NONE =>
            {
                node_name(self.core, recorded.peak_node)
            }
            _ => String::new(),
        };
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
            peak_host,
            ..entry
        }
    }

    /// The names of the nodes that a job has used.
    pub(super) fn used_node_names(&self, job: JobId) -> Vec<(u32, String)> {
        let nodes = self.aux_state.ledger.nodes_used_by(job).take(NODE_NAMES_MAX);
        nodes.map(|node| (node.0, node_name(self.core, node))).collect()
    }
}

impl DecisionRecorder<'_> {
    /// Adds what a starter has reported with the end of an attempt; nothing, if its node was lost.
    pub fn measure_ended_attempt(&mut self, view: &JobView<'_>, subtask: SubtaskId, usage: AttemptUsage) {
        let Some(node) = node_of(view, subtask) else { return };
        let job = measured_job(view, Some(subtask));
        let histories = self.journal.histories_mut();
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
        } else if view.is_script() || self.reported.run.is_none() {
            self.usage.on_processes_gone(job, node);
        }
    }

    /// Journals the end of the history of a job or task, ahead of the decision that ends it.
    pub fn close_history(&mut self, entry: &AccountingEntry, cause: String) -> Result<(), DaemonError> {
        let of = RunId::of_entry(entry);
        let histories = &self.journal.aux_state().histories;
        let Some(view) = self.core.tables().job(of.job) else { return Ok(()) };
        let mut closing = HistoryClosing {
            of,
            cause,
            totals: self.usage.usage_with_steps(histories, of).totals.max(entry.usage_with_steps()),
            series: histories.recorded_usage(of).map(|recorded| recorded.series.clone()).unwrap_or_default(),
            ..HistoryClosing::default()
        };
        self.usage.on_closed(of);
        if entry.started_ms == 0
            && entry.restarts == 0
            && (closing.cause.is_empty() || entry.state == JobEndState::Cancelled.as_str())
        {
            // A whole queue may be cancelled at once.
            return Ok(());
        }
        if of.task.is_none() {
            if histories.lacks_decisions_of(of.job)
                && let Some(state) = view.encoded_state()
                && state.len() <= STATE_BYTES_MAX
            {
                closing.state = state;
            }
            closing.parent = measured_job(&view, None).parent;
            closing.nodes = self.entries().used_node_names(of.job);
        } else if closing.cause.is_empty() && closing.series.is_empty() && entry.restarts == 0 {
            // The task's accounting entry tells all, and no earlier run has left a history to replace.
            self.journal.histories_mut().forget_usage(of);
            return Ok(());
        }
        self.journal.append_aux_record(HistoryRecord::Closing(Box::new(closing)).encode())
    }
}
