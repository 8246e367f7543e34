//! Job submission. Small jobs are validated in the event loop, large ones in the background. All wait while the disk is
//! behind.

use super::background_validation::ValidationResult;
use super::submission;
use super::submission::{RawSubmission, ValidatedSubmission};
use crate::daemon::net::authorization::{Permission, Principal};
use crate::daemon::net::connections::{ConnectionId, ParkedRequest};
use crate::daemon::submit_filter::{FilterSubject, WaitingClient};
use crate::daemon::{Daemon, DaemonError, PendingClientRequest, clock};
use dc_model::JobUuid;
use dc_model::cluster::{FromClient, ResourceRequest};
use dc_model::job::JobRecord;
use dcsched_core::cluster::{ClusterEvent, JobId};
use tracing::debug;

/// The connection id used when the scheduler itself submits a job for a user.
pub(crate) const INTERNAL_CONNECTION: ConnectionId = 0;

impl Daemon {
    pub(crate) fn on_submit(
        &mut self,
        connection: ConnectionId,
        principal: Principal,
        request: u64,
        key: [u8; 16],
        mut resource_request: Box<ResourceRequest>,
        record: Vec<u8>,
    ) -> Result<(), DaemonError> {
        if !self.authorize_or_refuse(connection, principal, request, Permission::Submit, None) {
            return Ok(());
        }
        let Some(uid) = principal.uid() else { return Ok(()) };
        if self.journal.is_old_copy {
            self.refuse_request(
                connection,
                request,
                crate::daemon::nodes::journal_position::OLD_COPY_MESSAGE,
            );
            return Ok(());
        }
        if let Some(why) = self.etcd_log_full_reason().or_else(|| self.unknown_groups_reason(uid)) {
            self.refuse_request(connection, request, &why);
            return Ok(());
        }
        if self.journal.is_full() && !self.journal.has_capacity() {
            self.refuse_request(
                connection,
                request,
                "the scheduler's disk is full: no new jobs are taken until there is space; try again later",
            );
            return Ok(());
        }
        if !self.journal.has_capacity_for(uid, self.queues.has_one_connected_user()) {
            self.park_request(connection, FromClient::Submit { request, key, resource_request, record });
            return Ok(());
        }
        (resource_request.waits.is_requeued, resource_request.waits.awaits_resume) = (false, false);
        if let Some(begin_ns) = &mut resource_request.waits.begin_ns {
            *begin_ns = clock::tick_from_begin_time(*begin_ns);
        }
        let sent = RawSubmission::new(uid, key, resource_request, record);
        if self.needs_submit_filter(&sent) {
            self.send_to_submit_filter(
                uid,
                FilterSubject::Submission(WaitingClient { connection, request }, sent),
            );
            return Ok(());
        }
        self.validate_and_submit(connection, request, sent)
    }

    pub(crate) fn validate_and_submit(
        &mut self,
        connection: ConnectionId,
        request: u64,
        mut sent: RawSubmission,
    ) -> Result<(), DaemonError> {
        sent.apply_queue_defaults(&self.core);
        let limits = self.submission_limits(sent.uid, &sent.wants);
        let is_known = |uuid: JobUuid| self.core.jobs().job_by_uuid(uuid).is_some();
        let Some(record) = submission::decode_job_record_if_small(&sent.record) else {
            if let Some(it) = self.connections.get_mut(connection) {
                it.parked = Some(ParkedRequest::InWorker);
                let is_known = submission::peek_job_uuid(&sent.record).is_some_and(is_known);
                self.validator.enqueue(connection, request, limits, sent, is_known);
            }
            return Ok(());
        };
        match submission::validate_submission(limits, sent, record, is_known) {
            Ok(checked) => self.submit_validated(connection, request, checked),
            Err(why) => {
                self.refuse_request(connection, request, &why);
                Ok(())
            }
        }
    }

