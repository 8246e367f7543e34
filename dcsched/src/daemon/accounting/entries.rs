//! Builds the accounting entries of jobs from the ledger, the core's views and the measurements.

use super::ReportedEnd;
use crate::daemon::clock;
use crate::daemon::jobs::job_cache::JobCache;
use crate::daemon::journal::aux_state::AuxiliaryJournalState;
use crate::daemon::node_names::node_name;
use crate::daemon::query::details::{cause_of_end, cause_of_state};
use crate::daemon::query::rows;
use dc_job::job::{DurableJobState, JobPhase};
use dc_model::cluster::BilledResources;
use dc_model::cluster::query::accounting::{AccountingEntry, AccountingQuery, ROW_TEXT_BYTES_MAX};
use dc_model::job::JobRecord;
use dc_model::node::gres::GPU_KIND;
use dc_model::{GresCounts, JobEndState, LaunchStage, Outcome, SubtaskId, exit};
use dcsched_accounting::billing::JobBill;
use dcsched_accounting::monitor::UsageMonitor;
use dcsched_core::cluster::{Cluster, JobId, JobMeter, JobView, NodeId};
use std::collections::BTreeSet;
use std::sync::Arc;

/// What accounting entries are built from.
pub struct EntryBuilder<'a> {
    pub(super) core: &'a Cluster,
    pub(super) job_cache: &'a JobCache,
    pub(super) aux_state: &'a AuxiliaryJournalState,
    pub(super) usage: &'a UsageMonitor,
    pub(super) reported: &'a ReportedEnd,
}

/// Joins node names for the `nodelist` field of an accounting entry. The list ends with `...` if the names do not fit.
pub(crate) fn format_node_list(names: impl IntoIterator<Item = String>) -> String {
    let mut list = Vec::new();
    let mut bytes = "...".len();
    for name in names {
        bytes += name.len() + 1;
        if bytes > ROW_TEXT_BYTES_MAX {
            list.push("...".to_owned());
            break;
        }
        list.push(name);
    }
    list.join(",")
}

