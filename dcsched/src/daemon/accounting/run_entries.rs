//! Accounting entries of the single runs of a job that was requeued. docs/design/accounting.md has the rules.

use super::entries::{EntryBuilder, format_node_list, pays_for_idle_cores};
use crate::daemon::node_names::node_name;
use dc_model::cluster::query::accounting::{AccountingEntry, NOT_ENDED_MS, REQUEUED_STATE};
use dc_model::cluster::{BilledResources, NodeState};
use dc_model::{GiveUp, JobEndState, Outcome, Record, SubtaskId};
use dcsched_accounting::billing::JobBill;
use dcsched_core::cluster::{JobId, JobView, NodeId};

/// Why a run has stopped that its job or task repeats.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Interruption {
    Requeued,
    Preempted,
    NodeFailed,
    /// The script has ended by itself, and has asked to be restarted then.
    Failed(Outcome),
}

impl Interruption {
    /// Makes `run` the entry of an interrupted run.
    pub(super) fn close(self, run: AccountingEntry, ended_ms: u64) -> AccountingEntry {
        let state = match self {
            Self::Preempted => JobEndState::Preempted.as_str(),
            Self::NodeFailed | Self::Failed(Outcome::NODE_FAILED | Outcome::NODE_LOST) => {
                JobEndState::NodeFailed.as_str()
            }
            Self::Failed(Outcome::OutOfMemory) => JobEndState::OutOfMemory.as_str(),
            Self::Requeued | Self::Failed(_) => REQUEUED_STATE,
        };
        let outcome = if let Self::Failed(outcome) = self { outcome } else { Outcome::Exited(0) };
        AccountingEntry {
            state: state.to_owned(),
            status: outcome.exit_status().into(),
            signal: if let Outcome::Signalled(signal) = outcome { signal.into() } else { 0 },
            // The database tells a job's runs apart by their ends.
            ended_ms: ended_ms.max(run.started_ms).max(run.submitted_ms) + 1,
            run: run.run.max(1),
            runs: 0,
            cause: String::new(),
            ..run
        }
    }
}

