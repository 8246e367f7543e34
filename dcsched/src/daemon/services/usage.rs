//! Journals accounting records ahead of the decisions that they belong to, and builds the accounting entries of jobs.

use crate::daemon::query::rows;
use crate::daemon::{Daemon, DaemonError, clock};
use dc_job::job::DurableJobState;
use dc_model::cluster::query::accounting::{AccountingEntry, ROW_TEXT_BYTES_MAX};
use dc_model::cluster::{BilledResources, ClusterRecord};
use dc_model::node::gres::GPU_KIND;
use dc_model::wire::AttemptUsage;
use dc_model::{GresCounts, Outcome, Record, SubtaskId, exit};
use dcsched_accounting::billing::JobBill;
use dcsched_accounting::record::{AccountingRecord, ResourcesUsed, TickAndUnixTime};
use dcsched_core::cluster::{JobId, JobMeter, JobView, NodeId};

const SIGKILL: u8 = 9;

/// Joins node names for the `nodelist` field of an accounting entry. The list ends with `...` if the names do not fit.
pub(crate) fn format_node_list(names: impl IntoIterator<Item = String>) -> String {
    let (mut list, mut bytes) = (Vec::new(), "...".len());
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

impl Daemon {
    /// Journals the accounting records for a decision. Call before the decision is appended.
    pub(crate) fn account_for_decision(&mut self, decision: &ClusterRecord) -> Result<(), DaemonError> {
        match *decision {
            ClusterRecord::Submitted { .. }
            | ClusterRecord::JobBegan { .. }
            | ClusterRecord::JobOver { .. }
            | ClusterRecord::Paused { .. }
            | ClusterRecord::NodeDown { .. }
            | ClusterRecord::Preempted { .. }
            | ClusterRecord::MoveNoted { .. }
            | ClusterRecord::WaitOver { .. }
            | ClusterRecord::Changed { .. }
            | ClusterRecord::Requeued { .. } => {
                self.record_clock()?;
            }
            ClusterRecord::AllocationBegan { allocation, .. }
                if self.core.jobs().get(allocation).is_some() =>
            {
                self.record_allocation(allocation)?;
            }
            ClusterRecord::TaskHolds { job, .. }
                if self.core.jobs().get(job).is_some_and(|view| view.status().is_none()) =>
            {
                self.record_allocation(job)?;
            }
            // A running script loses a node, or gets a replacement.
            ClusterRecord::AllocationDrops { allocation, .. }
            | ClusterRecord::AllocationHolds { allocation, .. }
                if self.aux_state.ledger.is_running(allocation) =>
            {
                self.record_allocation(allocation)?;
            }
            ClusterRecord::Job { job, ref record } => {
                self.account_for_job_record(job, record)?;
                self.account_task_end(job, record)?;
            }
            _ => {}
        }
        self.aux_state.on_decision(decision);
        self.aux_state.add_to_history(decision, &self.core);
        Ok(())
    }

    fn account_for_job_record(&mut self, job: JobId, record: &Record) -> Result<(), DaemonError> {
        match *record {
            Record::Launched { .. } => self.record_clock(),
            Record::Node { cores, .. }
                if self.core.jobs().get(job).is_some_and(|it| it.resource_request().nodes.exclusive) =>
            {
                self.record_held_cores(job, cores)?;
                self.record_billing(job, self.core.allocations().meter(job).held())
            }
            Record::Measured { subtask, ran_ns, kept_ns: checkpointed_ns, .. } => {
                let reported = self.take_reported_usage();
                self.record_attempt_usage(job, subtask, ran_ns, AttemptUsage { checkpointed_ns, ..reported })
            }
            Record::GivenUp { subtask, .. } | Record::AttemptFailed { subtask, .. } => {
                // Attempts that were lost, cancelled or timed out are not measured: the clock gives their run time.
                let unreported =
                    self.aux_state.ledger.running_attempt(job, subtask).filter(|it| it.used.is_none());
                let Some(running) = unreported else { return Ok(()) };
                let reported = self.take_reported_usage();
                let by_clock_ns = clock::now().saturating_sub(reported.age_ns).saturating_sub(running.since);
                // A killed attempt has left no processes, and the end of a lease may have killed it long ago.
                let ran_ns = match self.accounting.reported_run {
                    Some((Outcome::Signalled(SIGKILL), ran_ns)) => ran_ns.min(by_clock_ns),
                    _ => by_clock_ns,
                };
                self.record_attempt_usage(
                    job,
                    subtask,
                    if self.shares_rank(job, subtask) { 0 } else { ran_ns },
                    reported,
                )
            }
            Record::Ended { status } => {
                let Some(state) = self.core.jobs().get(job).map(|view| view.end_state(status)) else {
                    return Ok(());
                };
                self.journal_notification(job, status, state)?;
                self.metrics.on_ended(state);
                let Some(entry) = self.final_accounting_entry(job, status) else { return Ok(()) };
                let mut entries = self.provisional_task_entries(&entry);
                let cause = self
                    .core
                    .jobs()
                    .get(job)
                    .map(|view| self.cause_of_failure(&view, status))
                    .unwrap_or_default();
                self.close_history(&entry, cause)?;
                entries.push(entry);
                self.append_aux_record(AccountingRecord::Closing(entries).encode())
            }
            _ => Ok(()),
        }
    }

    /// Takes the usage that a starter reported for an ended attempt. CPU time and memory are then reset, since they
    /// count for one attempt only.
    fn take_reported_usage(&mut self) -> AttemptUsage {
        let reported = self.accounting.reported_usage;
        self.accounting.reported_usage = AttemptUsage {
            cpu_us: 0,
            peak_bytes: 0,
            checkpointed_ns: 0,
            measured: Default::default(),
            ..reported
        };
        reported
    }

    fn record_clock(&mut self) -> Result<(), DaemonError> {
        let tick = clock::now();
        if tick.abs_diff(self.aux_state.ledger.clock().tick) < clock::CLOCK_RECORD_RESOLUTION_NS {
            return Ok(());
        }
        self.append_aux_record(
            AccountingRecord::Clock(TickAndUnixTime { tick, unix_ms: clock::unix_ms_at_tick(tick) }).encode(),
        )
    }

    fn record_held_cores(&mut self, job: JobId, cores: u32) -> Result<(), DaemonError> {
        self.record_clock()?;
        self.append_aux_record(AccountingRecord::Holds { job, cores }.encode())
    }

    fn record_allocation(&mut self, job: JobId) -> Result<(), DaemonError> {
        let held = self.core.allocations().meter(job).held();
        self.record_held_cores(job, held.cores as u32)?;
        self.record_billing(job, held)
    }

    fn record_billing(&mut self, job: JobId, resources: BilledResources) -> Result<(), DaemonError> {
        if resources.cores == 0
            || self.aux_state.ledger.bills.get(&job).is_some_and(|it| it.current == resources)
        {
            return Ok(());
        }
        self.record_clock()?;
        self.append_aux_record(AccountingRecord::Billed { job, resources }.encode())
    }

    /// Applies the queues' weights, which may have changed, to what jobs hold from here on.
    pub(crate) fn reprice_running_jobs(&mut self) -> Result<(), DaemonError> {
        for job in self.aux_state.ledger.started_jobs().collect::<Vec<_>>() {
            let Some(view) = self.core.jobs().get(job).filter(pays_for_idle_cores) else { continue };
            let (meter, ledger) = (self.core.allocations().meter(job), &self.aux_state.ledger);
            let held = match ledger.bills.get(&job) {
                Some(bill) => bill.current,
                None if view.resource_request().own_allocation.is_none() => continue,
                // An earlier release has started the script, on equal nodes.
                None => {
                    let AccountingEntry { cores, nodes, .. } = ledger.accounting_entry(job, 0, 0);
                    let mem_bytes = view.resource_request().scheduling.mem_bytes.saturating_mul(nodes);
                    BilledResources { cores, mem_bytes, ..meter.held() }
                }
            };
            self.record_billing(job, meter.weights.bill(held.cores, held.mem_bytes, held.gpus_milli))?;
        }
        Ok(())
    }

    /// Whether a subtask shares its MPI rank with an earlier one, which is charged for the rank's process.
    fn shares_rank(&self, job: JobId, subtask: SubtaskId) -> bool {
        self.core.jobs().get(job).and_then(|view| view.job()).is_some_and(|job| job.spec().is_gang())
            && self.aux_state.ledger.running_attempt(job, subtask).is_some_and(|it| it.shares_rank)
    }

    fn record_attempt_usage(
        &mut self,
        job: JobId,
        subtask: SubtaskId,
        ran_ns: u64,
        usage: AttemptUsage,
    ) -> Result<(), DaemonError> {
        let process = if self.shares_rank(job, subtask) { AttemptUsage::default() } else { usage };
        self.measure_ended_attempt(job, subtask, process);
        let Some(spec) = self.core.jobs().get(job).and_then(|view| view.job()).map(|job| job.spec()) else {
            return Ok(());
        };
        let Some(need) = spec.needs.get(subtask.index()) else { return Ok(()) };
        let core_us = |ns: u64| (ns / 1000).saturating_mul(u64::from(need.cores.max(1)));
        let used = ResourcesUsed {
            core_us: core_us(ran_ns),
            lost_us: core_us(ran_ns.saturating_sub(usage.checkpointed_ns)),
            cpu_us: process.cpu_us,
            peak_bytes: process.peak_bytes,
            cells: need.cells,
        };
        let meter = self.core.allocations().meter(job);
        let needs_bill = meter.weights != Default::default()
            || !spec.options.resources.is_empty()
            || self.aux_state.ledger.bills.contains_key(&job);
        if needs_bill && self.core.jobs().get(job).is_some_and(|view| !pays_for_idle_cores(&view)) {
            self.record_billing(job, meter.of_subtask(subtask).unwrap_or_default())?;
        }
        self.append_aux_record(AccountingRecord::Used { job, subtask, used }.encode())
    }

    /// Builds the accounting entry of a job that has not ended.
    pub(crate) fn accounting_entry(&mut self, job: JobId) -> Option<AccountingEntry> {
        let described = self.job_cache.decoded_job(&self.core, job)?;
        let (view, record) = (self.core.jobs().get(job)?, &described.record);
        let wants = view.resource_request();
        let parent = wants.allocation.and_then(|id| self.core.jobs().get(id));
        let (ticket, policy) = (
            &parent.unwrap_or(view).resource_request().scheduling,
            parent.unwrap_or(view).resource_request().policy(),
        );
        let used = self.aux_state.ledger.accounting_entry(
            job,
            wants.allocation.unwrap_or(0),
            view.ended_at().unwrap_or_else(clock::now),
        );
        let mut used = self.with_cpu_count(self.with_measurements(used), &view);
        // A gather only shares cores, and mostly sleeps.
        if self.core.allocations().is_gather(job) {
            used.charged_ms = 0;
        }
        let mut nodes: Vec<NodeId> = self.aux_state.ledger.nodes_used_by(job).collect();
        if wants.own_allocation.is_some() && !self.job_cache.arrays.contains_key(&job) {
            let first = view.job().and_then(|it| it.durable().subtasks.first()).map_or(0, |it| it.node);
            used = self.with_script_nodes(used, None, first);
            // As in Slurm, a script that ran again has the nodes of its last run.
            if first != 0 && view.rerun_count() > 0 {
                let last_run = self.core.allocations().nodes_of_script(job, None, first);
                nodes.retain(|node| last_run.iter().any(|it| it.node == *node));
                used.nodes = nodes.len() as u64;
            }
        }
        // Behind an interpreter or a wrapper the kernel is the program that it runs.
        let program = record.programs.first().unwrap_or(&record.kernel).path.file_name().unwrap_or_default();
        let (gpus, gpu_ms) = self.gpu_usage(&view, &used);
        let bill = self.aux_state.ledger.bills.get(&job);
        let peak = bill.filter(|_| pays_for_idle_cores(&view)).map_or_else(
            || peak_of_ranks(&view, self.core.allocations().meter(job), used.cores, gpus),
            |bill| bill.peak,
        );
        let entry = AccountingEntry {
            eligible_ms: used.eligible_ms.max(wants.waits.begin_ns.map_or(0, clock::unix_ms_at_tick)),
            mem_bytes: peak.mem_bytes,
            gpus: peak.gpus_milli / 1000,
            gpu_ms,
            qos: policy.qos.clone(),
            reservation: policy.reservation.clone(),
            licenses: wants.policy().licenses.to_string(),
            features: wants.policy().constraint.to_string(),
            uid: view.uid().into(),
            restarts: if view.is_script() { view.rerun_count() } else { used.restarts },
            preemptions: view.preemptions().count,
            preempted_by: view.preemptions().by,
            limit_ms: view.time_limit_ns().unwrap_or(0) / 1_000_000,
            subtasks: self.job_cache.subtask_count(&view).max(record.subtasks.len()).into(),
            asked_bytes: match wants.shape {
                Some(_) => ticket.mem_bytes,
                None => view.job().map_or(0, |job| job.max_need().mem_bytes),
            },
            name: record.name.clone(),
            account: ticket.account.clone(),
            queue: ticket.queue.clone(),
            kernel: if wants.own_allocation.is_some() || record.options.array.is_some() {
                "(script)".to_owned()
            } else {
                program.to_string_lossy().into_owned()
            },
            state: rows::job_state_name(&view).to_owned(),
            nodelist: format_node_list(nodes.into_iter().map(|node| self.node_name(node))),
            comment: wants.annotations.as_ref().map(|notes| notes.comment.clone()).unwrap_or_default(),
            wckey: wants.annotations.as_ref().map(|notes| notes.wckey.clone()).unwrap_or_default(),
            step: wants.step.as_ref().map_or_else(String::new, |step| match step.task {
                Some(task) => format!("{task}.{}", step.number),
                None => step.number.to_string(),
            }),
            ..used
        };
        Some(self.with_step_resources(apply_bill(entry, bill, peak.billing_milli), &view))
    }

    /// Adds a job's CPUs at a site that counts threads. The steps of a script that counts threads are scheduled in
    /// threads, and booked in cores like all jobs.
    fn with_cpu_count(&self, used: AccountingEntry, view: &JobView<'_>) -> AccountingEntry {
        let counts =
            self.aux_state.ledger.nodes_used_by(view.id).map(|node| self.core.nodes().cpus_per_core(node));
        let Some(per_core) = counts.min().filter(|count| *count > 1).map(u64::from) else { return used };
        let request = view.resource_request();
        let script = request.step.as_ref().and(request.allocation).and_then(|id| self.core.jobs().get(id));
        if script.and_then(|it| it.resource_request().shape.as_deref()).is_none_or(|it| !it.counts_threads) {
            return AccountingEntry { cpus: used.cores * per_core, ..used };
        }
        let [core_ms, charged_ms, lost_ms] =
            [used.core_ms, used.charged_ms, used.lost_ms].map(|ms| ms / per_core);
        let cores = used.cores.div_ceil(per_core).max(used.nodes);
        AccountingEntry { cpus: cores * per_core, cores, core_ms, charged_ms, lost_ms, ..used }
    }

    /// Adds what a script or task that runs on `first` has there, and its CPUs on all nodes.
    pub(super) fn with_script_nodes(
        &self,
        entry: AccountingEntry,
        task: Option<u32>,
        first: NodeId,
    ) -> AccountingEntry {
        let nodes = self.core.allocations().nodes_of_script(entry.id, task, first);
        let Some(own) = nodes.first().filter(|it| first != 0 && it.node == first) else { return entry };
        AccountingEntry {
            cpus: entry.cpus.max(nodes.iter().map(|it| u64::from(it.allocated_cpus)).sum()),
            batch_host: self.node_name(first),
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
            let gpus = self.core.allocations().gpus_held(view.id).max(asked);
            return (gpus, gpus.saturating_mul(used.elapsed_ms));
        }
        let Some(job) = view.job() else { return (0, 0) };
        let (each, cores) = (gpus_in(&job.spec().options.resources), u64::from(job.max_need().cores.max(1)));
        let gpus = each * used.cores.div_ceil(cores).min(job.spec().options.ranks.into());
        (gpus, (used.core_ms / cores).saturating_mul(each).min(gpus.saturating_mul(used.elapsed_ms)))
    }

    fn final_accounting_entry(&mut self, job: JobId, status: u8) -> Option<AccountingEntry> {
        let (mut entry, described) =
            (self.accounting_entry(job)?, self.job_cache.decoded_job(&self.core, job)?);
        let view = self.core.jobs().get(job)?;
        let age_ms = clock::now().saturating_sub(view.ended_at()?) / 1_000_000;
        entry.ended_ms = clock::unix_ms().saturating_sub(age_ms).max(entry.started_ms);
        let was_abandoned = entry.lost_ms > 0 || view.interruption(SubtaskId(0)).is_some();
        let is_reinstated = view.is_script() && status == exit::OK && entry.restarts == 0 && was_abandoned;
        if is_reinstated {
            uncount_presumed_loss(&mut entry, view.resource_request().own_allocation.is_some());
        }
        // For a script that ended while its node was disconnected, the node knows the run time best.
        let is_late = self.accounting.reported_usage.age_ns > 0
            && self.aux_state.ledger.accounting_entry(job, 0, 0).restarts == 0;
        let is_one_script =
            view.resource_request().own_allocation.is_some() && !self.job_cache.arrays.contains_key(&job);
        if let Some((_, ran_ns)) =
            self.accounting.reported_run.filter(|_| is_one_script && (is_reinstated || is_late))
        {
            set_run_time(&mut entry, ran_ns / 1_000_000);
        }
        let billing_milli = entry.peak_billing_milli();
        let entry = apply_bill(entry, self.aux_state.ledger.bills.get(&job), billing_milli);
        let cells =
            described.record.subtasks.iter().map(|it| u128::from(it.cells)).filter(|cells| *cells > 0);
        let (most, sum, count) =
            cells.fold((0, 0, 0), |(most, sum, count), it| (it.max(most), sum + it, count + 1));
        let useful_ms = if status == exit::OK { entry.core_ms.saturating_sub(entry.lost_ms) } else { 0 };
        Some(AccountingEntry {
            status: status.into(),
            signal: terminating_signal(&view, status).into(),
            cause: crate::daemon::query::details::cause_of_end(&view).to_owned(),
            balance_permille: (most * count * 1000).checked_div(sum).unwrap_or(0) as u64,
            saved_ms: useful_ms.saturating_mul(described.inputs.saved_permille.into()) / 1000,
            ..entry
        })
    }
}

/// Whether a job is charged for what it holds, instead of for its attempts.
pub(crate) fn pays_for_idle_cores(view: &JobView<'_>) -> bool {
    let request = view.resource_request();
    request.own_allocation.is_some() || request.has_task_allocations() || request.nodes.exclusive
}

/// What a job holds while as many of its largest ranks run as fit on these cores.
fn peak_of_ranks(view: &JobView<'_>, meter: JobMeter<'_>, cores: u64, gpus: u64) -> BilledResources {
    let Some(job) = view.job().filter(|_| !pays_for_idle_cores(view)) else {
        return meter.weights.bill(cores, 0, gpus * 1000);
    };
    let need = job.max_need();
    let ranks = cores.div_ceil(need.cores.max(1).into()).min(job.spec().options.ranks.into());
    let gpus_milli = meter.of_subtask(SubtaskId(0)).map_or(0, |it| it.gpus_milli);
    meter.weights.bill(cores, need.mem_bytes.saturating_mul(ranks), gpus_milli * ranks)
}

/// Sets the charge and the GPU time that go with an entry's core time.
fn apply_bill(entry: AccountingEntry, bill: Option<&JobBill>, billing_milli: u64) -> AccountingEntry {
    let [charge_ms, gpu_ms] =
        bill.map_or([entry.core_ms, entry.gpu_ms], |it| it.charge_and_gpu_ms(entry.core_ms));
    AccountingEntry { gpu_ms, ..entry }.with_billing(billing_milli, charge_ms)
}

/// Returns the signal that caused a failed job's exit status, or 0 if a process exited with that status by itself.
fn terminating_signal(view: &JobView<'_>, status: u8) -> u8 {
    let Some(signal) = Outcome::Exited(status).signal() else { return 0 };
    let has = |state: &DurableJobState| {
        state.subtasks.iter().any(|it| it.last_outcome == Some(Outcome::Signalled(signal)))
    };
    let archived = || view.archived().and_then(|past| past.decode().ok()).is_some_and(|state| has(&state));
    if view.job().map_or_else(archived, |job| has(job.durable())) { signal } else { 0 }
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
    (entry.elapsed_ms, entry.core_ms, entry.gpu_ms) = (ran_ms, core_ms, entry.gpus.saturating_mul(ran_ms));
}