impl EntryBuilder<'_> {
    /// The entries for a query that the database may lack: those of jobs that have just ended, and those of its jobs
    /// that have not.
    pub(super) fn recent_entries(&self, query: &AccountingQuery) -> Vec<Arc<AccountingEntry>> {
        let ledger = &self.aux_state.ledger;
        let mut recent: Vec<_> = ledger.unwritten_entries().iter().cloned().collect();
        let accepts = |list: &[u64], value: u64| list.is_empty() || list.contains(&value);
        let is_wanted = |id: &JobId| {
            let Some(view) = self.core.tables().job(*id) else { return false };
            let is_named = accepts(&query.ids, id.0)
                || matches!(view.resource_request().allocation, Some(script) if query.ids.contains(&script.0));
            is_named && accepts(&query.uids, view.uid().into()) && !matches!(view.phase(), JobPhase::Ended(_))
        };
        let open: BTreeSet<JobId> =
            ledger.started_jobs().chain(query.ids.iter().copied().map(JobId)).filter(is_wanted).collect();
        for id in open {
            let Some(entry) = self.accounting_entry(id) else { continue };
            let mut entry = self.with_running_attempts(entry);
            recent.extend(self.split_off_last_run(&mut entry).map(Arc::new));
            recent.extend(self.provisional_task_entries(&entry).into_iter().map(Arc::new));
            recent.push(Arc::new(entry));
        }
        recent
    }

    /// Adds what the running ranks and tasks of a job have used so far. The ledger counts each at its end.
    pub(super) fn with_running_attempts(&self, mut entry: AccountingEntry) -> AccountingEntry {
        let id = JobId(entry.id);
        let Some(view) = self.core.tables().job(id).filter(|view| !pays_for_idle_cores(view)) else {
            return entry;
        };
        let Some(job) = view.job().filter(|_| entry.parent == 0 && !self.core.tables().is_gather(id)) else {
            return entry;
        };
        let meter = self.core.tables().job_meter(id);
        let mut charge_ms = entry.charge_ms();
        for subtask in job.all_running().iter().map(|running| running.subtask) {
            let Some(running) = self.aux_state.ledger.running_attempt(id, subtask) else { continue };
            let Some(held) = meter.of_subtask(subtask) else { continue };
            if running.shares_rank && job.spec().is_gang() {
                continue;
            }
            let suspended_since = self.core.tables().task_suspended_since(id, subtask);
            let until = suspended_since.unwrap_or(view.run_time_end(clock::now()));
            let ran_ms = until.saturating_sub(running.since) / 1_000_000;
            entry.core_ms += ran_ms * held.cores;
            entry.charged_ms += ran_ms * held.cores;
            entry.gpu_ms += ran_ms * held.gpus_milli / 1000;
            charge_ms = charge_ms.saturating_add(ran_ms.saturating_mul(held.billing_milli) / 1000);
        }
        let billing_milli = entry.peak_billing_milli();
        entry.with_billing(billing_milli, charge_ms)
    }

    /// Builds the accounting entry of a job that has not ended.
    pub(super) fn accounting_entry(&self, job: JobId) -> Option<AccountingEntry> {
        let described = self.job_cache.decoded_job(self.core, job)?;
        let record = &described.record;
        let view = self.core.tables().job(job)?;
        let wants = view.resource_request();
        let outer = wants.allocation.and_then(|id| self.core.tables().job(id)).unwrap_or(view);
        let ticket = &outer.resource_request().scheduling;
        let policy = outer.resource_request().policy();
        let used = self.aux_state.ledger.accounting_entry(
            job,
            wants.allocation.unwrap_or(JobId::NONE),
            view.run_time_end(clock::now()),
        );
        let mut used = self.with_cpu_count(self.with_measurements(used), &view);
        // A gather only shares cores, and mostly sleeps.
        if self.core.tables().is_gather(job) {
            used.charged_ms = 0;
        }
        let mut nodes: Vec<NodeId> = self.aux_state.ledger.nodes_used_by(job).collect();
        if wants.own_allocation.is_some() {
            let first = super::measurements::node_of(&view, SubtaskId(0)).unwrap_or(NodeId::NONE);
            used = self.with_script_nodes(used, None, first);
            // As in Slurm, a script that ran again has the nodes of its last run.
            if first != NodeId::NONE && view.rerun_count() > 0 {
                let last_run = self.core.tables().nodes_of_script(job, None, first);
                nodes.retain(|node| last_run.iter().any(|held| held.node == *node));
            }
            used.nodes = self.booked_node_count(job, nodes.len());
        }
        // Behind an interpreter or a wrapper the kernel is the program that it runs.
        let program = record.programs.first().unwrap_or(&record.kernel).path.file_name().unwrap_or_default();
        let (gpus, gpu_ms) = self.gpu_usage(&view, &used);
        let bill = self.aux_state.ledger.bills.get(&job);
        let peak = match bill {
            Some(bill) if pays_for_idle_cores(&view) => self.peak_of_all_runs(job, bill),
            _ => peak_of_ranks(&view, self.core.tables().job_meter(job), used.cores, gpus),
        };
        let entry = AccountingEntry {
            eligible_ms: match wants.waits.begin_ns {
                Some(begin) => used.eligible_ms.max(clock::unix_ms_at_tick(begin)),
                None => used.eligible_ms,
            },
            mem_bytes: peak.mem_bytes,
            gpus: peak.gpus_milli / 1000,
            gpu_ms,
            qos: policy.qos.clone(),
            reservation: policy.reservation.clone(),
            licenses: wants.policy().licenses.to_string(),
            features: wants.policy().constraint.to_string(),
            uid: view.uid().into(),
            number: if wants.first_task_number == 0 { 0 } else { job.0 },
            interactive: (wants.is_interactive() || wants.no_requeue && record.is_placeholder()).into(),
            restarts: if view.is_script() { view.rerun_count() } else { used.restarts },
            preemptions: view.preemptions().count,
            preempted_by: view.preemptions().by.0,
            limit_ms: view.time_limit_ns().unwrap_or(0) / 1_000_000,
            subtasks: self.job_cache.subtask_count(&view).max(record.subtasks.len()).into(),
            asked_bytes: match view.job() {
                _ if wants.shape.is_some() => ticket.mem_bytes,
                Some(job) => job.max_need().mem_bytes,
                None => 0,
            },
            name: record.name.clone(),
            account: ticket.account.clone(),
            queue: ticket.queue.clone(),
            kernel: if view.kind().runs_script() || record.options.array.is_some() {
                "(script)".to_owned()
            } else {
                program.to_string_lossy().into_owned()
            },
            state: rows::job_state(&view).word().to_owned(),
            cause: cause_of_state(&view).to_owned(),
            nodelist: format_node_list(nodes.into_iter().map(|node| node_name(self.core, node))),
            comment: wants.annotations.as_ref().map(|notes| notes.comment.clone()).unwrap_or_default(),
            wckey: wants.annotations.as_ref().map(|notes| notes.wckey.clone()).unwrap_or_default(),
            step: match (&wants.step, wants.parent_task()) {
                (Some(step), Some(task)) => format!("{task}.{}", step.number),
                (Some(step), None) => step.number.to_string(),
                (None, Some(task)) => format!("{task}.dcrun{job}"),
                (None, None) => String::new(),
            },
            ..used
        };
        Some(self.with_step_resources(apply_bill(entry, bill, peak.billing_milli), &view))
    }

    /// The size of a job or run that has used so many nodes. A replacement for a lost node makes a script no larger.
    pub(super) fn booked_node_count(&self, job: JobId, used_count: usize) -> u64 {
        if let Some(view) = self.core.tables().job(job)
            && let Some(shape) = &view.resource_request().shape
            && shape.nodes_max > 0
            && !self.job_cache.is_array(job)
        {
            return u64::from(shape.nodes_max).min(used_count as u64);
        }
        used_count as u64
    }

    /// Adds a job's CPUs at a site that counts threads. The steps of a script that counts threads are scheduled in
    /// threads, and booked in cores like all jobs.
    fn with_cpu_count(&self, used: AccountingEntry, view: &JobView<'_>) -> AccountingEntry {
        let counts =
            self.aux_state.ledger.nodes_used_by(view.id).map(|node| self.core.tables().cpus_per_core(node));
        let Some(per_core) = counts.min().filter(|count| *count > 1).map(u64::from) else { return used };
        let request = view.resource_request();
        let script = request.step.as_ref().and(request.allocation).and_then(|id| self.core.tables().job(id));
        let shape = script.and_then(|script| script.resource_request().shape.as_deref());
        if !matches!(shape, Some(shape) if shape.counts_threads) {
            return AccountingEntry { cpus: used.cores * per_core, ..used };
        }
        let cores = used.cores.div_ceil(per_core).max(used.nodes);
        AccountingEntry {
            cpus: cores * per_core,
            cores,
            core_ms: used.core_ms / per_core,
            charged_ms: used.charged_ms / per_core,
            lost_ms: used.lost_ms / per_core,
            ..used
        }
    }

    /// Adds what a script or task that runs on `first` has there, and its CPUs on all nodes.
    pub(super) fn with_script_nodes(
        &self,
        entry: AccountingEntry,
        task: Option<u32>,
        first: NodeId,
    ) -> AccountingEntry {
        if first == NodeId::NONE {
            return entry;
        }
        // The allocation of a requeued script is gone, but its node is still known.
        let entry = AccountingEntry { batch_host: node_name(self.core, first), ..entry };
        let nodes = self.core.tables().nodes_of_script(JobId(entry.id), task, first);
        let Some(own) = nodes.first().filter(|own| own.node == first) else { return entry };
        AccountingEntry {
            cpus: entry.cpus.max(nodes.iter().map(|held| u64::from(held.allocated_cpus)).sum()),
            batch_cpus: own.allocated_cpus.into(),
            batch_bytes: own.mem_bytes,
            batch_gpus: own.gpu_count().into(),
            ..entry
        }
    }

    /// Returns the peak number of GPUs and the GPU time of a job without a bill. Outside allocations, GPUs come and go
    /// with cores.
    fn gpu_usage(&self, view: &JobView<'_>, used: &AccountingEntry) -> (u64, u64) {
        let gpus_in = |request: &GresCounts| u64::from(request.get(GPU_KIND).unwrap_or(0));
        if let Some(holds) = view.resource_request().own_allocation.as_ref().filter(|_| used.started_ms > 0) {
            let asked = gpus_in(&holds.resources) * u64::from(holds.nodes.nodes_min);
            let gpus = self.core.tables().gpus_held(view.id).max(asked);
            return (gpus, gpus.saturating_mul(used.elapsed_ms));
        }
        let Some(job) = view.job() else { return (0, 0) };
        let each = gpus_in(&job.spec().options.resources);
        let cores = u64::from(job.max_need().cores.max(1));
        let gpus = each * used.cores.div_ceil(cores).min(job.spec().options.ranks.into());
        (gpus, (used.core_ms / cores).saturating_mul(each).min(gpus.saturating_mul(used.elapsed_ms)))
    }

    pub(super) fn final_accounting_entry(&self, view: &JobView<'_>, status: u8) -> Option<AccountingEntry> {
        let job = view.id;
        let mut entry = self.accounting_entry(job)?;
        let described = self.job_cache.decoded_job(self.core, job)?;
        let age_ms = clock::now().saturating_sub(view.ended_at()?) / 1_000_000;
        entry.ended_ms = clock::unix_ms().saturating_sub(age_ms).max(entry.started_ms);
        let was_abandoned = entry.lost_ms > 0 || view.interruption(SubtaskId(0)).is_some();
        let is_reinstated = view.is_script() && status == exit::OK && entry.restarts == 0 && was_abandoned;
        if is_reinstated {
            uncount_presumed_loss(&mut entry, view.resource_request().own_allocation.is_some());
        }
        // For a script that ended while its node was disconnected, the node knows the run time best.
        let is_late = self.reported.usage.age_ns > 0
            && self.aux_state.ledger.accounting_entry(job, JobId::NONE, 0).restarts == 0;
        let is_one_script = view.resource_request().own_allocation.is_some();
        if is_one_script
            && (is_reinstated || is_late)
            && let Some((_, ran_ns)) = self.reported.run
        {
            set_run_time(&mut entry, ran_ns / 1_000_000);
        }
        if is_one_script
            && view.resource_request().no_kill
            && entry.restarts == 0
            && let Some((_, ran_ns)) = self.reported.run
        {
            // The wait for a lost node is taken off the job's time, but this script has run through it.
            let ran_ms = (ran_ns / 1_000_000).min(entry.ended_ms - entry.started_ms);
            entry.elapsed_ms = entry.elapsed_ms.max(ran_ms);
        }
        let billing_milli = entry.peak_billing_milli();
        let entry = apply_bill(entry, self.aux_state.ledger.bills.get(&job), billing_milli);

        let status = highest_status_of_step(view)
            .filter(|_| entry.state == JobEndState::Failed.as_str())
            .unwrap_or(status);
        let useful_ms = if status == exit::OK { entry.core_ms.saturating_sub(entry.lost_ms) } else { 0 };
        let entry = AccountingEntry {
            status: status.into(),
            signal: terminating_signal(view, status).into(),
            cause: cause_of_end(view).to_owned(),
            balance_permille: balance_permille(&described.record),
            saved_ms: useful_ms.saturating_mul(described.inputs.saved_permille.into()) / 1000,
            ..entry
        };
        Some(self.with_stop_signal(entry, view))
    }
}

