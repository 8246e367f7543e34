//! The site's submit filter, dc-submit-filter(7). A request waits outside the event loop, its connection parked, and then
//! takes the way of any other. Nothing here is durable: a client whose scheduler has died sends its request again.

mod answer;
mod input;
mod line;
mod run;

pub use line::{FilterSubject, WaitingClient};
pub use run::SubmitFilterProgram;

use super::net::authorization::{Permission, Principal};
use super::net::connections::{ConnectionId, ParkedRequest};
use super::requests::submission::RawSubmission;
use super::{Daemon, DaemonError};
use answer::FilterAnswer;
use dc_model::cluster::client::JobRef;
use dc_model::cluster::cron::CronEntry;
use dc_model::cluster::{Change, ResourceRequest};
use dcsched_core::cluster::JobId;
use line::{FilterLine, FilterRequest, JobUpdate};
use run::JobBeforeUpdate;
use std::collections::BTreeMap;
use std::os::fd::BorrowedFd;
use std::task::Poll;
use std::time::Instant;

/// A run of a cron entry: its user, its due time in Unix seconds, and the entry.
type CronRunKey = (u32, u64, CronEntry);

#[derive(Debug)]
pub struct SubmitFilter {
    line: FilterLine,
    /// The cron run that is with the filter, or has come back from it.
    cron_run: Option<(CronRunKey, Poll<Result<RawSubmission, String>>)>,
    /// The filter's answers for the update that is being carried out.
    update_answers: BTreeMap<JobId, FilterAnswer>,
}

impl SubmitFilter {
    pub fn new() -> std::io::Result<Self> {
        Ok(Self { line: FilterLine::new()?, cron_run: None, update_answers: BTreeMap::new() })
    }

    pub fn ready_fd(&self) -> BorrowedFd<'_> {
        self.line.ready_fd()
    }

    pub fn is_checking_cron_run(&self) -> bool {
        self.cron_run.as_ref().is_some_and(|(_, checked)| checked.is_pending())
    }

    /// Returns the update of a job with the values that the filter has set.
    pub fn amended(&self, job: JobId, change: &Change) -> Change {
        let mut change = change.clone();
        self.update_answers.get(&job).into_iter().for_each(|answer| answer.apply_to_update(&mut change));
        change
    }

    /// Words to append if the update of a job is refused.
    pub fn refusal_suffix(&self, job: JobId) -> String {
        self.update_answers.get(&job).map(FilterAnswer::refusal_suffix).unwrap_or_default()
    }

    /// The lines of the filter's warnings about the update that is being carried out.
    pub fn update_warnings(&self) -> Vec<String> {
        const WARNINGS_MAX: usize = 100;
        let warning =
            |(job, it): (&JobId, &FilterAnswer)| Some(format!("job {job}: {}", it.warning.as_ref()?));
        self.update_answers.iter().filter_map(warning).take(WARNINGS_MAX).collect()
    }
}

/// Whether a job takes its cores from an allocation, which has been through the filter.
fn is_inside_job(request: &ResourceRequest) -> bool {
    request.allocation.is_some() && request.own_allocation.is_none()
}

/// Whether a change leaves alone what the job asks for: it holds, releases or requeues, or is dcrun's own.
fn keeps_request(change: &Change) -> bool {
    let Change { requeue, held, ranks_max, .. } = *change;
    *change == Change { requeue, held, ranks_max, tasks: change.tasks.clone(), ..Change::default() }
}

impl Daemon {
    /// Whether a job has to pass the submit filter. A repeated submission gets its first answer instead.
    pub(crate) fn needs_submit_filter(&self, sent: &RawSubmission) -> bool {
        self.settings.submit_filter.is_some()
            && !is_inside_job(&sent.wants)
            && self.core.jobs().job_by_key(sent.uid, sent.key).is_none()
    }

    pub(crate) fn send_to_submit_filter(&mut self, uid: u32, subject: FilterSubject) {
        self.enqueue_for_filter(FilterRequest { uid, arrived: Instant::now(), subject });
    }

    fn enqueue_for_filter(&mut self, request: FilterRequest) {
        if let Some(it) = request.client().and_then(|client| self.connections.get_mut(client.connection)) {
            it.parked = Some(ParkedRequest::InWorker);
        }
        self.submit_filter.line.push(request);
        self.start_due_filters();
    }

    fn start_due_filters(&mut self) {
        let is_wanted = |it: &FilterRequest| {
            it.client().is_none_or(|client| self.connections.get(client.connection).is_some())
        };
        self.submit_filter.line.start_due(self.settings.submit_filter.as_ref(), is_wanted);
    }

