//! Jobs from the accounting database, which has them long after the scheduler has forgotten them.

use crate::cluster::WebSchedulerClient;
use crate::error::{HttpError, Result};
use crate::job::WebJobView;
use crate::rows::Job;
use crate::usage::{Requested, Used};
use crate::{lock, now_unix_ms};
use dc_client::{JobFields, JobState};
use dc_model::JobId;
use dc_model::cluster::RunId;
use dc_model::cluster::query::accounting::{AccountingEntry, AccountingQuery, NOT_ENDED_MS};
use dc_model::cluster::query::history::JobHistory;
use std::collections::HashMap;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

const PAST_JOBS_MAX: u64 = 100_000;
const SEARCHES_MAX: usize = 4;
/// The result of a search is reused this many times as long as it took, but at least for [`SEARCH_TTL_MIN`].
const SEARCH_TTL_FACTOR: u32 = 50;
const SEARCH_TTL_MIN: Duration = Duration::from_secs(1);
const FORGOTTEN_JOBS_MAX: usize = 10_000;

/// Selects the jobs that ended within `days`.
#[derive(Clone, PartialEq, Eq)]
pub struct PastJobSearch {
    pub days: u32,
    pub uid: Option<u32>,
}

type Entries = Arc<Vec<AccountingEntry>>;

#[derive(Default)]
pub struct PastJobCache(Mutex<Vec<(PastJobSearch, Instant, Entries)>>);

impl PastJobCache {
    pub fn search(&self, cluster: &WebSchedulerClient, search: PastJobSearch) -> Result<Entries> {
        let (mut recent, started_at) = (lock(&self.0), Instant::now());
        recent.retain(|(_, expires_at, _)| *expires_at > started_at);
        if let Some((.., entries)) = recent.iter().find(|(of, ..)| *of == search) {
            return Ok(Arc::clone(entries));
        }
        let query = AccountingQuery {
            uids: search.uid.into_iter().map(u64::from).collect(),
            without_steps: true,
            start_key: [days_ago_ms(search.days), 0, 0],
            until_ms: NOT_ENDED_MS,
            ..AccountingQuery::default()
        };
        let mut connection = cluster.connect()?;
        let sums = connection
            .accounting_sums(AccountingQuery { group_by: vec!["month".to_owned()], ..query.clone() })?;
        if sums.iter().map(|sum| sum.jobs).sum::<u64>() > PAST_JOBS_MAX {
            return Err(HttpError::refused(format!(
                "more than {PAST_JOBS_MAX} jobs ended within {} days: name a user, or fewer days",
                search.days
            )));
        }
        let mut entries = connection.accounting_entries(query)?;
        entries.retain(|entry| entry.position == 0);
        let (entries, ttl) =
            (Arc::new(entries), (started_at.elapsed() * SEARCH_TTL_FACTOR).max(SEARCH_TTL_MIN));
        recent.insert(0, (search, Instant::now() + ttl, Arc::clone(&entries)));
        recent.truncate(SEARCHES_MAX);
        Ok(entries)
    }
}

/// The rows of jobs that the scheduler has forgotten, by number and date of their end. A history may be long and does
/// not change, so each is fetched once.
#[derive(Default)]
pub struct ForgottenJobs(Mutex<HashMap<(u64, u64), Job>>);

impl ForgottenJobs {
    pub fn job(&self, cluster: &WebSchedulerClient, entry: &AccountingEntry) -> Result<Job> {
        let key = (entry.id, entry.ended_ms);
        if let Some(job) = lock(&self.0).get(&key) {
            return Ok(job.clone());
        }
        let history = fetch_history(cluster, entry.id, true)?.unwrap_or_default();
        let job = job_from_history(cluster, JobHistory { entry: entry.clone(), ..history });
        let mut jobs = lock(&self.0);
        if jobs.len() >= FORGOTTEN_JOBS_MAX {
            jobs.clear();
        }
        if entry.ended_ms != NOT_ENDED_MS {
            jobs.insert(key, job.clone());
        }
        Ok(job)
    }
}

pub fn fetch_history(
    cluster: &WebSchedulerClient,
    id: u64,
    with_records: bool,
) -> Result<Option<JobHistory>> {
    Ok(cluster
        .query_if_supported(|connection| connection.job_history(RunId::of_job(JobId(id)), with_records))?
        .flatten())
}

pub fn days_ago_ms(days: u32) -> u64 {
    now_unix_ms().saturating_sub(u64::from(days) * 86_400_000)
}

/// Fetches the entries of these jobs and, `with_steps`, of their steps, without those of single array tasks. A scheduler without an
/// accounting database has none.
pub fn fetch_entries(
    cluster: &WebSchedulerClient,
    ids: &[u64],
    with_steps: bool,
) -> Result<Vec<AccountingEntry>> {
    let ids: Vec<_> = ids.iter().copied().filter(|id| *id < NOT_ENDED_MS).collect();
    if ids.is_empty() {
        return Ok(Vec::new());
    }
    let query = AccountingQuery {
        ids,
        without_steps: !with_steps,
        positions: vec![0],
        until_ms: NOT_ENDED_MS,
        ..AccountingQuery::default()
    };
    let mut entries = cluster
        .query_if_supported(|connection| connection.accounting_entries(query.clone()))?
        .unwrap_or_default();
    entries.retain(|entry| entry.position == 0);
    Ok(entries)
}