/// The cells of a job's largest subtask relative to the mean, in thousandths; 0 without cells.
fn balance_permille(record: &JobRecord) -> u64 {
    let mut most = 0;
    let mut sum = 0;
    let mut count = 0;
    for subtask in record.subtasks.iter().filter(|subtask| subtask.cells > 0) {
        let cells = u128::from(subtask.cells);
        most = cells.max(most);
        sum += cells;
        count += 1;
    }
    (most * count * 1000).checked_div(sum).unwrap_or(0) as u64
}

/// Whether a job is charged for what it holds, instead of for its attempts.
pub(crate) fn pays_for_idle_cores(view: &JobView<'_>) -> bool {
    let request = view.resource_request();
    request.has_allocations() || request.nodes.exclusive
}

/// What a job holds while as many of its largest ranks run as fit on these cores.
fn peak_of_ranks(view: &JobView<'_>, meter: JobMeter<'_>, cores: u64, gpus: u64) -> BilledResources {
    let Some(job) = view.job().filter(|_| !pays_for_idle_cores(view)) else {
        return meter.weights.bill(cores, 0, gpus * 1000);
    };
    let need = job.max_need();
    let ranks = cores.div_ceil(need.cores.max(1).into()).min(job.spec().options.ranks.into());
    let gpus_milli = meter.of_subtask(SubtaskId(0)).unwrap_or_default().gpus_milli;
    meter.weights.bill(cores, need.mem_bytes.saturating_mul(ranks), gpus_milli * ranks)
}

