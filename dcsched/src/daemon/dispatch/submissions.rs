//! The way of a job into the core: admission, the site's submit filter, validation. Cron runs and `--notify` commands,
//! which the scheduler submits for their users, take the same way.

use super::Daemon;
use crate::cron::tables::CronDecision;
use crate::daemon::clock;
use crate::daemon::error::DaemonError;
use crate::daemon::net::authorization::Permission;
use crate::daemon::net::caller::{Caller, HandlerError, Reply};
use crate::daemon::net::connections::WaitingClient;
use crate::daemon::nodes::journal_position::OLD_COPY_MESSAGE;
use crate::daemon::requests::submit;
use crate::daemon::services::cron::{self, DueCronRun};
use crate::daemon::services::node_merges::MergeStep;
use crate::daemon::submission::background_validation::ValidationResult;
use crate::daemon::submission::{self, RawSubmission, SubmissionLimits, ValidatedSubmission};
use crate::daemon::submit_filter::{self, FilterSubject};
use dc_model::JobUuid;
use dc_model::cluster::{After, FromClient, ResourceRequest, ToClient, When};
use dc_model::job::JobRecord;
use dcsched_core::cluster::adapt_own_job;
use dcsched_core::cluster::{ClusterEvent, JobId};
use std::task::Poll;
use std::time::Instant;
use tracing::{debug, warn};

/// Limit on the cron runs, and on the `--notify` commands, that one loop iteration submits.
const OWN_SUBMISSIONS_PER_ITERATION_MAX: usize = 64;

impl Daemon {
    pub(super) fn on_submit(
        &mut self,
        caller: Caller,
        key: [u8; 16],
        mut resource_request: Box<ResourceRequest>,
        record: Vec<u8>,
    ) -> Result<Reply, HandlerError> {
        caller.require(Permission::Submit, None)?;
        let Some(uid) = caller.principal.uid() else { return Ok(Reply::None) };
        if self.journal.is_old_copy() {
            return Err(OLD_COPY_MESSAGE.into());
        }
        if let Some(leadership) = &self.leadership
            && let Some(why) = leadership.etcd_log_full_reason()
        {
            return Err(why.into());
        }
        self.groups.check_groups_are_known(&self.journal.aux_state().groups, uid)?;
        if self.journal.is_full() && !self.journal.has_capacity() {
            return Err(
                "the scheduler's disk is full: no new jobs are taken until there is space; try again later"
                    .into(),
            );
        }
        if !self.journal.has_capacity_for(uid, self.connections.has_one_connected_user()) {
            let message = FromClient::Submit { request: caller.request, key, resource_request, record };
            self.connections.park_request(caller.connection, message);
            return Ok(Reply::None);
        }
        resource_request.waits.is_requeued = false;
        resource_request.waits.awaits_resume = false;
        if let Some(begin_ns) = &mut resource_request.waits.begin_ns {
            *begin_ns = clock::tick_from_begin_time(*begin_ns);
        }
        let sent = RawSubmission::new(uid, key, resource_request, record);
        if submit_filter::must_pass_filter(&self.core, &self.settings, &sent) {
            self.send_to_submit_filter(uid, Instant::now(), FilterSubject::Submission(caller.client(), sent));
            return Ok(Reply::None);
        }
        self.validate_and_submit(caller.client(), sent)
    }

    pub(super) fn send_to_submit_filter(&mut self, uid: u32, arrived: Instant, subject: FilterSubject) {
        self.submit_filter.enqueue(&mut self.connections, &self.settings, uid, arrived, subject);
    }

    pub(in crate::daemon) fn on_filter_outcomes(&mut self) -> Result<(), DaemonError> {
        for (filtered, verdict) in self.submit_filter.take_outcomes() {
            if let Some(client) = filtered.client()
                && !self.connections.resume_after_worker(client.connection)
            {
                continue;
            }
            match (filtered.subject, verdict) {
                (FilterSubject::CronRun(sent), verdict) => {
                    self.cron_lateness.on_filter_answered();
                    self.submit_filter.on_cron_run_checked(verdict.map(|()| sent));
                }
                // Another connection may have brought the same job meanwhile.
                (FilterSubject::Submission(client, sent), verdict)
                    if verdict.is_ok() || self.core.tables().job_by_key(sent.uid, sent.key).is_some() =>
                {
                    let outcome = self.validate_and_submit(client, sent);
                    self.answer(client, outcome)?;
                }
                (FilterSubject::Test(client, sent), Ok(())) => {
                    let outcome = self.test_submission(client, sent);
                    self.answer(client, outcome)?;
                }
                (FilterSubject::Update(client, update), Ok(())) => {
                    let outcome = self.finish_update(update, filtered.arrived);
                    self.answer(client, outcome)?;
                }
                (
                    FilterSubject::Submission(client, _)
                    | FilterSubject::Test(client, _)
                    | FilterSubject::Update(client, _),
                    verdict,
                ) => self.connections.refuse_request(client, &verdict.err().unwrap_or_default()),
            }
        }
        self.submit_filter.start_due(&self.connections, &self.settings);
        Ok(())
    }

