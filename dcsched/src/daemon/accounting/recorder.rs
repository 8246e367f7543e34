//! Journals accounting records ahead of the decisions that they belong to.

use super::ReportedEnd;
use super::entries::{EntryBuilder, pays_for_idle_cores};
use super::run_entries::Interruption;
use super::task_entries::with_outcome;
use super::task_runs::TaskRuns;
use crate::daemon::clock;
use crate::daemon::error::DaemonError;
use crate::daemon::jobs::failure_reason::{cause_of_failure, task_failure};
use crate::daemon::jobs::job_cache::JobCache;
use crate::daemon::journal::SchedulerJournal;
use dc_job::job::JobPhase;
use dc_model::cluster::control::{ControlRecord, TaskChange};
use dc_model::cluster::query::accounting::AccountingEntry;
use dc_model::cluster::query::privacy::Audience;
use dc_model::cluster::{BilledResources, ClusterRecord};
use dc_model::wire::AttemptUsage;
use dc_model::{JobEndState, Outcome, Record, SubtaskId, Tick, exit};
use dcsched_accounting::ledger::UsageLedger;
use dcsched_accounting::monitor::UsageMonitor;
use dcsched_accounting::record::{AccountingRecord, ResourcesUsed, TickAndUnixTime};
use dcsched_core::cluster::{Cluster, JobId, JobView};
use std::collections::BTreeMap;

const SIGKILL: u8 = 9;

fn clock_record(tick: Tick) -> AccountingRecord {
    AccountingRecord::Clock(TickAndUnixTime { tick, unix_ms: clock::unix_ms_at_tick(tick) })
}

/// What the records for one decision are made from, and where they go.
pub(super) struct DecisionRecorder<'a> {
    pub core: &'a Cluster,
    pub job_cache: &'a JobCache,
    pub journal: &'a mut SchedulerJournal,
    pub usage: &'a mut UsageMonitor,
    pub reported: &'a mut ReportedEnd,
    pub interruptions: &'a mut BTreeMap<JobId, Interruption>,
    pub task_runs: &'a mut TaskRuns,
}

