//! The server's shared state: what it shows and permits, and how a job key is resolved to a job.

use crate::cluster::Cluster;
use crate::error::{Error, Result};
use crate::job::View;
use crate::local::Locals;
use crate::queue::{self, Queue};
use crate::routes::events::Changes;
use crate::rows::{Job, JobDetail, Stage};
use crate::watch::Watches;
use crate::{lock, now_unix_ms};
use axum::http::StatusCode;
use dc_model::cluster::FromClient;
use nix::unistd::geteuid;
use serde::Serialize;
use std::collections::HashMap;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};
use utoipa::ToSchema;

/// How long a single job's details are cached.
const AGE_MAX: Duration = Duration::from_millis(200);
const RECENT_MAX: usize = 256;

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

pub struct App {
    pub mode: Mode,
    /// In single-job mode, the key of that job.
    pub only: Option<String>,
    pub user: String,
    pub host: String,
    pub allows_submit: bool,
    pub locals: Locals,
    pub queue: Queue,
    pub changes: Changes,
    cluster: Option<Cluster>,
    watches: Watches,
    /// The last fetched details of single cluster jobs. Also shown while the scheduler is unreachable.
    recent: Mutex<HashMap<u64, (Option<Instant>, JobDetail)>>,
}

impl App {
    pub fn new(
        mode: Mode,
        only: Option<String>,
        locals: Locals,
        cluster: Option<Cluster>,
        allows_submit: bool,
    ) -> Self {
        Self {
            mode,
            only,
            user: dc_client::user_name(geteuid()),
            host: nix::unistd::gethostname().unwrap_or_default().to_string_lossy().into_owned(),
            allows_submit,
            locals,
            queue: Queue::default(),
            changes: Changes::default(),
            cluster,
            watches: Watches::default(),
            recent: Mutex::default(),
        }
    }

    /// Returns the scheduler client for cluster-wide requests. Fails if the server shows only one job.
    pub fn cluster(&self) -> Result<&Cluster> {
        match &self.cluster {
            _ if self.only.is_some() => {
                Err(Error::unavailable("this dcweb shows one job: start one without arguments"))
            }
            Some(cluster) => Ok(cluster),
            None => Err(Error::unavailable(
                "no scheduler is configured: name one with --sched, DC_SCHED or dc.toml",
            )),
        }
    }

    /// Resolves a job key to the scheduler client and a job number. Returns `None` for a local job.
    pub fn find(&self, key: &str) -> Result<Option<(&Cluster, u64)>> {
        if self.only.as_ref().is_some_and(|only| only != key) {
            return Err(Error::no_job(key));
        }
        Ok(self.cluster.as_ref().zip(key.parse().ok()))
    }

    pub fn info(&self) -> Info {
        let cluster = self.cluster().ok().map(|cluster| {
            let name = cluster.ask(|connection| match connection.version() >= dc_model::VERSION_6 {
                true => connection.setup(geteuid().as_raw()).map(|setup| setup.name),
                false => connection.all_nodes(&()).map(|_| String::new()),
            });
            let error = name.as_ref().err().map(Error::to_string);
            ClusterInfo { name: name.unwrap_or_default(), connected: error.is_none(), error }
        });
        let control = matches!(self.mode, Mode::User | Mode::Job);
        let operate = control && self.cluster().is_ok_and(Cluster::is_operator);
        Info {
            version: env!("CARGO_PKG_VERSION"),
            mode: self.mode,
            user: self.user.clone(),
            uid: geteuid().as_raw(),
            host: self.host.clone(),
            job: self.only.clone(),
            cluster,
            can: Rights { control, submit: self.allows_submit, operate },
            now_unix_ms: now_unix_ms(),
        }
    }

    /// Removes from a job the actions and views that this mode does not offer.
    pub fn restricted(&self, job: Job) -> Job {
        match self.mode {
            Mode::Site => Job { actions: Vec::new(), viewable: false, ..job },
            Mode::Export => Job { actions: Vec::new(), ..job },
            Mode::User | Mode::Job => job,
        }
    }

    pub fn detail(&self, key: &str) -> Result<JobDetail> {
        let detail = match self.find(key)? {
            Some((cluster, id)) => self.detail_in_cluster(cluster, id)?,
            None => self.locals.detail(key)?,
        };
        Ok(JobDetail { job: self.restricted(detail.job), ..detail })
    }

    fn detail_in_cluster(&self, cluster: &Cluster, id: u64) -> Result<JobDetail> {
        let mut recent = lock(&self.recent);
        if let Some((_, detail)) =
            recent.get(&id).filter(|(at, _)| at.is_some_and(|at| at.elapsed() < AGE_MAX))
        {
            return Ok(detail.clone());
        }
        let job =
            queue::current(cluster, &[id])?.remove(&id).ok_or_else(|| Error::no_job(&id.to_string()))?;
        let explain =
            || cluster.ask(|it| it.order(|request| FromClient::Explain { request, what: id.to_string() }));
        let explanation =
            if job.fields.state == "waiting" { explain().unwrap_or_default() } else { String::new() };
        let command = self.watches.get(id).map(|view| lock(&view).command());
        let detail = JobDetail { job, explanation, command, ..JobDetail::default() };
        if recent.len() >= RECENT_MAX {
            recent.clear();
        }
        recent.insert(id, (Some(Instant::now()), detail.clone()));
        Ok(detail)
    }

    /// Like [`WebApp::job_detail`], but while the scheduler is unreachable returns the last known details with the
    /// error.
    pub fn last_detail(&self, key: &str) -> Result<(JobDetail, Option<Error>)> {
        match self.detail(key) {
            Err(error) if error.status == StatusCode::SERVICE_UNAVAILABLE => {
                let last = key.parse().ok().and_then(|id| lock(&self.recent).get(&id).cloned());
                let (_, detail) = last.ok_or_else(|| error.clone())?;
                Ok((JobDetail { job: self.restricted(detail.job), ..detail }, Some(error)))
            }
            other => Ok((other?, None)),
        }
    }

    pub fn view(&self, key: &str) -> Result<Arc<Mutex<View>>> {
        if self.mode == Mode::Site {
            return Err(Error::forbidden("a site's page shows no maps or output: start your own dcweb"));
        }
        let Some((cluster, id)) = self.find(key)? else { return self.locals.view(key) };
        let (JobDetail { job, .. }, error) = self.last_detail(key)?;
        if !job.viewable {
            return Err(Error::forbidden(format!(
                "job {id} is {}'s: only its owner and operators may watch it",
                job.fields.user
            )));
        }
        match error {
            Some(error) => self.watches.get(id).ok_or(error),
            None => {
                // Query again: the cached row may predate an end that a watcher has seen.
                let is_active = |job: &Job| Stage::of(job.fields.state) != Stage::Ended;
                let is_still =
                    || queue::current(cluster, &[id]).is_ok_and(|jobs| jobs.values().any(is_active));
                self.watches.view(cluster, id, || is_active(&job) && is_still())
            }
        }
    }

    /// Invalidates the caches after this server has changed a job, so that the next request asks the scheduler.
    pub fn on_change(&self) {
        self.queue.forget();
        lock(&self.recent).values_mut().for_each(|(at, _)| *at = None);
    }
}
