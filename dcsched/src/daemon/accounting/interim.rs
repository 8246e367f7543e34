//! Journals interim entries where the rate of a job's use changes, or the account that it goes to.

use super::Accounting;
use super::entries::pays_for_idle_cores;
use super::recorder::DecisionRecorder;
use crate::daemon::clock;
use crate::daemon::error::DaemonError;
use crate::daemon::jobs::job_cache::JobCache;
use crate::daemon::journal::SchedulerJournal;
use dc_model::SubtaskId;
use dc_model::cluster::query::accounting::AccountingEntry;
use dcsched_accounting::interim::interim_entry;
use dcsched_accounting::record::AccountingRecord;
use dcsched_core::cluster::{Cluster, JobId};

const HOUR_MS: u64 = 3_600_000;

impl DecisionRecorder<'_> {
    /// What a job has used so far. A step has no such entry, and neither has a job that has not run.
    pub(super) fn interim(&self, job: JobId) -> Option<AccountingEntry> {
        let entries = self.entries();
        entries.aux_state.ledger.nodes_used_by(job).next()?;
        let entry = entries.accounting_entry(job).filter(|entry| entry.parent == 0)?;
        Some(interim_entry(&entries.with_running_attempts(entry), clock::unix_ms()))
    }

    /// With `ends_suspension` the entry has no use, since the ledger takes the pause off only afterwards.
    pub(super) fn record_interim(&mut self, job: JobId, ends_suspension: bool) -> Result<(), DaemonError> {
        let Some(mut interim) = self.interim(job) else { return Ok(()) };
        if ends_suspension {
            interim = AccountingEntry { core_ms: 0, gpu_ms: 0, billing_ms: 0, ..interim };
        }
        self.journal.append_aux_record(AccountingRecord::Interim(Box::new(interim)).encode())
    }
}

impl Accounting {
    /// Keeps what a job has used so far with its present account, queue and QOS.
    pub fn before_move(
        &mut self,
        core: &Cluster,
        job_cache: &JobCache,
        journal: &mut SchedulerJournal,
        job: JobId,
    ) -> Result<(), DaemonError> {
        self.recorder(core, job_cache, journal).record_interim(job, false)
    }

    /// Takes the wait for a prolog or an epilog off the time of an array's task.
    pub fn on_late_task_launch(
        &mut self,
        core: &Cluster,
        job_cache: &JobCache,
        journal: &mut SchedulerJournal,
        job: JobId,
        subtask: SubtaskId,
    ) -> Result<(), DaemonError> {
        self.recorder(core, job_cache, journal).record_task_began(job, subtask)
    }

    /// Records once an hour the jobs whose cores come and go with subtasks that have no entries of their own.
    pub fn record_interims_if_due(
        &mut self,
        core: &Cluster,
        job_cache: &JobCache,
        journal: &mut SchedulerJournal,
    ) -> Result<(), DaemonError> {
        let hour = clock::unix_ms() / HOUR_MS;
        if self.interim_hour.replace(hour).unwrap_or(hour) == hour || journal.is_full() {
            return Ok(());
        }
        let started: Vec<JobId> = journal.aux_state().ledger.started_jobs().collect();
        for id in started {
            let Some(view) =
                core.tables().job(id).filter(|view| !view.is_script() && !pays_for_idle_cores(view))
            else {
                continue;
            };
            let Some(job) = view.job().filter(|job| !job.is_idle()) else { continue };
            if job.spec().needs.len() > 1 && !job.spec().is_gang() {
                self.recorder(core, job_cache, journal).record_interim(id, false)?;
            }
        }
        Ok(())
    }
}
