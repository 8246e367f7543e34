//! Job submission. Small jobs are validated in the event loop, large ones in the background. All wait while the disk is
//! behind.

use crate::daemon::jobs::job_cache::JobCache;
use crate::daemon::journal::SchedulerJournal;
use crate::daemon::net::connections::{Connections, WaitingClient};
use crate::daemon::services::mail::mail_warning;
use crate::daemon::settings::DaemonSettings;
use crate::daemon::submission::background_validation::{BackgroundValidator, ValidationResult};
use crate::daemon::submission::{
    self, RawSubmission, SubmissionLimits, SubmissionRemarks, ValidatedSubmission,
};
use dc_model::JobUuid;
use dc_model::cluster::client::WARNING_REQUEST_ID;
use dc_model::cluster::{LimitResource, LimitScope};
use dc_model::cluster::{ResourceRequest, ToClient};
use dc_model::job::JobOptions;
use dcsched_core::cluster::{ClientRequestId, Cluster, JobId};
use dcsched_core::cluster::{default_time_ns, time_limit_warning};
use std::collections::BTreeMap;
use std::os::fd::BorrowedFd;

/// A submission that the core is deciding, and the client that waits for the reply.
#[derive(Debug)]
struct PendingClientRequest {
    client: WaitingClient,
    remarks: SubmissionRemarks,
}

/// The submissions that are being validated or decided.
#[derive(Debug)]
pub struct Submissions {
    pending_requests: BTreeMap<ClientRequestId, PendingClientRequest>,
    last_request: ClientRequestId,
    /// Why the core has refused the latest of the scheduler's own submissions.
    own_refusal: String,
    validator: BackgroundValidator,
}

pub fn submission_limits(
    core: &Cluster,
    settings: &DaemonSettings,
    job_cache: &JobCache,
    uid: u32,
    wants: &ResourceRequest,
) -> SubmissionLimits {
    SubmissionLimits {
        bytes_max: settings.submit_bytes_max,
        task_time_s: default_time_ns(core.tables(), uid, wants).map(|ns| (ns / 1_000_000_000) as u32),
        subtasks_left: settings.subtasks_max.saturating_sub(job_cache.live_subtask_count()),
        user_subtasks_max: settings
            .site_policy
            .policy
            .site_limits
            .get(LimitScope::User, LimitResource::Subtasks),
    }
}

/// Returns a warning if a job's grace period exceeds the site's limit, which its starters are given instead. The
/// default period never warns.
pub fn grace_warning(options: &JobOptions, grace_max_ms: u64) -> Option<String> {
    if options.grace_ms <= grace_max_ms || options.grace_ms == JobOptions::default().grace_ms {
        return None;
    }
    let asked_s = options.grace_ms as f64 / 1000.0;
    let most_s = grace_max_ms as f64 / 1000.0;
    Some(format!(
        "DC_GRACE is {asked_s} s, but this cluster kills a stopped job after {most_s} s (grace_max in dc.toml): \
         use --signal to be warned earlier"
    ))
}

/// Answers `--test-only`: checks a job as its submission would, and returns the text of the reply or of the refusal.
pub fn test_submission(
    core: &mut Cluster,
    settings: &DaemonSettings,
    job_cache: &JobCache,
    mut sent: RawSubmission,
) -> Result<String, String> {
    let remarks = sent.remarks.clone();
    sent.apply_queue_defaults(core);
    let limits = submission_limits(core, settings, job_cache, sent.uid, &sent.wants);
    let mut text = match dry_run_submission(core, limits, sent) {
        Ok(text) => text.unwrap_or_default(),
        Err(why) => return Err(why + &remarks.refusal_suffix),
    };
    if let Some(warning) = remarks.warning {
        // The warnings are the last line, which may be empty.
        if !text.is_empty() && !text.ends_with('\n') {
            text += "; ";
        }
        text += &warning;
    }
    Ok(text)
}

