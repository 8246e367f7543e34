//! The server's shared state: what it shows and permits, and how a job key is resolved to a job.

use crate::cluster::WebSchedulerClient;
use crate::error::{HttpError, Result};
use crate::job::WebJobView;
use crate::job::description::Description;
use crate::job_list::JobListCache;
use crate::listings::Listings;
use crate::local::LocalJobs;
use crate::past_jobs::{self, ForgottenJobs, PastJobCache};
use crate::routes::events::StateChangeFeed;
use crate::rows::{Job, JobDetail, JobStateGroup};
use crate::watch::JobWatchers;
use crate::{job_list, lock, now_unix_ms};
use axum::http::StatusCode;
use dc_model::cluster::FromClient;
use nix::unistd::geteuid;
use serde::Serialize;
use std::collections::HashMap;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};
use utoipa::ToSchema;

/// How long a single job's details are cached.
const DETAIL_CACHE_TTL: Duration = Duration::from_millis(200);
const CACHED_DETAILS_MAX: usize = 256;

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum Mode {
    User,
    Job,
    Site,
    Export,
}

#[derive(Serialize, ToSchema)]
pub struct Info {
    version: &'static str,
    mode: Mode,
    user: String,
    uid: u32,
    host: String,
    /// The key of the only job that is shown.
    job: Option<String>,
    cluster: Option<ClusterInfo>,
    can: Rights,
    now_unix_ms: u64,
}

#[derive(Serialize, ToSchema)]
struct ClusterInfo {
    name: String,
    connected: bool,
    error: Option<String>,
}

#[derive(Serialize, ToSchema)]
struct Rights {
    control: bool,
    submit: bool,
    /// Drain and resume nodes, and make join tokens.
    operate: bool,
}

pub struct WebApp {
    pub mode: Mode,
    /// In single-job mode, the key of that job.
    pub only_job_key: Option<String>,
    pub user: String,
    pub host: String,
    pub allows_submit: bool,
    pub local_jobs: LocalJobs,
    pub job_list: JobListCache,
    pub past_jobs: PastJobCache,
    pub forgotten_jobs: ForgottenJobs,
    pub listings: Listings,
    pub event_feed: StateChangeFeed,
    cluster: Option<WebSchedulerClient>,
    watches: JobWatchers,
    /// The last fetched details of single cluster jobs. Also shown while the scheduler is unreachable.
    detail_cache: Mutex<HashMap<u64, (Option<Instant>, JobDetail)>>,
}

impl WebApp {
    pub fn new(
        mode: Mode,
        only_job_key: Option<String>,
        local_jobs: LocalJobs,
        cluster: Option<WebSchedulerClient>,
        allows_submit: bool,
    ) -> Self {
        Self {
            mode,
            only_job_key,
            user: dc_client::user_name(geteuid()),
            host: nix::unistd::gethostname().unwrap_or_default().to_string_lossy().into_owned(),
            allows_submit,
            local_jobs,
            job_list: JobListCache::default(),
            past_jobs: PastJobCache::default(),
            forgotten_jobs: ForgottenJobs::default(),
            listings: Listings::default(),
            event_feed: StateChangeFeed::default(),
            cluster,
            watches: JobWatchers::default(),
            detail_cache: Mutex::default(),
        }
    }

    /// Returns the scheduler client for cluster-wide requests. Fails if the server shows only one job.
    pub fn scheduler_client(&self) -> Result<&WebSchedulerClient> {
        match &self.cluster {
            _ if self.only_job_key.is_some() => {
                Err(HttpError::unavailable("this dcweb shows one job: start one without arguments"))
            }
            Some(cluster) => Ok(cluster),
            None => Err(HttpError::unavailable(
                "no scheduler is configured: name one with --sched, DC_SCHED or dc.toml",
            )),
        }
    }

    /// Resolves a job key to the scheduler client and a job number. Returns `None` for a local job.
    pub fn resolve_job_key(&self, key: &str) -> Result<Option<(&WebSchedulerClient, u64)>> {
        if self.only_job_key.as_ref().is_some_and(|only_job_key| only_job_key != key) {
            return Err(HttpError::job_not_found(key));
        }
        Ok(self.cluster.as_ref().zip(key.parse().ok()))
    }

    pub fn server_info(&self) -> Info {
        let cluster = self.scheduler_client().ok().map(|cluster| {
            let name = cluster.query(|connection| Ok(connection.cluster_setup(geteuid().as_raw())?.name));
            let error = name.as_ref().err().map(HttpError::to_string);
            ClusterInfo { name: name.unwrap_or_default(), connected: error.is_none(), error }
        });
        let control = matches!(self.mode, Mode::User | Mode::Job);
        let operate = control && self.scheduler_client().is_ok_and(WebSchedulerClient::is_operator);
        Info {
            version: env!("CARGO_PKG_VERSION"),
            mode: self.mode,
            user: self.user.clone(),
            uid: geteuid().as_raw(),
            host: self.host.clone(),
            job: self.only_job_key.clone(),
            cluster,
            can: Rights { control, submit: self.allows_submit, operate },
            now_unix_ms: now_unix_ms(),
        }
    }

