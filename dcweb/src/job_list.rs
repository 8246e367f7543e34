//! A cache of the cluster's job list. The whole list serves filters and counts, and is fetched less often the longer
//! that takes. Displayed rows are fetched fresh. Nothing is fetched without a request.

use crate::cluster::WebSchedulerClient;
use crate::error::{HttpError, Result};
use crate::past_jobs::ForgottenJobs;
use crate::rows::{Job, JobFigures, JobStateGroup};
use crate::usage::{Requested, Used};
use crate::{lock, past_jobs};
use dc_client::{JobFields, JobState, SchedulerConnection};
use dc_model::cluster::query::accounting::{AccountingEntry, FILTER_VALUES_MAX};
use dc_model::cluster::query::detail::{JobDetail, JobDetailFilter};
use dc_model::cluster::query::history::JobUsageFilter;
use dc_model::cluster::{Hold, JobRow};
use std::collections::{BTreeSet, HashMap};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::{Duration, Instant};

const LIST_TTL_MIN: Duration = Duration::from_millis(300);
/// The job list is cached this many times as long as it took to fetch, which bounds the scheduler's time spent on it.
const LIST_TTL_FACTOR: u32 = 20;
const LIST_TTL_MAX: Duration = Duration::from_secs(30);

#[derive(Default)]
pub struct ClusterJobList {
    pub rows: Vec<(JobRow, &'static str)>,
    /// The steps of sallocs and of sruns outside a job, which the list of jobs leaves out.
    pub interactive_steps: BTreeSet<u64>,
    queues: OnceLock<Vec<String>>,
}

impl ClusterJobList {
    /// Returns the queues of each job in the list, comma-separated. They are fetched on first use.
    pub fn queues(&self, cluster: &WebSchedulerClient) -> Result<&[String]> {
        if let Some(queues) = self.queues.get() {
            return Ok(queues);
        }
        let rows: Vec<_> = self.rows.iter().map(|(row, _)| row.clone()).collect();
        let labels = cluster.query(|connection| connection.job_queues_and_accounts(&rows))?;
        Ok(self.queues.get_or_init(|| labels.into_iter().map(|[queue, _]| queue).collect()))
    }
}

#[derive(Default)]
struct CachedJobList {
    list: Arc<ClusterJobList>,
    expires_at: Option<Instant>,
}

type FiguresById = Arc<HashMap<u64, JobFigures>>;

#[derive(Default)]
pub struct JobListCache {
    list: Mutex<CachedJobList>,
    figures: Mutex<Option<(Instant, FiguresById)>>,
}

fn expiry_of_fetch(started_at: Instant) -> Instant {
    Instant::now() + (started_at.elapsed() * LIST_TTL_FACTOR).clamp(LIST_TTL_MIN, LIST_TTL_MAX)
}

impl JobListCache {
    /// Returns the figures of the jobs in `list`, to sort them. Those of the newest jobs may be missing.
    pub fn figures(&self, cluster: &WebSchedulerClient, list: &ClusterJobList) -> Result<FiguresById> {
        let (mut cached, started_at) = (lock(&self.figures), Instant::now());
        if let Some((_, figures)) = cached.as_ref().filter(|(expires_at, _)| *expires_at > started_at) {
            return Ok(Arc::clone(figures));
        }
        let mut figures = HashMap::new();
        for rows in list.rows.chunks(FILTER_VALUES_MAX) {
            let ids: Vec<_> = rows.iter().map(|(row, _)| row.id).collect();
            let jobs = fetch_jobs_or(cluster, &ids, |entry| Ok(past_jobs::job_from_entry(cluster, entry)))?;
            figures.extend(jobs.iter().map(|(id, job)| (*id, JobFigures::of(job))));
        }
        Ok(Arc::clone(&cached.insert((expiry_of_fetch(started_at), Arc::new(figures))).1))
    }

    /// Returns all jobs of the cluster, fetching them again if the cache has expired. If that fails, returns the last
    /// fetched list with the error.
    pub fn list(&self, cluster: &WebSchedulerClient) -> (Arc<ClusterJobList>, Option<HttpError>) {
        let mut cached = lock(&self.list);
        let started_at = Instant::now();
        if cached.expires_at.is_none_or(|due| due <= started_at) {
            let fetch = |connection: &mut SchedulerConnection| {
                let rows = connection.list_jobs(Vec::new(), true, &())?;
                let steps = connection.steps_of_interactive_jobs(&rows)?;
                Ok((rows, steps))
            };
            let (rows, interactive_steps) = match cluster.query(fetch) {
                Ok(fetched) => fetched,
                Err(error) => return (Arc::clone(&cached.list), Some(error)),
            };
            let with_state = |row: JobRow| {
                let state = JobState::from_row(&row).word();
                (row, state)
            };
            cached.list = Arc::new(ClusterJobList {
                rows: rows.into_iter().map(with_state).collect(),
                interactive_steps,
                ..ClusterJobList::default()
            });
            cached.expires_at = Some(expiry_of_fetch(started_at));
        }
        (Arc::clone(&cached.list), None)
    }

