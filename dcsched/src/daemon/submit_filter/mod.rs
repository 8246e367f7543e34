//! The site's submit filter, dc-submit-filter(7). A request waits outside the event loop, its connection parked, and then
//! takes the way of any other. Nothing here is durable: a client whose scheduler has died sends its request again.

mod answer;
mod input;
mod line;
mod run;
mod update;

pub use line::FilterSubject;
pub use update::{JobUpdate, UpdateAnswers, concerns_filter};

use crate::daemon::net::connections::Connections;
use crate::daemon::settings::DaemonSettings;
use crate::daemon::submission::RawSubmission;
use dc_model::cluster::cron::CronEntry;
use dcsched_core::cluster::Cluster;
use line::{FilterLine, FilterOutcome, FilterRequest};
use std::os::fd::BorrowedFd;
use std::task::Poll;
use std::time::Instant;

/// A run of a cron entry that is with the filter, or has come back from it.
#[derive(Debug)]
struct FilteredCronRun {
    uid: u32,
    /// The run's due time in Unix seconds.
    due_s: u64,
    entry: CronEntry,
    checked: Poll<Result<RawSubmission, String>>,
}

#[derive(Debug)]
pub struct SubmitFilter {
    line: FilterLine,
    cron_run: Option<FilteredCronRun>,
}

/// Whether a job has to pass the submit filter. A repeated submission gets its first answer instead.
pub fn must_pass_filter(core: &Cluster, settings: &DaemonSettings, sent: &RawSubmission) -> bool {
    // A job that takes its cores from an allocation has been through the filter with that.
    let is_inside_job = sent.wants.allocation.is_some() && sent.wants.own_allocation.is_none();
    settings.submit_filter.is_some()
        && !is_inside_job
        && core.tables().job_by_key(sent.uid, sent.key).is_none()
}

impl SubmitFilter {
    pub fn new() -> std::io::Result<Self> {
        Ok(Self { line: FilterLine::new()?, cron_run: None })
    }

    pub fn ready_fd(&self) -> BorrowedFd<'_> {
        self.line.ready_fd()
    }

    /// Queues a request of user `uid` for the filter, and parks its connection.
    pub fn enqueue(
        &mut self,
        connections: &mut Connections,
        settings: &DaemonSettings,
        uid: u32,
        arrived: Instant,
        subject: FilterSubject,
    ) {
        let request = FilterRequest { uid, arrived, subject };
        if let Some(client) = request.client() {
            connections.park_for_worker(client.connection);
        }
        self.line.push(request);
        self.start_due(connections, settings);
    }

    /// Starts the requests whose turn has come, unless their clients have gone.
    pub fn start_due(&mut self, connections: &Connections, settings: &DaemonSettings) {
        let is_wanted = |request: &FilterRequest| match request.client() {
            Some(client) => connections.get(client.connection).is_some(),
            None => true,
        };
        self.line.start_due(settings.submit_filter.as_ref(), is_wanted);
    }

    pub fn take_outcomes(&mut self) -> Vec<FilterOutcome> {
        self.line.take_outcomes()
    }

    pub fn is_checking_cron_run(&self) -> bool {
        matches!(&self.cron_run, Some(run) if run.checked.is_pending())
    }

    pub fn on_cron_run_checked(&mut self, checked: Result<RawSubmission, String>) {
        if let Some(run) = &mut self.cron_run {
            run.checked = Poll::Ready(checked);
        }
    }

    /// Returns a due cron run as the filter has left it. The first call for a run starts the filter.
    pub fn poll_cron_run(
        &mut self,
        connections: &mut Connections,
        settings: &DaemonSettings,
        uid: u32,
        due_s: u64,
        entry: &CronEntry,
    ) -> Poll<Result<RawSubmission, String>> {
        if self.is_checking_cron_run() {
            return Poll::Pending;
        }
        // The table may have been replaced meanwhile.
        if let Some(run) = self.cron_run.take()
            && run.uid == uid
            && run.due_s == due_s
            && run.entry == *entry
        {
            return run.checked;
        }
        let sent =
            RawSubmission::new(uid, [0; 16], Box::new(entry.resource_request.clone()), entry.record.clone());
        if settings.submit_filter.is_none() {
            return Poll::Ready(Ok(sent));
        }
        self.cron_run = Some(FilteredCronRun { uid, due_s, entry: entry.clone(), checked: Poll::Pending });
        self.enqueue(connections, settings, uid, Instant::now(), FilterSubject::CronRun(sent));
        Poll::Pending
    }
}