/// Fetches the entries of just these jobs, which may be steps.
pub fn fetch_own_entries(cluster: &WebSchedulerClient, ids: &[u64]) -> Result<Vec<AccountingEntry>> {
    let mut entries = fetch_entries(cluster, ids, false)?;
    let steps: Vec<_> =
        ids.iter().copied().filter(|id| entries.iter().all(|entry| entry.id != *id)).collect();
    entries
        .extend(fetch_entries(cluster, &steps, true)?.into_iter().filter(|entry| steps.contains(&entry.id)));
    Ok(entries)
}

pub fn state_of(entry: &AccountingEntry) -> &'static str {
    JobState::all().map(JobState::word).find(|word| *word == entry.state).unwrap_or("running")
}

pub fn job_from_entry(cluster: &WebSchedulerClient, entry: &AccountingEntry) -> Job {
    let small = |number: u64| u32::try_from(number).unwrap_or(u32::MAX);
    let known = |number: u64| if number > 0 && number < NOT_ENDED_MS { Some(number) } else { None };
    let is_completed = entry.state == "completed";
    let is_batch = entry.kernel == "(script)";
    // A script, and each task of an array, is one cell.
    let tasks_done = if is_batch { entry.cells.min(entry.subtasks) } else { 0 };
    let fields = JobFields {
        id: Some(entry.id),
        name: entry.name.clone(),
        uid: small(entry.uid),
        user: entry.user.clone(),
        queue: entry.queue.clone(),
        account: entry.account.clone(),
        state: state_of(entry),
        status: known(entry.ended_ms).map(|_| entry.status as u8),
        nodes: small(entry.nodes),
        subtasks: small(entry.subtasks),
        subtasks_done: small(if is_completed { entry.subtasks } else { tasks_done }),
        cells: if is_batch {
            entry.subtasks
        } else if is_completed {
            entry.cells
        } else {
            0
        },
        cells_done: if is_batch {
            tasks_done
        } else if is_completed {
            entry.cells
        } else {
            0
        },
        ran_ms: known(entry.started_ms).map(|_| entry.elapsed_ms),
        ..JobFields::default()
    };
    Job {
        key: entry.id.to_string(),
        source: "cluster",
        viewable: cluster.may_watch(fields.uid),
        fields,
        submitted_unix_ms: known(entry.submitted_ms),
        started_unix_ms: known(entry.started_ms),
        ended_unix_ms: known(entry.ended_ms),
        limit_ms: known(entry.limit_ms),
        parent: known(entry.parent),
        step: Some(entry.step.clone()).filter(|step| !step.is_empty()),
        batch: is_batch,
        restarts: entry.restarts,
        requested: Some(Requested::from_history(&JobHistory {
            entry: entry.clone(),
            ..JobHistory::default()
        })),
        used: known(entry.ended_ms).and_then(|_| Used::from_entry(entry)),
        ..Job::default()
    }
}

/// Adds to a job's entry what its history tells. Only owner and operators get the records, which tell most.
pub fn job_from_history(cluster: &WebSchedulerClient, history: JobHistory) -> Job {
    let (mut job, is_task) = (job_from_entry(cluster, &history.entry), history.entry.position > 0);
    job.fields.reason.clone_from(&history.cause);
    let request = history.request.as_deref();
    job.interactive = request.is_some_and(|it| it.is_interactive());
    let changed_limit_s = request.and_then(|it| it.task_time_s);
    if let Some(request) = request.filter(|it| !is_task && it.scheduling.cells > 0) {
        (job.fields.cells, job.fields.cells_done) =
            (request.scheduling.cells, history.entry.cells.min(request.scheduling.cells));
    }
    let Ok(Some(view)) = WebJobView::from_history(history) else { return job };
    let (recorded, options) = (view.summary().job, &view.record().options);
    (job.fields.uuid, job.fields.ranks) = (recorded.fields.uuid, recorded.fields.ranks);
    job.interactive |= recorded.interactive;
    if options.array.is_some() {
        let limit_s = changed_limit_s.or(options.failure.subtask_time_s).filter(|seconds| *seconds > 0);
        job.limit_ms = job.limit_ms.or(limit_s.map(|seconds| u64::from(seconds) * 1000));
    }
    // The records of a very large job lack its end.
    if !is_task && recorded.fields.status.is_some() {
        let JobFields { subtasks_done, cells, cells_done, .. } = recorded.fields;
        job.fields = JobFields { subtasks_done, cells, cells_done, ..job.fields };
    }
    job
}