/// Sets the charge and the GPU time that go with an entry's core time.
fn apply_bill(entry: AccountingEntry, bill: Option<&JobBill>, billing_milli: u64) -> AccountingEntry {
    let [charge_ms, gpu_ms] = match bill {
        Some(bill) => bill.charge_and_gpu_ms(entry.core_ms),
        None => [entry.core_ms, entry.gpu_ms],
    };
    AccountingEntry { gpu_ms, ..entry }.with_billing(billing_milli, charge_ms)
}

/// The highest exit status among the tasks of an srun step, which Slurm books as the step's.
pub(super) fn highest_status_of_step(view: &JobView<'_>) -> Option<u8> {
    view.resource_request().step.as_ref()?;
    let statuses = view.job()?.durable().subtasks.iter().filter_map(|task| match task.last_outcome {
        Some(Outcome::Exited(status @ 1..)) => Some(status),
        Some(Outcome::NotLaunched { stage: LaunchStage::Exec, errno }) => u8::try_from(errno).ok(),
        _ => None,
    });
    statuses.max()
}

/// Returns the signal that caused a failed job's exit status, or 0 if a process exited with that status by itself.
fn terminating_signal(view: &JobView<'_>, status: u8) -> u8 {
    let Some(signal) = Outcome::Exited(status).signal() else { return 0 };
    let has_signalled_subtask = |state: &DurableJobState| {
        state.subtasks.iter().any(|entry| entry.last_outcome == Some(Outcome::Signalled(signal)))
    };
    let was_signalled = match (view.job(), view.archived()) {
        (Some(job), _) => has_signalled_subtask(job.durable()),
        (None, Some(archived)) => matches!(archived.decode(), Ok(state) if has_signalled_subtask(&state)),
        (None, None) => false,
    };
    if was_signalled { signal } else { 0 }
}

