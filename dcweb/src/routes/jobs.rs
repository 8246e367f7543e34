//! The routes that list local and cluster jobs.

use super::job::Key;
use super::paging::{name_order, non_empty_filter, parse_known_words};
use super::{SharedWebApp, respond_json};
use crate::app::WebApp;
use crate::cluster::WebSchedulerClient;
use crate::error::Result;
use crate::job_list::ClusterJobList;
use crate::listings::{JobKey, Listing};
use crate::past_jobs::PastJobSearch;
use crate::rows::{Job, JobDetail, JobFigures, JobStateGroup};
use crate::{job_list, past_jobs};
use axum::extract::{Path, Query};
use axum::response::Response;
use dc_client::JobState;
use dc_model::cluster::query::accounting::AccountingEntry;
use dc_model::{JobId, JobUuid};

use dc_model::cluster::RunId;
use nix::unistd::User;
use serde::{Deserialize, Serialize};
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::sync::Arc;
use utoipa::ToSchema;

parameters!(Filter {
    /// States with commas between; also `active` and `ended`.
    state: Option<String>,
    user: Option<String>,
    queue: Option<String>,
    /// Text in the name, or the beginning of the key. A whole number also finds a job that ended long ago, `3_20` the
    /// array with that task, and `2.0` or `3_20.0` a step.
    search: Option<String>,
    /// `local` or `cluster`.
    source: Option<String>,
    /// Adds from the accounting database the jobs that ended within so many days.
    days: Option<u32>,
    #[param(inline)]
    sort: Option<JobSort>,
    descending: Option<bool>,
    /// The `listing` of an earlier page with the same filters, whose jobs and order then hold.
    listing: Option<String>,
});

#[derive(Clone, Copy, Debug, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
enum JobSort {
    Id,
    Name,
    User,
    Queue,
    State,
    /// Those in `requested`, and then the busy ones.
    Cores,
    /// The peak that the requested memory had to cover.
    PeakBytes,
    SubmittedUnixMs,
    RanMs,
}

impl JobSort {
    fn needs_figures(self) -> bool {
        matches!(self, Self::Cores | Self::PeakBytes | Self::SubmittedUnixMs | Self::RanMs)
    }
}

#[derive(Serialize, ToSchema)]
struct Jobs {
    /// Rows of all pages.
    total: usize,
    offset: usize,
    /// Set if there are several pages: pass it on when asking for the others.
    listing: Option<String>,
    /// Jobs by state, of those that pass the other filters.
    counts: BTreeMap<&'static str, usize>,
    /// Why the cluster's rows are old or missing.
    stale: Option<String>,
    jobs: Vec<Job>,
}

/// All jobs that this server shows.
pub struct VisibleJobs {
    /// The jobs whose rows are fully built: the local ones, or the only job.
    pub complete: Vec<Job>,
    pub cluster: Arc<ClusterJobList>,
    pub stale: Option<String>,
}

impl VisibleJobs {
    pub fn collect(app: &WebApp) -> Result<Self> {
        if let Some(key) = &app.only_job_key {
            let (detail, error) = app.detail_or_last_known(key)?;
            return Ok(Self {
                complete: vec![detail.job],
                cluster: Arc::default(),
                stale: error.map(|it| it.message),
            });
        }
        let mut complete = app.local_jobs.list();
        let (cluster, error) =
            app.scheduler_client().map(|cluster| app.job_list.list(cluster)).unwrap_or_default();
        // Drop duplicates: a cluster job may have a directory here too.
        let mut local: BTreeSet<_> =
            complete.iter().filter_map(|job| JobUuid::parse(&job.fields.uuid)).collect();
        cluster.rows.iter().for_each(|(row, _)| _ = local.remove(&row.uuid));
        complete.retain(|job| JobUuid::parse(&job.fields.uuid).is_some_and(|uuid| local.contains(&uuid)));
        Ok(Self { complete, cluster, stale: error.map(|it| it.message) })
    }
}

/// What jobs are filtered and sorted by.
struct ListedJob<'a> {
    key: JobKey,
    name: &'a str,
    uid: u32,
    queues: &'a str,
    state: &'static str,
    figures: JobFigures,
    /// Rises with the time of submission. Local jobs count as newer than a cluster's.
    number: u64,
}