impl EntryBuilder<'_> {
    /// The cause of a decision that ends an attempt of a script or task, which runs again.
    pub(super) fn interruption(&self, view: &JobView<'_>, record: &Record) -> Interruption {
        let (subtask, attempt, why) = match *record {
            Record::AttemptFailed { outcome, .. } => return Interruption::Failed(outcome),
            Record::GivenUp { subtask, attempt, why, .. } => (subtask, attempt, why),
            _ => return Interruption::Requeued,
        };
        if view.follows_lack_of_memory(subtask, dc_model::Attempt(attempt.0 + 1)) {
            return Interruption::Failed(Outcome::OutOfMemory);
        }
        let preemptions = view.preemptions();
        if preemptions.is_preemption_open(None) || preemptions.is_preemption_open(Some((subtask, attempt))) {
            return Interruption::Preempted;
        }
        let has_killed_step = view.step_history().restarted_attempts(subtask).contains(&attempt);
        if matches!(why, GiveUp::NodeLost | GiveUp::StarterLost)
            || matches!(super::measurements::node_of(view, subtask), Some(node) if self.has_node_failed(node))
            || view.node_of_lost_step(subtask, attempt).is_some() && !has_killed_step
            || self.has_down_node(view, subtask)
        {
            return Interruption::NodeFailed;
        }
        Interruption::Requeued
    }

    pub(super) fn has_node_failed(&self, node: NodeId) -> bool {
        self.core.tables().shown_node_state(node) == Some(NodeState::Down)
            || matches!(self.core.tables().node(node), Some(view) if view.state == NodeState::Lost)
    }

    /// Whether an operator has set a node of this run down, which stops the run unless it has `--no-kill`.
    fn has_down_node(&self, view: &JobView<'_>, subtask: SubtaskId) -> bool {
        let ledger = &self.aux_state.ledger;
        let nodes: Vec<NodeId> = match (self.job_cache.array(view.id), ledger.reruns.job(view.id)) {
            (Some(array), _) => {
                let first = super::measurements::node_of(view, subtask).unwrap_or(NodeId::NONE);
                self.core.tables().nodes_of_task_with_lost(view.id, array.index(subtask), first)
            }
            // A script's allocation is gone by now, so only the ledger knows its nodes.
            (None, Some(requeued)) => requeued.nodes.iter().copied().collect(),
            (None, None) => ledger.nodes_used_by(view.id).collect(),
        };
        let is_down = |node| self.core.tables().shown_node_state(node) == Some(NodeState::Down);
        !view.resource_request().no_kill && nodes.into_iter().any(is_down)
    }

    /// The entry of a job's present or last run, if it had others before. `total` is the entry of all its runs, and gets
    /// their number.
    pub(super) fn split_off_last_run(&self, total: &mut AccountingEntry) -> Option<AccountingEntry> {
        let requeued = self.aux_state.ledger.reruns.job(JobId(total.id))?;
        let earlier = &requeued.earlier;
        total.runs = earlier.runs + 1;
        if total.ended_ms != NOT_ENDED_MS {
            total.ended_ms = total.ended_ms.max(earlier.ended_ms + 1).max(requeued.started_ms);
        }
        let mut run = total.since(earlier);
        run.run = total.runs;
        run.submitted_ms = earlier.ended_ms;
        run.started_ms = requeued.started_ms;
        if requeued.started_ms == 0 {
            run.batch_host.clear();
        }
        // A script that waits keeps the size of its last run.
        run.nodes = if requeued.nodes.is_empty() {
            total.nodes
        } else {
            self.booked_node_count(JobId(total.id), requeued.nodes.len())
        };
        run.nodelist = format_node_list(requeued.nodes.iter().map(|node| node_name(self.core, *node)));
        Some(self.with_size_of_present_run(run))
    }

    /// Gives a run its own size. Other nodes or another queue may make it smaller than the runs before it.
    fn with_size_of_present_run(&self, run: AccountingEntry) -> AccountingEntry {
        let job = JobId(run.id);
        let is_billed_whole = matches!(self.core.tables().job(job), Some(view) if pays_for_idle_cores(&view));
        let peak = match self.aux_state.ledger.bills.get(&job) {
            Some(bill) if is_billed_whole && bill.has_peak() => bill.peak,
            _ => return run,
        };
        let charge_ms = run.charge_ms();
        let run = AccountingEntry {
            cores: peak.cores,
            cpus: run.cpus.saturating_mul(peak.cores) / run.cores.max(1),
            mem_bytes: peak.mem_bytes,
            gpus: peak.gpus_milli / 1000,
            ..run
        };
        run.with_billing(peak.billing_milli, charge_ms)
    }

    /// The most of each resource that a job with this bill has held in any run.
    pub(super) fn peak_of_all_runs(&self, job: JobId, bill: &JobBill) -> BilledResources {
        let Some(requeued) = self.aux_state.ledger.reruns.job(job) else { return bill.peak };
        let earlier = &requeued.earlier;
        bill.peak.max_of_each(BilledResources {
            cores: earlier.cores,
            mem_bytes: earlier.mem_bytes,
            gpus_milli: earlier.gpus.saturating_mul(1000),
            billing_milli: earlier.peak_billing_milli(),
        })
    }

    /// The entries that close the present run of a job that is requeued: its own, and that of all runs so far.
    pub(super) fn interrupted_run_entries(
        &self,
        view: &JobView<'_>,
        cause: Interruption,
    ) -> Option<[AccountingEntry; 2]> {
        let mut total = self.accounting_entry(view.id)?;
        let run = self.split_off_last_run(&mut total).unwrap_or_else(|| {
            // The allocation is gone by now, so only the ledger knows the nodes.
            let names: Vec<String> =
                self.used_node_names(view.id).into_iter().map(|(_, name)| name).collect();
            AccountingEntry {
                nodes: self.booked_node_count(view.id, names.len()),
                nodelist: format_node_list(names),
                ..total.clone()
            }
        });
        if run.started_ms == 0 {
            return None;
        }
        let cause = if run.preemptions > 0 { Interruption::Preempted } else { cause };
        let run = cause.close(run, self.aux_state.ledger.clock().unix_ms);
        let total = AccountingEntry { ended_ms: run.ended_ms, runs: run.run, ..total };
        Some([run, total])
    }
}