    /// Submits a stored job under a new UUID, with the checks and limits of its user's own submissions. Returns the job
    /// id, or the reason for refusal.
    pub(crate) fn submit_on_behalf_of(
        &mut self,
        uid: u32,
        key: [[u8; 8]; 2],
        wants: ResourceRequest,
        record: &[u8],
    ) -> Result<Result<JobId, String>, DaemonError> {
        let key = std::array::from_fn(|at| key.as_flattened()[at]);
        if let Some(job) = self.core.jobs().job_by_key(uid, key) {
            return Ok(Ok(job));
        }
        let mut uuid = JobUuid([0; 16]);
        getrandom::fill(&mut uuid.0).map_err(|error| DaemonError::System(format!("getrandom: {error}")))?;
        let decoded = dc_spool::job::decode(record).map(|record| JobRecord { uuid, ..record });
        let record = decoded.as_ref().map(dc_spool::job::encode).unwrap_or_default();
        let mut sent = RawSubmission::new(uid, key, Box::new(wants), record);
        sent.apply_queue_defaults(&self.core);
        match submission::validate_submission(self.submission_limits(uid, &sent.wants), sent, decoded, |_| {
            false
        }) {
            Ok(checked) => self.submit_validated(INTERNAL_CONNECTION, 0, checked)?,
            Err(why) => return Ok(Err(why)),
        }
        Ok(self.core.jobs().job_by_key(uid, key).ok_or(self.internal_submit_error.take().unwrap_or_default()))
    }

    pub(crate) fn submission_limits(
        &self,
        uid: u32,
        wants: &ResourceRequest,
    ) -> submission::SubmissionLimits {
        let default_ns = self.core.admission().default_time_ns(uid, wants);
        submission::SubmissionLimits {
            bytes_max: self.settings.submit_bytes_max,
            task_time_s: default_ns.map(|ns| (ns / 1_000_000_000) as u32),
            subtasks_left: self.settings.subtasks_max.saturating_sub(self.job_cache.live_subtask_count),
            user_subtasks_max: self.settings.site_policy.policy.user_limits.subtasks,
        }
    }

    /// Submits the large jobs whose background validation has finished.
    pub(crate) fn on_validation_results(&mut self) -> Result<(), DaemonError> {
        for ValidationResult { connection, request, checked } in self.validator.take_results() {
            // A client that has disconnected got no reply, and will submit again.
            let Some(it) = self.connections.get_mut(connection) else { continue };
            it.parked = None;
            self.connections_with_input.insert(connection);
            let checked = checked.and_then(|checked| {
                let is_known = self.core.jobs().job_by_uuid(checked.submission.uuid).is_some();
                let subtasks = u64::from(checked.described.record.subtasks.len());
                if !is_known {
                    submission::check_subtask_count(
                        subtasks,
                        self.submission_limits(checked.submission.uid, &checked.submission.resource_request),
                    )?;
                }
                Ok(checked)
            });
            match checked {
                Ok(checked) => self.submit_validated(connection, request, *checked)?,
                Err(why) => self.refuse_request(connection, request, &why),
            }
        }
        Ok(())
    }

    fn submit_validated(
        &mut self,
        connection: ConnectionId,
        request: u64,
        checked: ValidatedSubmission,
    ) -> Result<(), DaemonError> {
        let ValidatedSubmission { submission, described, mut remarks } = checked;
        self.last_request += 1;
        let own = self.last_request;
        remarks.add_warning(self.grace_warning(&described.record.options));
        self.pending_requests.insert(own, PendingClientRequest { connection, request, remarks });
        let (uuid, uid) = (submission.uuid, submission.uid);
        let was_known = self.core.jobs().job_by_uuid(uuid);
        if was_known.is_some() {
            self.broadcast_addresses_now();
        }
        self.step_core(ClusterEvent::Submit { request: own, job: Box::new(submission) })?;
        // A job that is resumed has its UUID under a new number.
        if let Some(job) = self.core.jobs().job_by_uuid(uuid).filter(|job| Some(*job) != was_known) {
            debug!(job, %uuid, uid, subtasks = described.record.subtasks.len(), "submitted");
            self.job_cache.on_job_accepted(job, described);
        }
        Ok(())
    }
}