fn key_of(job: &Job) -> Option<JobKey> {
    job.fields.id.map(JobKey::Cluster).or_else(|| JobUuid::parse(&job.fields.uuid).map(JobKey::Local))
}

/// Fetches the entry of the job that a text names: `3`, the array of the task `3_20`, or the step `2.0` or `3_20.0`.
fn entries_named(cluster: &WebSchedulerClient, text: &str) -> Result<Vec<AccountingEntry>> {
    let (number, rest) = text.split_at(text.find(['_', '.']).unwrap_or(text.len()));
    let Ok(job) = number.parse() else { return Ok(Vec::new()) };
    let Some(part) = rest.get(1..) else { return past_jobs::fetch_own_entries(cluster, &[job]) };
    if rest.contains('.') {
        let mut steps = past_jobs::fetch_entries(cluster, &[job], true)?;
        steps.retain(|it| it.parent == job && !part.is_empty() && it.step == part);
        return Ok(steps);
    }
    let Ok(index) = part.parse() else { return Ok(Vec::new()) };
    let task = RunId { job: JobId(job), task: Some(index) };
    match cluster.query_if_supported(|connection| connection.job_history(task, false))?.flatten() {
        Some(_) => past_jobs::fetch_own_entries(cluster, &[job]),
        None => Ok(Vec::new()),
    }
}

/// Fetches the accounting entries that the filter adds to the scheduler's jobs: those that it names, and recent ones.
fn past_entries(app: &WebApp, filter: &Filter, stale: bool) -> Result<[Arc<Vec<AccountingEntry>>; 2]> {
    let Some(cluster) = app.scheduler_client().ok().filter(|_| !stale) else { return Ok(Default::default()) };
    let user = non_empty_filter(filter.user.as_ref()).and_then(|name| User::from_name(name).ok().flatten());
    let search = filter.days.map(|days| PastJobSearch { days, uid: user.map(|user| user.uid.as_raw()) });
    let named = entries_named(cluster, filter.search.as_deref().unwrap_or_default())?;
    let recent = search.map(|search| app.past_jobs.search(cluster, search)).transpose()?;
    Ok([Arc::new(named), recent.unwrap_or_default()])
}