/// Removes the lost time from the accounting entry of a job script that was given up with its lost node, but turned out
/// to have ended in time.
fn uncount_presumed_loss(entry: &mut AccountingEntry, holds_cores: bool) {
    entry.elapsed_ms = entry.elapsed_ms.min(entry.ended_ms - entry.started_ms);
    let lost_ms = std::mem::take(&mut entry.lost_ms);
    let excess_ms =
        if holds_cores { entry.core_ms.saturating_sub(entry.elapsed_ms * entry.cores) } else { lost_ms };
    entry.core_ms = entry.core_ms.saturating_sub(excess_ms);
    entry.charged_ms = entry.charged_ms.saturating_sub(excess_ms);
}

/// Replaces the run time in a script's entry, and adjusts the core and GPU time to match.
fn set_run_time(entry: &mut AccountingEntry, ran_ms: u64) {
    let core_ms =
        entry.core_ms.saturating_add(ran_ms * entry.cores).saturating_sub(entry.elapsed_ms * entry.cores);
    entry.charged_ms = entry.charged_ms.saturating_add(core_ms).saturating_sub(entry.core_ms);
    entry.elapsed_ms = ran_ms;
    entry.core_ms = core_ms;
    entry.gpu_ms = entry.gpus.saturating_mul(ran_ms);
}