    pub(super) fn test_submission(
        &mut self,
        client: WaitingClient,
        sent: RawSubmission,
    ) -> Result<Reply, HandlerError> {
        let text = submit::test_submission(&mut self.core, &self.settings, &self.job_cache, sent)?;
        Ok(Reply::Now(ToClient::Text { request: client.request, text }))
    }

    fn submission_limits(&self, uid: u32, wants: &ResourceRequest) -> SubmissionLimits {
        submit::submission_limits(&self.core, &self.settings, &self.job_cache, uid, wants)
    }

    fn validate_and_submit(
        &mut self,
        client: WaitingClient,
        mut sent: RawSubmission,
    ) -> Result<Reply, HandlerError> {
        sent.apply_queue_defaults(&self.core);
        let limits = self.submission_limits(sent.uid, &sent.wants);
        if let Some(checked) =
            self.submissions.validate(&mut self.connections, &self.core, client, limits, sent)?
        {
            self.submit_validated(Some(client), checked)?;
        }
        Ok(Reply::None)
    }

    /// Submits the large jobs whose background validation has finished.
    pub(in crate::daemon) fn on_validation_results(&mut self) -> Result<(), DaemonError> {
        for ValidationResult { client, mut checked } in self.submissions.take_validation_results() {
            if !self.connections.resume_after_worker(client.connection) {
                continue;
            }
            // Other jobs may have taken the room for this one's subtasks meanwhile.
            if let Ok(job) = &checked
                && self.core.tables().job_by_uuid(job.submission.uuid).is_none()
            {
                let limits = self.submission_limits(job.submission.uid, &job.submission.resource_request);
                if let Err(why) =
                    submission::check_subtask_count(job.described.record.subtasks.len().into(), limits)
                {
                    checked = Err(why);
                }
            }
            match checked {
                Ok(job) => self.submit_validated(Some(client), *job)?,
                Err(why) => self.connections.refuse_request(client, &why),
            }
        }
        Ok(())
    }

    fn submit_validated(
        &mut self,
        client: Option<WaitingClient>,
        checked: ValidatedSubmission,
    ) -> Result<(), DaemonError> {
        let ValidatedSubmission { submission, described, mut remarks } = checked;
        remarks.add_warning(submit::grace_warning(&described.record.options, self.settings.grace_max_ms));
        let request = self.submissions.add_pending(client, remarks);
        let uuid = submission.uuid;
        let uid = submission.uid;
        let earlier_id = self.core.tables().job_by_uuid(uuid);
        if earlier_id.is_some() {
            self.links.broadcast_addresses_now(&mut self.connections, &self.core, &self.listeners);
        }
        self.step_core(ClusterEvent::Submit { request, job: Box::new(submission) })?;
        // A job that is resumed has its UUID under a new number.
        if let Some(job) = self.core.tables().job_by_uuid(uuid)
            && Some(job) != earlier_id
        {
            debug!(%job, %uuid, uid, subtasks = described.record.subtasks.len(), "submitted");
            self.job_cache.on_job_accepted(job, described);
        }
        Ok(())
    }

    /// Submits a stored job under a new UUID, with the checks and limits of its user's own submissions. Returns the job
    /// id, or the reason for refusal.
    fn submit_on_behalf_of(
        &mut self,
        uid: u32,
        key: [u8; 16],
        wants: ResourceRequest,
        record: &[u8],
    ) -> Result<Result<JobId, String>, DaemonError> {
        if let Some(job) = self.core.tables().job_by_key(uid, key) {
            return Ok(Ok(job));
        }
        let mut uuid = JobUuid([0; 16]);
        getrandom::fill(&mut uuid.0).map_err(|error| DaemonError::System(format!("getrandom: {error}")))?;
        let decoded = dc_spool::job::decode(record).map(|record| JobRecord { uuid, ..record });
        let record = decoded.as_ref().map(dc_spool::job::encode).unwrap_or_default();
        let mut sent = RawSubmission::new(uid, key, Box::new(wants), record);
        sent.apply_queue_defaults(&self.core);
        let limits = self.submission_limits(uid, &sent.wants);
        match submission::validate_submission(limits, sent, decoded, |_| false) {
            Ok(checked) => self.submit_validated(None, checked)?,
            Err(why) => return Ok(Err(why)),
        }
        Ok(self.core.tables().job_by_key(uid, key).ok_or_else(|| self.submissions.take_own_refusal()))
    }