fn select_jobs(app: &WebApp, filter: &Filter, visible: &VisibleJobs) -> Result<Listing> {
    let known: Vec<_> =
        JobState::all().map(JobState::word).chain(["interrupted", "active", "ended"]).collect();
    let states = parse_known_words("state", filter.state.as_deref(), &known)?;
    let sources = parse_known_words("source", filter.source.as_deref(), &["local", "cluster"])?;
    let user = non_empty_filter(filter.user.as_ref());
    let queue = non_empty_filter(filter.queue.as_ref());
    let search = non_empty_filter(filter.search.as_ref()).map(str::to_lowercase);

    let needs_queues = queue.is_some() || matches!(filter.sort, Some(JobSort::Queue));
    let queues = match app.scheduler_client() {
        Ok(cluster) if needs_queues => visible.cluster.queues(cluster)?,
        _ => &[],
    };
    let past = past_entries(app, filter, visible.stale.is_some())?;
    let with_figures = app
        .scheduler_client()
        .ok()
        .filter(|_| filter.sort.is_some_and(JobSort::needs_figures) && visible.stale.is_none());
    let figures =
        with_figures.map(|it| app.job_list.figures(it, &visible.cluster)).transpose()?.unwrap_or_default();
    let complete = visible.complete.iter().filter_map(|job| {
        let it = &job.fields;
        let number = u64::MAX / 2 + job.submitted_unix_ms.unwrap_or(0);
        Some(ListedJob {
            key: key_of(job)?,
            name: &it.name,
            uid: it.uid,
            queues: &it.queue,
            state: it.state,
            figures: JobFigures::of(job),
            number,
        })
    });
    let current = visible.cluster.rows.iter().enumerate().map(|(at, (it, state))| {
        let queues = queues.get(at).map_or("", String::as_str);
        ListedJob {
            key: JobKey::Cluster(it.id),
            name: &it.name,
            uid: it.uid,
            queues,
            state,
            figures: figures.get(&it.id).copied().unwrap_or(JobFigures {
                cores: (it.cores.into(), 0),
                peak_bytes: 0,
                submitted_unix_ms: Some(u64::MAX),
                ran_ms: it.ran_ms,
            }),
            number: it.id,
        }
    });
    let mut ids: HashSet<_> = visible.cluster.rows.iter().map(|(row, _)| row.id).collect();
    let forgotten = past.iter().flat_map(|entries| entries.iter()).filter(|it| ids.insert(it.id)).map(|it| {
        let job = with_figures.map(|cluster| past_jobs::job_from_entry(cluster, it));
        ListedJob {
            key: JobKey::Cluster(it.id),
            name: &it.name,
            uid: it.uid as u32,
            queues: &it.queue,
            state: past_jobs::state_of(it),
            figures: job.as_ref().map(JobFigures::of).unwrap_or_default(),
            number: it.id,
        }
    });
    let mut listed: Vec<_> = complete.chain(current).chain(forgotten).collect();
    let uids: HashSet<_> = listed.iter().map(|job| job.uid).collect();
    let user_name = |uid| match app.scheduler_client() {
        Ok(cluster) => cluster.user_name(uid),
        Err(_) => dc_client::user_name(nix::unistd::Uid::from_raw(uid)),
    };
    let users: HashMap<_, _> = uids.into_iter().map(|uid| (uid, user_name(uid))).collect();
    listed.retain(|job| {
        let (source, key): (_, &dyn ToString) = match &job.key {
            JobKey::Cluster(id) => ("cluster", id),
            JobKey::Local(uuid) => ("local", uuid),
        };
        if !sources.is_empty() && !sources.contains(&source) {
            return false;
        }
        if let Some(user) = user
            && user != users[&job.uid]
        {
            return false;
        }
        if let Some(queue) = queue
            && !job.queues.split(',').any(|name| name == queue)
        {
            return false;
        }
        let is_named = past[0].iter().any(|named| job.key == JobKey::Cluster(named.id));
        if matches!(job.key, JobKey::Cluster(id) if visible.cluster.interactive_steps.contains(&id)) {
            return is_named;
        }
        let Some(text) = &search else { return true };
        job.name.to_lowercase().contains(text) || key.to_string().starts_with(text) || is_named
    });

    let mut counts = BTreeMap::new();
    listed.iter().for_each(|job| *counts.entry(job.state).or_default() += 1);
    let group = |state| {
        if JobStateGroup::from_state_word(state) == JobStateGroup::Ended { "ended" } else { "active" }
    };
    listed
        .retain(|job| states.is_empty() || states.contains(&job.state) || states.contains(&group(job.state)));
    sort_jobs(&mut listed, filter.sort, &users);
    if filter.descending == Some(true) {
        listed.reverse();
    }
    let id = format!("{:x}", getrandom::u64().unwrap_or_else(|_| crate::now_unix_ms()));
    Ok(Listing { id, jobs: listed.iter().map(|job| job.key).collect(), counts })
}