impl DecisionRecorder<'_> {
    fn ledger(&self) -> &UsageLedger {
        &self.journal.aux_state().ledger
    }

    pub fn entries(&self) -> EntryBuilder<'_> {
        EntryBuilder {
            core: self.core,
            job_cache: self.job_cache,
            aux_state: self.journal.aux_state(),
            usage: self.usage,
            reported: self.reported,
        }
    }

    fn append(&mut self, record: AccountingRecord) -> Result<(), DaemonError> {
        self.journal.append_aux_record(record.encode())
    }

    pub fn account_for_decision(&mut self, decision: &ClusterRecord) -> Result<(), DaemonError> {
        match *decision {
            ClusterRecord::Submitted { .. }
            | ClusterRecord::JobBegan { .. }
            | ClusterRecord::JobOver { .. }
            | ClusterRecord::Preempted { .. }
            | ClusterRecord::MoveNoted { .. }
            | ClusterRecord::WaitOver { .. }
            | ClusterRecord::Changed { .. } => self.record_clock(),
            ClusterRecord::NodeDown { job, ref subtasks, .. } => {
                subtasks.iter().for_each(|subtask| self.keep_start_of_task(job, *subtask));
                self.record_clock()
            }
            ClusterRecord::Paused { job, .. } => {
                for subtask in self.ledger().running_subtasks(job) {
                    self.keep_start_of_task(job, subtask);
                }
                self.record_clock()
            }
            ClusterRecord::Control {
                record:
                    ControlRecord::TasksChanged { job, change: TaskChange::Continued { .. }, ref subtasks },
            } => {
                subtasks.iter().for_each(|subtask| self.keep_start_of_task(job, *subtask));
                Ok(())
            }
            ClusterRecord::Control { record: ControlRecord::Suspended { job, since } } => {
                self.record_interim(job, since.is_none())
            }
            ClusterRecord::Requeued { job } => self.record_interrupted_run(job),
            ClusterRecord::AllocationBegan { allocation, .. }
                if self.core.tables().job(allocation).is_some() =>
            {
                self.record_allocation(allocation)
            }
            ClusterRecord::TaskHolds { job, .. } if matches!(self.core.tables().job(job), Some(view) if view.status().is_none()) => {
                self.record_allocation(job)
            }
            // A running script loses a node, or gets a replacement.
            ClusterRecord::AllocationDrops { allocation, .. }
            | ClusterRecord::AllocationHolds { allocation, .. }
                if self.ledger().is_running(allocation) =>
            {
                self.record_allocation(allocation)
            }
            ClusterRecord::Job { job, ref record } => {
                self.account_for_job_record(job, record)?;
                self.account_task_end(job, record)
            }
            _ => Ok(()),
        }
    }

    fn keep_start_of_task(&mut self, job: JobId, subtask: SubtaskId) {
        if self.job_cache.is_array(job)
            && let Some(running) = self.ledger().running_attempt(job, subtask)
        {
            self.task_runs.keep_start(job, subtask, clock::unix_ms_at_tick(running.since));
        }
    }

    fn account_for_job_record(&mut self, job: JobId, record: &Record) -> Result<(), DaemonError> {
        match *record {
            Record::Launched { .. } => {
                self.interruptions.remove(&job);
                self.record_clock()
            }
            Record::Requeued { subtask } => self.record_requeue_after_end(job, subtask),
            Record::Node { cores, .. } if matches!(self.core.tables().job(job), Some(view) if view.resource_request().nodes.exclusive) =>
            {
                self.record_held_cores(job, cores)?;
                self.record_billing(job, self.core.tables().job_meter(job).held())
            }
            Record::Measured { subtask, ran_ns, kept_ns: checkpointed_ns, .. } => {
                let reported = self.take_reported_usage();
                self.record_attempt_usage(job, subtask, ran_ns, AttemptUsage { checkpointed_ns, ..reported })
            }
            Record::GivenUp { subtask, .. } | Record::AttemptFailed { subtask, .. } => {
                if let Some(view) = self.core.tables().job(job)
                    && view.is_script()
                    && !self.job_cache.is_array(job)
                {
                    let cause = self.entries().interruption(&view, record);
                    self.interruptions.insert(job, cause);
                }
                self.record_unmeasured_attempt(job, subtask)
            }
            Record::Ended { status } => match self.core.tables().job(job) {
                Some(view) => self.record_job_end(&view, status),
                None => Ok(()),
            },
            _ => Ok(()),
        }
    }

    /// Attempts that were lost, cancelled or timed out are not measured: the clock gives their run time.
    fn record_unmeasured_attempt(&mut self, job: JobId, subtask: SubtaskId) -> Result<(), DaemonError> {
        let since = match self.ledger().running_attempt(job, subtask) {
            Some(running) if running.used.is_none() => running.since,
            _ => return Ok(()),
        };
        let reported = self.take_reported_usage();
        let by_clock_ns = clock::now().saturating_sub(reported.age_ns).saturating_sub(since);
        let ran_ns = match self.reported.run {
            _ if self.shares_rank(job, subtask) => 0,
            // A killed attempt has left no processes, and the end of a lease may have killed it long ago.
            Some((Outcome::Signalled(SIGKILL), ran_ns)) => ran_ns.min(by_clock_ns),
            _ => by_clock_ns,
        };
        self.record_attempt_usage(job, subtask, ran_ns, reported)
    }

    fn record_job_end(&mut self, view: &JobView<'_>, status: u8) -> Result<(), DaemonError> {
        self.interruptions.remove(&view.id);
        self.task_runs.on_job_ended(view.id);
        let Some(mut entry) = self.entries().final_accounting_entry(view, status) else { return Ok(()) };
        let mut entries = self.entries().provisional_task_entries(&entry);
        match self.ledger().reruns.job(view.id) {
            // The job's entry stands for all its runs. Lists go by the ends, so it must follow the run that it replaces.
            Some(requeued) if self.has_given_up_run_ended(view, SubtaskId(0)) => {
                entry.ended_ms = entry.ended_ms.max(requeued.earlier.ended_ms + 1);
            }
            _ => entries.extend(self.entries().split_off_last_run(&mut entry)),
        }
        let cause = cause_of_failure(self.core, view, status);
        self.close_history(&entry, cause.shown_to(Audience::Owner).to_owned())?;
        entries.push(entry);
        self.append(AccountingRecord::Closing(entries))
    }

    /// Whether a node that was lost reports the end of a script or task that has not been launched again.
    fn has_given_up_run_ended(&self, view: &JobView<'_>, subtask: SubtaskId) -> bool {
        self.reported.run.is_some()
            && matches!(view.interruption(subtask), Some(interruption) if interruption.attempt.is_some())
    }

    /// Journals the entry of the run that a requeue ends. The tasks of an array get theirs as they stop.
    fn record_interrupted_run(&mut self, job: JobId) -> Result<(), DaemonError> {
        self.record_clock()?;
        // A job that names several queues may get another one for its next run.
        let earlier = self.core.tables().job(job).and_then(|view| view.queue_of_requeued_run());
        if let Some((queue, _)) = &earlier
            && let Some(interim) = self.interim(job)
        {
            self.append(AccountingRecord::Interim(Box::new(AccountingEntry {
                queue: queue.clone(),
                ..interim
            })))?;
        }
        let cause = self.interruptions.remove(&job).unwrap_or(Interruption::Requeued);
        let mut entries = match self.core.tables().job(job) {
            Some(view) if !self.job_cache.is_array(job) => {
                self.entries().interrupted_run_entries(&view, cause)
            }
            _ => None,
        };
        if let Some([run, _]) = &mut entries
            && let Some((queue, limit_ns)) = earlier
        {
            run.queue = queue;
            run.limit_ms = limit_ns.unwrap_or(0) / 1_000_000;
        }
        self.append(AccountingRecord::Closing(entries.into_iter().flatten().collect()))
    }

    /// A task that was cancelled while it waited for its next run gets the entry of that run when it is requeued.
    fn record_requeue_after_end(&mut self, job: JobId, subtask: SubtaskId) -> Result<(), DaemonError> {
        self.record_clock()?;
        let mut entries = Vec::new();
        if self.ledger().reruns.task_requeued_ms(job, subtask).is_some()
            && let Some(array) = self.entries().accounting_entry(job)
            && let Some(task) = self.entries().unstarted_task_entry(&array, subtask)
        {
            entries.push(Interruption::Requeued.close(task, self.ledger().clock().unix_ms));
        }
        self.append(AccountingRecord::Closing(entries))
    }

    /// Journals the accounting entry of a run of an array task if this decision ends it.
    fn account_task_end(&mut self, job: JobId, record: &Record) -> Result<(), DaemonError> {
        if !self.job_cache.is_array(job) {
            return Ok(());
        }
        let is_ending =
            || matches!(self.core.tables().job(job), Some(view) if view.phase() != JobPhase::Running);
        let (subtask, outcome) = match *record {
            Record::Done { subtask, .. } => (subtask, Some(Outcome::Exited(exit::OK))),
            Record::AttemptFailed { subtask, outcome, retry: false, .. } => (subtask, Some(outcome)),
            Record::GivenUp { subtask, .. } if is_ending() => (subtask, Some(Outcome::CANCELLED)),
            Record::AttemptFailed { subtask, .. } | Record::GivenUp { subtask, .. } => (subtask, None),
            _ => return Ok(()),
        };
        if self.ledger().running_attempt(job, subtask).is_none() {
            // The ledger takes the end of a task that is cancelled while pending from the clock.
            return self.record_clock();
        }
        let kept_start_ms = self.task_runs.take_start(job, subtask).unwrap_or(u64::MAX);
        let with_true_start = |task: AccountingEntry| AccountingEntry {
            started_ms: task.started_ms.min(kept_start_ms.max(task.submitted_ms)),
            ..task
        };
        let mut entries = Vec::new();
        if let Some(outcome) = outcome
            && let Some(task) = self.final_task_entry(job, subtask, outcome).map(with_true_start)
        {
            let has_failed = !outcome.is_success() && outcome != Outcome::CANCELLED;
            self.close_history(&task, if has_failed { task_failure(outcome) } else { String::new() })?;
            entries.push(task);
        } else if outcome.is_none() {
            self.record_clock()?;
            let is_new = match *record {
                Record::GivenUp { attempt, .. } => self.task_runs.note_interruption(job, subtask, attempt),
                _ => true,
            };
            if is_new {
                entries.extend(self.interrupted_task_entry(job, subtask, record).map(with_true_start));
            }
        }
        // An empty record replaces one whose decision was cut off the journal.
        self.append(AccountingRecord::Closing(entries))
    }

    fn interrupted_task_entry(
        &self,
        job: JobId,
        subtask: SubtaskId,
        record: &Record,
    ) -> Option<AccountingEntry> {
        let entries = self.entries();
        let view = self.core.tables().job(job)?;
        if let Record::GivenUp { attempt, .. } = *record
            && view.is_script()
            && !matches!(view.interruption(subtask), Some(lost) if lost.attempt == Some(attempt))
        {
            // The launch was taken back before the script began, so there was no run.
            return None;
        }
        let cause = entries.interruption(&view, record);
        let task = entries.running_task_entry(&entries.accounting_entry(job)?, subtask)?;
        Some(cause.close(AccountingEntry { run: task.restarts + 1, ..task }, self.ledger().clock().unix_ms))
    }

    fn final_task_entry(&self, job: JobId, subtask: SubtaskId, outcome: Outcome) -> Option<AccountingEntry> {
        let ended_ms = clock::unix_ms().saturating_sub(self.reported.usage.age_ns / 1_000_000);
        let entries = self.entries();
        let array = entries.accounting_entry(job)?;
        let mut task = with_outcome(entries.running_task_entry(&array, subtask)?, outcome, ended_ms);
        if outcome == Outcome::Exited(exit::CANCELLED)
            && let Some((Outcome::Signalled(signal), _)) = self.reported.run
        {
            // The journal has a status in place of SIGTERM, which there stands for a cancelled task.
            task.signal = signal.into();
        }
        let view = self.core.tables().job(job)?;
        if self.has_given_up_run_ended(&view, subtask)
            && let Some(requeued_ms) = self.ledger().reruns.task_requeued_ms(job, subtask)
        {
            // The entry replaces that of the run which was given up, so it must begin before that one's end.
            task.started_ms = ended_ms.saturating_sub(task.elapsed_ms).max(array.started_ms);
            // Steps belong to a run from its submission on, and this start is only estimated.
            let submitted_ms = if task.restarts == 0 { array.submitted_ms } else { task.submitted_ms };
            task.submitted_ms = submitted_ms.min(task.started_ms);
            task.ended_ms = ended_ms.max(requeued_ms + 1);
        }
        if task.preemptions > 0
            && task.status == u64::from(exit::CANCELLED)
            && view.resource_request().no_requeue
        {
            JobEndState::Preempted.as_str().clone_into(&mut task.state);
        }
        Some(task)
    }

    /// Takes the usage that a starter reported for an ended attempt. CPU time and memory are then reset, since they
    /// count for one attempt only.
    fn take_reported_usage(&mut self) -> AttemptUsage {
        let reported = self.reported.usage;
        self.reported.usage = AttemptUsage {
            cpu_us: 0,
            peak_bytes: 0,
            checkpointed_ns: 0,
            measured: Default::default(),
            ..reported
        };
        reported
    }

    /// Lets the time of an array's task count from now.
    pub fn record_task_began(&mut self, job: JobId, subtask: SubtaskId) -> Result<(), DaemonError> {
        self.record_clock()?;
        self.append(AccountingRecord::TaskBegan { job, subtask })
    }

    fn record_clock(&mut self) -> Result<(), DaemonError> {
        let tick = clock::now();
        if tick.abs_diff(self.ledger().clock().tick) < clock::CLOCK_RECORD_RESOLUTION_NS {
            return Ok(());
        }
        self.append(clock_record(tick))
    }

    fn record_held_cores(&mut self, job: JobId, cores: u32) -> Result<(), DaemonError> {
        self.record_clock()?;
        self.append(AccountingRecord::Holds { job, cores })
    }

    fn record_allocation(&mut self, job: JobId) -> Result<(), DaemonError> {
        let held = self.core.tables().job_meter(job).held();
        self.record_held_cores(job, held.cores as u32)?;
        self.record_billing(job, held)
    }

    fn record_billing(&mut self, job: JobId, resources: BilledResources) -> Result<(), DaemonError> {
        let is_billed = match self.ledger().bills.get(&job) {
            Some(bill) => bill.has_peak() && bill.current == resources,
            None => false,
        };
        if resources.cores == 0 || is_billed {
            return Ok(());
        }
        self.record_clock()?;
        self.append(AccountingRecord::Billed { job, resources })
    }

    pub fn reprice_running_jobs(&mut self) -> Result<(), DaemonError> {
        let started: Vec<JobId> = self.ledger().started_jobs().collect();
        for job in started {
            let Some(view) = self.core.tables().job(job).filter(pays_for_idle_cores) else { continue };
            let meter = self.core.tables().job_meter(job);
            let held = match self.ledger().bills.get(&job) {
                // A requeued job is billed when it starts again.
                Some(bill) if !bill.has_peak() && !self.ledger().is_running(job) => continue,
                Some(bill) => bill.current,
                None if view.resource_request().own_allocation.is_none() => continue,
                // An earlier release has started the script, on equal nodes.
                None => {
                    let AccountingEntry { cores, nodes, .. } =
                        self.ledger().accounting_entry(job, JobId::NONE, 0);
                    let mem_bytes = view.resource_request().scheduling.mem_bytes.saturating_mul(nodes);
                    BilledResources { cores, mem_bytes, ..meter.held() }
                }
            };
            let repriced = meter.weights.bill(held.cores, held.mem_bytes, held.gpus_milli);
            if repriced != held {
                self.record_interim(job, false)?;
            }
            self.record_billing(job, repriced)?;
        }
        Ok(())
    }

    /// Whether a subtask shares its MPI rank with an earlier one, which is charged for the rank's process.
    fn shares_rank(&self, id: JobId, subtask: SubtaskId) -> bool {
        matches!(self.core.tables().job(id).and_then(|view| view.job()), Some(job) if job.spec().is_gang())
            && matches!(self.ledger().running_attempt(id, subtask), Some(running) if running.shares_rank)
    }

    fn record_attempt_usage(
        &mut self,
        job: JobId,
        subtask: SubtaskId,
        ran_ns: u64,
        usage: AttemptUsage,
    ) -> Result<(), DaemonError> {
        let process = if self.shares_rank(job, subtask) { AttemptUsage::default() } else { usage };
        let Some(view) = self.core.tables().job(job) else { return Ok(()) };
        self.measure_ended_attempt(&view, subtask, process);
        let Some(spec) = view.job().map(|job| job.spec()) else { return Ok(()) };
        let Some(need) = spec.needs.get(subtask.index()) else { return Ok(()) };
        let core_us = |ns: u64| (ns / 1000).saturating_mul(u64::from(need.cores.max(1)));
        let used = ResourcesUsed {
            core_us: core_us(ran_ns),
            lost_us: core_us(ran_ns.saturating_sub(usage.checkpointed_ns)),
            cpu_us: process.cpu_us,
            peak_bytes: process.peak_bytes,
            cells: need.cells,
        };
        let meter = self.core.tables().job_meter(job);
        let needs_bill = meter.weights != Default::default()
            || !spec.options.resources.is_empty()
            || self.ledger().bills.contains_key(&job);
        if needs_bill && !pays_for_idle_cores(&view) {
            self.record_billing(job, meter.of_subtask(subtask).unwrap_or_default())?;
        }
        self.append(AccountingRecord::Used { job, subtask, used })
    }
}