    /// Removes from a job the actions and views that dcweb's current mode does not offer.
    pub fn restrict_to_mode(&self, job: Job) -> Job {
        match self.mode {
            Mode::Site => Job { actions: Vec::new(), viewable: false, ..job },
            Mode::Export => Job { actions: Vec::new(), ..job },
            Mode::User if crate::programs::can_rerun(&job) => Job { actions: vec!["rerun"], ..job },
            Mode::User | Mode::Job => job,
        }
    }

    pub fn job_detail(&self, key: &str) -> Result<JobDetail> {
        let mut detail = match self.resolve_job_key(key)? {
            Some((cluster, id)) => self.cluster_job_detail(cluster, id)?,
            None => self.local_jobs.detail(key)?,
        };
        detail.description.count_items(&detail.job);
        Ok(JobDetail { job: self.restrict_to_mode(detail.job), ..detail })
    }

    fn cluster_job_detail(&self, cluster: &WebSchedulerClient, id: u64) -> Result<JobDetail> {
        let mut recent = lock(&self.detail_cache);
        if let Some((_, detail)) =
            recent.get(&id).filter(|(at, _)| at.is_some_and(|at| at.elapsed() < DETAIL_CACHE_TTL))
        {
            return Ok(detail.clone());
        }
        let job = job_list::fetch_jobs(cluster, &self.forgotten_jobs, &[id])?
            .remove(&id)
            .ok_or_else(|| HttpError::job_not_found(&id.to_string()))?;
        let explain = || {
            cluster
                .query(|it| it.request_text(|request| FromClient::Explain { request, what: id.to_string() }))
        };
        let explanation =
            if job.fields.state == "waiting" { explain().unwrap_or_default() } else { String::new() };
        let view = self.watches.get(id);
        // A record does not change and may be long, so it is fetched once.
        let known = recent
            .get(&id)
            .map(|(_, it)| it.description.clone())
            .filter(|it| it.working_directory.is_some() || it.is_allocation());
        let needs_record = job.viewable && self.mode != Mode::Site && view.is_none() && known.is_none();
        let history = past_jobs::fetch_history(cluster, id, needs_record)?.unwrap_or_default();
        let record = history.records.and_then(|records| dc_spool::job::decode(&records.job_record).ok());
        let description = known
            .or_else(|| Some(Description::from_record(&record?, &job)))
            .unwrap_or_else(|| Description::from_row(&job));
        let mut detail = JobDetail {
            job: Job { interactive: description.is_allocation(), ..job },
            explanation,
            description,
            node_list: history.entry.nodelist,
            ..JobDetail::default()
        };
        if detail.job.fields.reason.is_empty() {
            detail.job.fields.reason = history.cause;
        }
        if let Some(view) = view {
            detail = lock(&view).describe(detail);
        }
        if recent.len() >= CACHED_DETAILS_MAX {
            recent.clear();
        }
        recent.insert(id, (Some(Instant::now()), detail.clone()));
        Ok(detail)
    }

    /// Like [`WebApp::job_detail`], but while the scheduler is unreachable returns the last known details with the
    /// error.
    pub fn detail_or_last_known(&self, key: &str) -> Result<(JobDetail, Option<HttpError>)> {
        match self.job_detail(key) {
            Err(error) if error.status == StatusCode::SERVICE_UNAVAILABLE => {
                let last = key.parse().ok().and_then(|id| lock(&self.detail_cache).get(&id).cloned());
                let (_, detail) = last.ok_or_else(|| error.clone())?;
                Ok((JobDetail { job: self.restrict_to_mode(detail.job), ..detail }, Some(error)))
            }
            other => Ok((other?, None)),
        }
    }

    pub fn job_view(&self, key: &str) -> Result<Arc<Mutex<WebJobView>>> {
        if self.mode == Mode::Site {
            return Err(HttpError::forbidden("a site's page shows no maps or output: start your own dcweb"));
        }
        let Some((cluster, id)) = self.resolve_job_key(key)? else { return self.local_jobs.view(key) };
        let (JobDetail { job, .. }, error) = self.detail_or_last_known(key)?;
        if !job.viewable {
            return Err(HttpError::forbidden(format!(
                "job {id} is {}'s: only its owner and operators may watch it",
                job.fields.user
            )));
        }
        match error {
            Some(error) => self.watches.get(id).ok_or(error),
            None => {
                // Query again: the cached row may predate an end that a watcher has seen.
                let is_active =
                    |job: &Job| JobStateGroup::from_state_word(job.fields.state) != JobStateGroup::Ended;
                let is_still = || {
                    job_list::fetch_current_jobs(cluster, &[id])
                        .is_ok_and(|jobs| jobs.values().any(is_active))
                };
                self.watches.get_or_start(cluster, id, || is_active(&job) && is_still())
            }
        }
    }

    /// Invalidates the caches after this server has changed a job, so that the next request asks the scheduler.
    pub fn invalidate_caches(&self) {
        self.job_list.invalidate();
        lock(&self.detail_cache).values_mut().for_each(|(at, _)| *at = None);
    }
}