    pub(in crate::daemon) fn submit_notifications(&mut self) -> Result<(), DaemonError> {
        for _ in 0..OWN_SUBMISSIONS_PER_ITERATION_MAX {
            if !self.journal.can_accept_jobs() {
                break;
            }
            let Some(due) = self.journal.notifications_mut().take_due() else { break };
            let Some(mut job) = self.journal.aux_state().notifications.job_of(due) else { continue };
            adapt_own_job(self.core.tables(), job.uid, &mut job.wants);
            if let Err(why) = self.submit_on_behalf_of(job.uid, due.key(), job.wants, &job.record)? {
                due.on_refused(&mut self.journal, job.uid, &why)?;
            }
        }
        Ok(())
    }

    pub(in crate::daemon) fn submit_node_merges(&mut self) -> Result<(), DaemonError> {
        if !self.journal.can_accept_jobs() {
            return Ok(());
        }
        for (id, step) in self.node_merges.take_due(&self.core, &self.job_cache, clock::now()) {
            let MergeStep::Submit { key, mut job } = step else {
                warn!(job = %id, "no node has merged its results");
                self.step_core(ClusterEvent::MergeEnded { job: id, status: dc_model::exit::DC_ERROR })?;
                continue;
            };
            adapt_own_job(self.core.tables(), job.uid, &mut job.wants);
            if let Err(why) = self.submit_on_behalf_of(job.uid, key, job.wants, &job.record)?
                && self.node_merges.on_refused(id)
            {
                warn!(job = %id, "the job that merges its results is refused: {why}");
            }
        }
        Ok(())
    }

    pub(in crate::daemon) fn are_cron_runs_paused(&self) -> bool {
        self.core.tables().is_outage_length_estimated() || self.submit_filter.is_checking_cron_run()
    }

    pub(in crate::daemon) fn submit_due_cron_runs(&mut self) -> Result<(), DaemonError> {
        if self.are_cron_runs_paused() {
            return Ok(());
        }
        let now_s = clock::unix_ms() / 1000;
        self.cron_lateness.on_date_known(&mut self.journal, now_s)?;
        for _ in 0..OWN_SUBMISSIONS_PER_ITERATION_MAX {
            let Some(run) = self.cron_lateness.next_due_run(&self.core, &self.journal, now_s) else { break };
            let submitted = if let CronDecision::Skip(why) = run.decision {
                Err(why.to_owned())
            } else {
                match self.submit_filter.poll_cron_run(
                    &mut self.connections,
                    &self.settings,
                    run.uid,
                    run.due_s,
                    &run.entry,
                ) {
                    Poll::Pending => break,
                    Poll::Ready(Ok(sent)) => self.submit_cron_run(&run, sent)?,
                    Poll::Ready(Err(why)) => Err(why),
                }
            };
            self.journal.append_aux_record(run.record_of_outcome(now_s, submitted))?;
        }
        Ok(())
    }

    /// Submits a due cron run as the submit filter has left it.
    fn submit_cron_run(
        &mut self,
        run: &DueCronRun,
        sent: RawSubmission,
    ) -> Result<Result<JobId, String>, DaemonError> {
        let mut wants = *sent.wants;
        if matches!(run.decision, CronDecision::AfterPrevious { .. }) {
            wants.waits.after.push(After::new(When::AfterAny, run.last_job));
        }
        cron::empty_earlier_output(&mut wants);
        match self.submit_on_behalf_of(run.uid, run.key(&self.core), wants, &sent.record)? {
            Ok(job) => {
                if matches!(run.decision, CronDecision::AfterPrevious { cancels: true }) {
                    self.step_core(ClusterEvent::Cancel { jobs: vec![run.last_job] })?;
                }
                Ok(Ok(job))
            }
            Err(why) => {
                warn!(uid = run.uid, line = run.entry.line, "a recurring job is refused: {why}");
                Ok(Err(format!("refused: {why}")))
            }
        }
    }
}
