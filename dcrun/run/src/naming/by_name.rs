//! Finds the caller's one job of a name, at the scheduler or in the job log.

use super::{JobResolver, NamedJob, NamingError, NumberedJob, Purpose, own_uid, uuid_of_history};
use dc_client::report::JobRunState;
use dc_client::{ClusterError, SchedulerConnection};
use dc_model::cluster::RunId;
use dc_model::cluster::query::accounting::{AccountingQuery, FILTER_VALUES_MAX, NOT_ENDED_MS};
use dc_model::cluster::query::detail::JobDetailFilter;
use dc_model::syntax::shell::quoted;
use dc_model::{JobId, JobUuid};
use std::collections::BTreeSet;

/// How many jobs the message about an ambiguous name lists.
const LISTED_JOBS_MAX: usize = 8;

struct Candidate {
    job: NamedJob,
    /// `None` if the scheduler has forgotten the job.
    uuid: Option<JobUuid>,
    has_ended: bool,
}

impl Candidate {
    fn label(&self) -> String {
        match &self.job {
            NamedJob::Numbered(numbered) => numbered.job.to_string(),
            NamedJob::Identified(job) if job.number.is_some() => job.uuid.to_string(),
            NamedJob::Identified(job) => job.local_id(),
        }
    }
}

/// The numbers of the caller's jobs of this name in the accounting database, if there is one.
fn booked_jobs(connection: &mut SchedulerConnection, name: &str) -> Result<Vec<u64>, ClusterError> {
    let query = AccountingQuery {
        uids: vec![own_uid().into()],
        names: vec![name.to_owned()],
        without_steps: true,
        positions: vec![0],
        until_ms: NOT_ENDED_MS,
        ..AccountingQuery::default()
    };
    match connection.accounting_entries(query) {
        Ok(entries) => Ok(entries.iter().map(|entry| entry.id).collect()),
        Err(ClusterError::Refused { .. }) => Ok(Vec::new()),
        Err(error) => Err(error),
    }
}

/// The caller's jobs of this name, without steps, the latest first.
fn scheduled_candidates(
    connection: &mut SchedulerConnection,
    name: &str,
    purpose: Purpose,
) -> Result<Vec<Candidate>, ClusterError> {
    let filter = JobDetailFilter {
        uids: vec![own_uid()],
        names: vec![name.to_owned()],
        include_ended: true,
        ..JobDetailFilter::default()
    };
    let listed: Vec<u64> = connection.job_details(filter)?.iter().map(|job| job.id).collect();
    let mut rows = Vec::new();
    for ids in listed.chunks(FILTER_VALUES_MAX) {
        rows.extend(connection.list_jobs(ids.to_vec(), true, &())?);
    }
    let mut candidates = Vec::new();
    // The runs of a resumed job have one uuid.
    let mut uuids = BTreeSet::new();
    for row in rows.iter().rev().filter(|row| uuids.insert(row.uuid)) {
        let job = NamedJob::Numbered(NumberedJob::whole(row.id));
        candidates.push(Candidate { job, uuid: Some(row.uuid), has_ended: row.status.is_some() });
    }
    if purpose == Purpose::Control && candidates.iter().any(|candidate| !candidate.has_ended) {
        return Ok(candidates);
    }
    let mut forgotten = BTreeSet::from_iter(booked_jobs(connection, name)?);
    forgotten.retain(|id| listed.binary_search(id).is_err());
    for id in forgotten.into_iter().rev() {
        let job = NamedJob::Numbered(NumberedJob::whole(id));
        candidates.push(Candidate { job, uuid: None, has_ended: true });
    }
    Ok(candidates)
}

impl JobResolver<'_> {
    /// A job and its reruns count as one, which is the latest of them.
    fn drop_rerun_jobs(&mut self, candidates: &mut Vec<Candidate>) -> Result<(), NamingError> {
        let reruns = crate::rerun_store::Reruns::read();
        // The name stays ambiguous then, and each forgotten job would cost a question.
        if candidates.len() > reruns.count() + LISTED_JOBS_MAX {
            return Ok(());
        }
        let mut uuids = BTreeSet::new();
        for candidate in candidates.iter_mut() {
            if let (None, NamedJob::Numbered(numbered)) = (candidate.uuid, &candidate.job) {
                let run = RunId::of_job(JobId(numbered.job.id));
                candidate.uuid =
                    self.require_connection()?.job_history(run, true)?.as_ref().and_then(uuid_of_history);
            }
            uuids.extend(candidate.uuid);
        }
        candidates.retain(|candidate| {
            let latest = candidate.uuid.and_then(|uuid| reruns.latest_of(uuid));
            !candidate.has_ended || !matches!(latest, Some(latest) if uuids.contains(&latest))
        });
        Ok(())
    }

    pub(super) fn by_name(&mut self, name: &str, purpose: Purpose) -> Result<Option<NamedJob>, NamingError> {
        let mut candidates = match self.connection()? {
            Some(connection) => scheduled_candidates(connection, name, purpose)?,
            None => Vec::new(),
        };
        // A scheduler's job may have been renamed since it was logged, and the scheduler has the last word.
        let with_numbered = candidates.is_empty() && purpose.only_looks();
        for logged in self.log.iter().rev().filter(|logged| logged.origin.is_some()) {
            if logged.name.as_deref() != Some(name) || logged.id.is_some() && !with_numbered {
                continue;
            }
            let Some(uuid) = JobUuid::parse(&logged.uuid) else { continue };
            if candidates.iter().any(|candidate| candidate.uuid == Some(uuid)) {
                continue;
            }
            let job = self.identify(uuid);
            let progress = job.logged.as_ref().and_then(|logged| logged.progress);
            let is_running = matches!(progress, Some(progress) if progress.state == JobRunState::Running);
            candidates.push(Candidate {
                job: NamedJob::Identified(job),
                uuid: Some(uuid),
                has_ended: !is_running,
            });
        }
        if purpose == Purpose::Control && candidates.iter().any(|candidate| !candidate.has_ended) {
            candidates.retain(|candidate| !candidate.has_ended);
        }
        if candidates.len() > 1 {
            self.drop_rerun_jobs(&mut candidates)?;
        }
        if candidates.len() <= 1 {
            return Ok(candidates.pop().map(|candidate| candidate.job));
        }
        let mut labels: Vec<String> = candidates.iter().take(LISTED_JOBS_MAX).map(Candidate::label).collect();
        if candidates.len() > LISTED_JOBS_MAX {
            labels.push("…".to_owned());
        }
        Err(NamingError::Ambiguous { name: quoted(name), count: candidates.len(), listed: labels.join(", ") })
    }
}
