//! What jobs have used. [`Accounting`] journals the records from which the ledger follows, keeps the nodes' measurements,
//! and has a thread write ended jobs to the database and answer dcacct. The ledger itself is part of the journal's
//! auxiliary state, since a replay rebuilds it.

mod entries;
mod history;
mod interim;
mod measurements;
mod recorder;
mod run_entries;
mod step_entries;
mod task_entries;
mod task_runs;
mod usage;
mod worker;

pub(crate) use worker::{UnwrittenJobs, format_db_error};

use crate::daemon::error::DaemonError;
use crate::daemon::jobs::job_cache::JobCache;
use crate::daemon::journal::SchedulerJournal;
use crate::daemon::journal::aux_state::AuxiliaryJournalState;
use dc_model::Outcome;
use dc_model::cluster::ClusterRecord;
use dc_model::wire::AttemptUsage;
use dcsched_accounting::monitor::UsageMonitor;
use dcsched_core::cluster::{Cluster, JobId, NodeId};
use entries::EntryBuilder;
use recorder::DecisionRecorder;
use run_entries::Interruption;
use std::collections::BTreeMap;
use std::path::PathBuf;
use worker::AccountingWorker;

/// What a starter has said about the ended attempt whose report the core is handling.
#[derive(Default)]
struct ReportedEnd {
    usage: AttemptUsage,
    /// The attempt's outcome, and its run time in ns.
    run: Option<(Outcome, u64)>,
}

pub struct Accounting {
    worker: AccountingWorker,
    usage: UsageMonitor,
    reported: ReportedEnd,
    /// Why each script's run has stopped. The cause is kept until the script is requeued.
    interruptions: BTreeMap<JobId, Interruption>,
    task_runs: task_runs::TaskRuns,
    /// The hour since 1970 in which interim entries were last due.
    interim_hour: Option<u64>,
}

impl Accounting {
    /// Starts the thread for the database at `path`.
    pub fn start(path: PathBuf) -> std::io::Result<Self> {
        Ok(Self {
            worker: AccountingWorker::start(path)?,
            usage: UsageMonitor::default(),
            reported: ReportedEnd::default(),
            interruptions: BTreeMap::new(),
            task_runs: Default::default(),
            interim_hour: None,
        })
    }

    /// Keeps a starter's figures for the decisions of the core's present step.
    pub fn note_reported_end(&mut self, usage: AttemptUsage, outcome: Outcome, ran_ns: u64) {
        self.reported = ReportedEnd { usage, run: Some((outcome, ran_ns)) };
    }

    pub fn forget_reported_end(&mut self) {
        self.reported = ReportedEnd::default();
    }

    pub fn on_node_forgotten(&mut self, node: NodeId) {
        self.usage.on_node_forgotten(node);
    }

    /// Journals the accounting records for a decision. Call before the decision is appended.
    pub fn account_for_decision(
        &mut self,
        core: &Cluster,
        job_cache: &JobCache,
        journal: &mut SchedulerJournal,
        decision: &ClusterRecord,
    ) -> Result<(), DaemonError> {
        self.recorder(core, job_cache, journal).account_for_decision(decision)
    }

    /// Applies the queues' weights, which may have changed, to what jobs hold from here on.
    pub fn reprice_running_jobs(
        &mut self,
        core: &Cluster,
        job_cache: &JobCache,
        journal: &mut SchedulerJournal,
    ) -> Result<(), DaemonError> {
        self.recorder(core, job_cache, journal).reprice_running_jobs()
    }

    fn recorder<'a>(
        &'a mut self,
        core: &'a Cluster,
        job_cache: &'a JobCache,
        journal: &'a mut SchedulerJournal,
    ) -> DecisionRecorder<'a> {
        DecisionRecorder {
            core,
            job_cache,
            journal,
            usage: &mut self.usage,
            reported: &mut self.reported,
            interruptions: &mut self.interruptions,
            task_runs: &mut self.task_runs,
        }
    }

    pub fn entry_builder<'a>(
        &'a self,
        core: &'a Cluster,
        job_cache: &'a JobCache,
        aux_state: &'a AuxiliaryJournalState,
    ) -> EntryBuilder<'a> {
        EntryBuilder { core, job_cache, aux_state, usage: &self.usage, reported: &self.reported }
    }
}