    /// Returns a due cron run as the filter has left it. The first call for a run starts the filter.
    pub(crate) fn poll_filtered_cron_run(
        &mut self,
        uid: u32,
        due_s: u64,
        entry: &CronEntry,
    ) -> Poll<Result<RawSubmission, String>> {
        if self.submit_filter.is_checking_cron_run() {
            return Poll::Pending;
        }
        // The table may have been replaced meanwhile.
        let is_this_run = |(key, _): &(CronRunKey, _)| (key.0, key.1, &key.2) == (uid, due_s, entry);
        if let Some((_, checked)) = self.submit_filter.cron_run.take().filter(is_this_run) {
            return checked;
        }
        let sent =
            RawSubmission::new(uid, [0; 16], Box::new(entry.resource_request.clone()), entry.record.clone());
        if self.settings.submit_filter.is_none() {
            return Poll::Ready(Ok(sent));
        }
        self.submit_filter.cron_run = Some(((uid, due_s, entry.clone()), Poll::Pending));
        self.send_to_submit_filter(uid, FilterSubject::CronRun(sent));
        Poll::Pending
    }

    /// Handles a client's change of jobs, after the filter if it concerns what they ask for.
    pub(crate) fn on_change_request(
        &mut self,
        connection: ConnectionId,
        principal: Principal,
        request: u64,
        jobs: &[JobId],
        change: Box<Change>,
    ) -> Result<(), DaemonError> {
        let is_throttle =
            change.ranks_max.is_some() && jobs.iter().any(|id| self.job_cache.arrays.contains_key(id));
        if self.settings.submit_filter.is_none() || keeps_request(&change) && !is_throttle {
            return self.on_change_jobs(connection, principal, request, jobs, change);
        }
        self.filter_update(WaitingClient { connection, request }, principal, jobs, change, Instant::now());
        Ok(())
    }

    fn filter_update(
        &mut self,
        client: WaitingClient,
        principal: Principal,
        ids: &[JobId],
        change: Box<Change>,
        arrived: Instant,
    ) {
        let WaitingClient { connection, request } = client;
        let mut jobs = Vec::new();
        for id in ids.iter().copied().collect::<std::collections::BTreeSet<_>>() {
            if self.find_job_or_refuse(connection, request, JobRef::Id(id)).is_none()
                || !self.authorize_or_refuse(connection, principal, request, Permission::Change, Some(id))
            {
                return;
            }
            jobs.extend(self.core.jobs().get(id).map(|view| JobBeforeUpdate {
                id,
                uid: view.uid(),
                request: view.resource_request().clone(),
                record: view.record().into_owned(),
            }));
        }
        let Some(uid) = principal.uid() else { return };
        let update = JobUpdate { principal, change, jobs, answers: Vec::new() };
        self.enqueue_for_filter(FilterRequest {
            uid,
            arrived,
            subject: FilterSubject::Update(client, update),
        });
    }

    fn finish_update(
        &mut self,
        client: WaitingClient,
        update: JobUpdate,
        arrived: Instant,
    ) -> Result<(), DaemonError> {
        let JobUpdate { principal, change, jobs, answers } = update;
        let ids: Vec<_> = jobs.iter().map(|job| job.id).collect();
        let is_unchanged = |job: &JobBeforeUpdate| {
            self.core
                .jobs()
                .get(job.id)
                .is_some_and(|it| *it.resource_request() == job.request && *it.record() == job.record)
        };
        if !jobs.iter().all(is_unchanged) {
            // Two updates may each be acceptable, and their sum not.
            self.filter_update(client, principal, &ids, change, arrived);
            return Ok(());
        }
        self.submit_filter.update_answers = ids.iter().copied().zip(answers).collect();
        let done = self.on_change_jobs(client.connection, principal, client.request, &ids, change);
        self.submit_filter.update_answers.clear();
        done
    }

    pub(crate) fn on_filter_outcomes(&mut self) -> Result<(), DaemonError> {
        for (filtered, verdict) in self.submit_filter.line.take_outcomes() {
            if let Some(WaitingClient { connection, .. }) = filtered.client() {
                // A client that has disconnected got no reply, and will ask again.
                let Some(it) = self.connections.get_mut(connection) else { continue };
                it.parked = None;
                self.connections_with_input.insert(connection);
            }
            match (filtered.subject, verdict) {
                (FilterSubject::CronRun(sent), verdict) => {
                    self.cron_lateness.on_filter_answered();
                    if let Some((_, checked)) = &mut self.submit_filter.cron_run {
                        *checked = Poll::Ready(verdict.map(|()| sent));
                    }
                }
                // Another connection may have brought the same job meanwhile.
                (FilterSubject::Submission(client, sent), verdict)
                    if verdict.is_ok() || self.core.jobs().job_by_key(sent.uid, sent.key).is_some() =>
                {
                    self.validate_and_submit(client.connection, client.request, sent)?
                }
                (FilterSubject::Test(client, sent), Ok(())) => {
                    self.answer_test_submission(client.connection, client.request, sent)
                }
                (FilterSubject::Update(client, update), Ok(())) => {
                    self.finish_update(client, update, filtered.arrived)?
                }
                (
                    FilterSubject::Submission(client, _)
                    | FilterSubject::Test(client, _)
                    | FilterSubject::Update(client, _),
                    verdict,
                ) => {
                    self.refuse_request(client.connection, client.request, &verdict.err().unwrap_or_default())
                }
            }
        }
        self.start_due_filters();
        Ok(())
    }
}