fn sort_jobs(jobs: &mut [ListedJob<'_>], by: Option<JobSort>, users: &HashMap<u32, String>) {
    jobs.sort_by_key(|job| job.number);
    match by {
        None => jobs.sort_by_cached_key(|job| match JobStateGroup::from_state_word(job.state) {
            group @ JobStateGroup::Waiting => (group, Reverse(u64::MAX - job.number)),
            group => (group, Reverse(job.number)),
        }),
        Some(JobSort::Id) => {}
        Some(JobSort::Name) => jobs.sort_by_cached_key(|job| name_order(job.name)),
        Some(JobSort::User) => jobs.sort_by_key(|job| &users[&job.uid]),
        Some(JobSort::Queue) => jobs.sort_by_key(|job| job.queues),
        Some(JobSort::State) => {
            jobs.sort_by_cached_key(|job| (JobStateGroup::from_state_word(job.state), job.state))
        }
        Some(JobSort::Cores) => jobs.sort_by_key(|job| job.figures.cores),
        Some(JobSort::PeakBytes) => jobs.sort_by_key(|job| job.figures.peak_bytes),
        Some(JobSort::SubmittedUnixMs) => jobs.sort_by_key(|job| job.figures.submitted_unix_ms),
        Some(JobSort::RanMs) => jobs.sort_by_key(|job| job.figures.ran_ms),
    }
}

fn list_jobs(app: &WebApp, filter: &Filter) -> Result<Jobs> {
    let page = filter.page()?;
    let visible = VisibleJobs::collect(app)?;
    let Filter { state, user, queue, search, source, days, sort, descending, .. } = filter;
    let selection = format!("{:?}", (state, user, queue, search, source, days, sort, descending));
    let named = non_empty_filter(filter.listing.as_ref());
    let listing = match app.listings.continued(named, &selection, page.offset, page.limit)? {
        Some(listing) => listing,
        None => {
            let listing = Arc::new(select_jobs(app, filter, &visible)?);
            if listing.jobs.len() > page.limit {
                app.listings.keep(Arc::clone(&listing), selection, page.offset + page.limit);
            }
            listing
        }
    };
    let shown = || listing.jobs.iter().skip(page.offset).take(page.limit);
    let ids: Vec<_> =
        shown().filter_map(|key| if let JobKey::Cluster(id) = key { Some(*id) } else { None }).collect();
    let cluster = app.scheduler_client().ok();
    let mut stale = visible.stale.clone();
    let current = cluster.map(|cluster| job_list::fetch_jobs(cluster, &app.forgotten_jobs, &ids)).transpose();
    let mut current = current.map_err(|error| stale = Some(error.message)).ok().flatten().unwrap_or_default();
    let job = |key: &JobKey| match (key, cluster) {
        (JobKey::Cluster(id), Some(cluster)) => current.remove(id).or_else(|| {
            let (row, _) = visible.cluster.rows.iter().find(|(row, _)| row.id == *id)?;
            Some(job_list::job_from_row(cluster, row, Default::default(), None))
        }),
        _ => visible.complete.iter().find(|job| key_of(job) == Some(*key)).cloned(),
    };
    let has_several_pages = listing.jobs.len() > page.limit;
    Ok(Jobs {
        total: listing.jobs.len(),
        offset: page.offset,
        listing: if has_several_pages { Some(listing.id.clone()) } else { None },
        counts: listing.counts.clone(),
        stale,
        jobs: shown().filter_map(job).map(|job| app.restrict_to_mode(job)).collect(),
    })
}

/// Lists jobs: without `sort`, running ones first, then waiting and ended ones.
#[utoipa::path(get, path = "/jobs", params(Filter), responses((status = OK, body = Jobs)))]
pub async fn jobs(app: SharedWebApp, Query(filter): Query<Filter>) -> Response {
    respond_json(app, move |app| list_jobs(app, &filter)).await
}

/// One job.
#[utoipa::path(get, path = "/jobs/{job}", params(("job" = String, Path, example = "1")), responses((status = OK, body = JobDetail)))]
pub async fn job(app: SharedWebApp, Path(key): Path<String>) -> Response {
    respond_json(app, move |app| app.job_detail(&key)).await
}

parameters!(StepPage {});
page!(Steps { steps: Job });

/// Lists the steps of a script or array, and the other jobs that ran in it, in the order of their start.
#[utoipa::path(get, path = "/jobs/{job}/steps", params(Key, StepPage), responses((status = OK, body = Steps)))]
pub async fn steps(app: SharedWebApp, Path(key): Path<Key>, Query(query): Query<StepPage>) -> Response {
    respond_json(app, move |app| {
        let page = query.page()?;
        app.job_detail(&key.job)?;
        let Some((cluster, id)) = app.resolve_job_key(&key.job)? else {
            return Ok(Steps::of(page, Vec::new(), Some));
        };
        let entries = past_jobs::fetch_entries(cluster, &[id], true)?;
        let ids: BTreeSet<_> =
            entries.iter().filter(|entry| entry.parent == id).map(|entry| entry.id).collect();
        let ids = Vec::from_iter(ids);
        let mut jobs =
            job_list::fetch_jobs(cluster, &app.forgotten_jobs, &Vec::from_iter(page.of(ids.clone())))?;
        Ok(Steps::of(page, ids, |id| Some(app.restrict_to_mode(jobs.remove(&id)?))))
    })
    .await
}