    pub fn invalidate(&self) {
        lock(&self.list).expires_at = None;
    }
}

/// Fetches these jobs with their use: from the scheduler or, if it has forgotten them, from their histories.
pub fn fetch_jobs(
    cluster: &WebSchedulerClient,
    forgotten: &ForgottenJobs,
    ids: &[u64],
) -> Result<HashMap<u64, Job>> {
    fetch_jobs_or(cluster, ids, |entry| forgotten.job(cluster, entry))
}

fn fetch_jobs_or(
    cluster: &WebSchedulerClient,
    ids: &[u64],
    forgotten_job: impl Fn(&AccountingEntry) -> Result<Job>,
) -> Result<HashMap<u64, Job>> {
    let mut jobs = fetch_current_jobs(cluster, ids)?;
    let group = |job: &Job| JobStateGroup::from_state_word(job.fields.state);
    let running: Vec<_> =
        jobs.iter().filter(|(_, job)| group(job) == JobStateGroup::Running).map(|(id, _)| *id).collect();
    if !running.is_empty() {
        let filter = JobUsageFilter { ids: running, ..JobUsageFilter::default() };
        for row in cluster.query(|connection| connection.job_usage(filter.clone()))? {
            if let Some(job) = jobs.get_mut(&row.of.job.0).filter(|_| row.of.task.is_none()) {
                job.used = Some(Used::while_running(row.usage));
            }
        }
    }
    let is_new =
        |job: &Job| group(job) == JobStateGroup::Waiting && job.fields.ran_ms.is_none() && job.restarts == 0;
    let booked: Vec<_> = ids.iter().filter(|id| !jobs.get(id).is_some_and(is_new)).copied().collect();
    for entry in past_jobs::fetch_own_entries(cluster, &booked)? {
        let Some(job) = jobs.get_mut(&entry.id) else {
            jobs.insert(entry.id, forgotten_job(&entry)?);
            continue;
        };
        let booked = past_jobs::job_from_entry(cluster, &entry);
        // The scheduler's row counts the time between two runs as well.
        (job.fields.ran_ms, job.restarts) = (booked.fields.ran_ms.or(job.fields.ran_ms), booked.restarts);
        if group(job) == JobStateGroup::Ended {
            // The entry of a job that never ran has no cores.
            job.requested = job.requested.take().filter(|_| entry.cores == 0).or(booked.requested);
            (job.used, job.started_unix_ms, job.ended_unix_ms) =
                (booked.used, booked.started_unix_ms, booked.ended_unix_ms);
        }
    }
    Ok(jobs)
}

/// Fetches the current state of these jobs. Jobs that the scheduler does not know are omitted.
pub fn fetch_current_jobs(cluster: &WebSchedulerClient, ids: &[u64]) -> Result<HashMap<u64, Job>> {
    if ids.is_empty() {
        return Ok(HashMap::new());
    }
    let ask = |connection: &mut SchedulerConnection| {
        let rows = connection.list_jobs(ids.to_vec(), true, &())?;
        let labels = connection.job_queues_and_accounts(&rows)?;
        let mut details = Vec::new();
        // Steps are asked for separately, because the scheduler then looks at all its jobs.
        for include_steps in [false, true] {
            let is_missing = |id: &u64| details.iter().all(|detail: &JobDetail| detail.id != *id);
            let ids: Vec<_> = rows.iter().map(|row| row.id).filter(is_missing).collect();
            if !ids.is_empty() {
                let selection =
                    JobDetailFilter { ids, include_ended: true, include_steps, ..JobDetailFilter::default() };
                details.extend(connection.job_details(selection)?);
            }
        }
        Ok((rows, labels, details))
    };
    let (rows, labels, details) = cluster.query(ask)?;
    let details: HashMap<u64, JobDetail> = details.into_iter().map(|detail| (detail.id, detail)).collect();
    let complete =
        |(row, labels): (JobRow, _)| (row.id, job_from_row(cluster, &row, labels, details.get(&row.id)));
    Ok(rows.into_iter().zip(labels).map(complete).collect())
}

pub fn job_from_row(
    cluster: &WebSchedulerClient,
    row: &JobRow,
    labels: [String; 2],
    detail: Option<&JobDetail>,
) -> Job {
    let fields = JobFields::from_row(row, cluster.user_name(row.uid), labels);
    let is_permitted = cluster.may_watch(row.uid);
    let held = detail.is_some_and(|detail| detail.resource_request.waits.held != Hold::No);
    let has_own_allocation = detail.is_some_and(|detail| detail.resource_request.own_allocation.is_some());
    let interactive = detail.is_some_and(|detail| detail.resource_request.is_interactive());
    let actions = match JobStateGroup::from_state_word(fields.state) {
        JobStateGroup::Waiting if is_permitted => vec!["cancel", if held { "release" } else { "hold" }],
        JobStateGroup::Running if is_permitted && has_own_allocation && !interactive => {
            vec!["cancel", "requeue", "signal"]
        }
        JobStateGroup::Running if is_permitted => vec!["cancel", "signal"],
        _ => Vec::new(),
    };
    let request = detail.map(|detail| &*detail.resource_request);
    let run = detail.filter(|detail| !detail.is_array).and_then(|detail| detail.runs.first());
    let step = request.and_then(|request| request.step.as_ref());
    let step = step.map(|step| match step.task {
        Some(task) => format!("{task}.{}", step.number),
        None => step.number.to_string(),
    });
    let restarts = match run {
        Some(run) => run.restarts.into(),
        None => 0,
    };
    Job {
        key: row.id.to_string(),
        source: "cluster",
        fields,
        held,
        submitted_unix_ms: detail.map(|detail| detail.submitted_ms).filter(|ms| *ms > 0),
        limit_ms: detail.map(|detail| detail.limit_ms).filter(|ms| *ms > 0),
        started_unix_ms: run.map(|run| run.started_ms).filter(|ms| *ms > 0),
        ended_unix_ms: run.map(|run| run.ended_ms).filter(|ms| *ms > 0),
        batch: detail.is_some_and(JobDetail::runs_script),
        interactive,
        restarts,
        parent: request.and_then(|request| request.allocation).map(|job| job.0),
        step,
        requested: detail.map(Requested::from_detail),
        used: None,
        actions,
        viewable: is_permitted,
    }
}