fn dry_run_submission(
    core: &mut Cluster,
    limits: SubmissionLimits,
    sent: RawSubmission,
) -> Result<Option<String>, String> {
    let record = dc_spool::job::decode(&sent.record);
    if matches!(&record, Ok(record) if record.subtasks.len() > 1) {
        return Err("only a batch script can be checked with --test-only".to_owned());
    }
    // One task stands for the array; the scheduling info has the number of tasks.
    submission::check_subtask_count(sent.wants.scheduling.subtasks.into(), limits)?;
    let checked = submission::validate_submission(limits, sent, record, |_| false)?;
    Ok(core.dry_run_submission(checked.submission)?)
}

impl Submissions {
    pub fn start() -> std::io::Result<Self> {
        Ok(Self {
            pending_requests: BTreeMap::new(),
            last_request: 0,
            own_refusal: String::new(),
            validator: BackgroundValidator::start()?,
        })
    }

    /// Returns a descriptor that is readable when [`Self::take_validation_results`] has some.
    pub fn ready_fd(&self) -> BorrowedFd<'_> {
        self.validator.ready_fd()
    }

    /// Validates a small submission. A large one goes to the background with its connection parked, and `None` is
    /// returned. An error is the text of the refusal.
    pub fn validate(
        &self,
        connections: &mut Connections,
        core: &Cluster,
        client: WaitingClient,
        limits: SubmissionLimits,
        sent: RawSubmission,
    ) -> Result<Option<ValidatedSubmission>, String> {
        let is_known = |uuid: JobUuid| core.tables().job_by_uuid(uuid).is_some();
        if let Some(record) = submission::decode_job_record_if_small(&sent.record) {
            return submission::validate_submission(limits, sent, record, is_known).map(Some);
        }
        if connections.park_for_worker(client.connection) {
            let is_resubmission =
                matches!(submission::peek_job_uuid(&sent.record), Some(uuid) if is_known(uuid));
            self.validator.enqueue(client, limits, sent, is_resubmission);
        }
        Ok(None)
    }

    pub fn take_validation_results(&self) -> Vec<ValidationResult> {
        self.validator.take_results()
    }

    /// Returns the id under which the core is to get a submission. The scheduler's own submissions have no `client`.
    pub fn add_pending(
        &mut self,
        client: Option<WaitingClient>,
        remarks: SubmissionRemarks,
    ) -> ClientRequestId {
        self.last_request += 1;
        if let Some(client) = client {
            self.pending_requests.insert(self.last_request, PendingClientRequest { client, remarks });
        }
        self.last_request
    }

    /// Tells a client that its job is accepted. It is warned first if the job will not end in time or will get no mail.
    pub fn on_accepted(
        &mut self,
        connections: &mut Connections,
        core: &Cluster,
        settings: &DaemonSettings,
        request: ClientRequestId,
        job: JobId,
        uuid: JobUuid,
    ) {
        let Some(PendingClientRequest { client, remarks }) = self.pending_requests.remove(&request) else {
            return;
        };
        let mut warnings = Vec::new();
        if let Some(view) = core.tables().job(job) {
            warnings.extend(time_limit_warning(core.tables(), view.resource_request()));
            warnings.extend(mail_warning(settings, &view));
        }
        warnings.extend(remarks.warning);
        if !warnings.is_empty() {
            let warning = ToClient::Text { request: WARNING_REQUEST_ID, text: warnings.join("; ") };
            connections.send_to_client(client.connection, &warning);
        }
        connections.send_to_client(
            client.connection,
            &ToClient::Accepted { request: client.request, id: job.0, uuid },
        );
    }

    pub fn take_own_refusal(&mut self) -> String {
        std::mem::take(&mut self.own_refusal)
    }

    pub fn on_refused(
        &mut self,
        connections: &mut Connections,
        journal: &SchedulerJournal,
        request: ClientRequestId,
        status: u8,
        text: String,
    ) {
        let Some(PendingClientRequest { client, remarks }) = self.pending_requests.remove(&request) else {
            self.own_refusal = text;
            return;
        };
        let refusal =
            ToClient::Refused { request: client.request, status, text: text + &remarks.refusal_suffix };
        // A script learns of its stop from the refusal of a step, so that stop must be on disk.
        connections.reply_when_durable(journal, client.connection, &refusal);
    }
}
