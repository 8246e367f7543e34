//! `--signal`: ranks are warned before their time limit. The scheduler does it, since its clock enforces the
//! limit, whether or not a command follows the job.

use super::{Daemon, clock};
use dc_model::Tick;
use dc_model::job::Warning;
use dc_model::wire::ToStarter;
use dcsched_core::cluster::JobId;
use std::collections::{BTreeMap, BTreeSet};
use tracing::info;

/// Which jobs are to be warned, and when.
#[derive(Debug, Default)]
pub struct Warnings {
    due: BTreeSet<(Tick, JobId)>,
    /// Jobs launched since this scheduler started; `None`: already warned.
    jobs: BTreeMap<JobId, Option<(Tick, Warning)>>,
}

impl Warnings {
    /// When the next warning is due.
    #[must_use]
    pub fn due(&self) -> Option<Tick> {
        self.due.first().map(|(due, _)| *due)
    }

    pub fn on_ended(&mut self, job: JobId) {
        if let Some(Some((due, _))) = self.jobs.remove(&job) {
            self.due.remove(&(due, job));
        }
    }
}

impl Daemon {
    /// Plans a job's warning at a launch: its time limit counts from the first one.
    pub(super) fn plan_warning(&mut self, job: JobId, warning: Option<Warning>) {
        let Some(warning) = warning.filter(|_| !self.warnings.jobs.contains_key(&job)) else { return };
        let Some(view) = self.core.job(job) else { return };
        let (Some(began), Some(limit_ns)) = (view.first_launch(), view.wants().time_limit_ns) else { return };
        let before_ns = warning.before_ms.saturating_mul(1_000_000);
        let due = began.saturating_add(limit_ns.saturating_sub(before_ns));
        self.warnings.due.insert((due, job));
        self.warnings.jobs.insert(job, Some((due, warning)));
    }

    /// Plans the warning of a job that ran before this scheduler started.
    pub(super) fn plan_warning_again(&mut self, job: JobId) {
        let has_limit = self.core.job(job).is_some_and(|view| view.wants().time_limit_ns.is_some());
        if has_limit && let Some(described) = self.known.described(&self.core, job) {
            self.plan_warning(job, described.record.options.failure.warning);
        }
    }

    /// A job's deadline has moved: so does a warning that is still to come.
    pub(super) fn move_warning(&mut self, job: JobId) {
        if let Some(Some((_, warning))) = self.warnings.jobs.get(&job).copied() {
            self.warnings.on_ended(job);
            self.plan_warning(job, Some(warning));
        }
    }

    /// Warns the jobs whose warnings are due.
    pub(super) fn warn_jobs(&mut self) {
        let now = clock::now();
        while self.warnings.due().is_some_and(|due| due <= now)
            && let Some((_, job)) = self.warnings.due.pop_first()
        {
            let Some((_, warning)) = self.warnings.jobs.get_mut(&job).and_then(Option::take) else {
                continue;
            };
            let Warning { signal, leaders_only, .. } = warning;
            let message = ToStarter::Signal { signal, only: None, leaders_only, wants_checkpoint: true };
            let nodes = self.signal_job(job, &message);
            info!(job, signal, nodes, "the job is near its time limit: signalling its ranks");
        }
    }
}
