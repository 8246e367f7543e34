//! The routes that list local and cluster jobs.

use super::paging::{non_empty_filter, parse_known_words};
use super::{SharedWebApp, respond_json};
use crate::app::WebApp;
use crate::error::Result;
use crate::job_list;
use crate::job_list::ClusterJobList;
use crate::rows::{Job, JobDetail, JobStateGroup};
use axum::extract::{Path, Query};
use axum::response::Response;
use dc_client::JobState;
use dc_model::JobUuid;
use dc_model::cluster::JobRow;
use serde::Serialize;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;
use utoipa::ToSchema;

parameters!(Filter {
    /// States with commas between; also `active` and `ended`.
    state: Option<String>,
    user: Option<String>,
    queue: Option<String>,
    /// Text in the name, or the beginning of the key.
    search: Option<String>,
    /// `local` or `cluster`.
    source: Option<String>,
});

#[derive(Serialize, ToSchema)]
struct Jobs {
    /// Rows of all pages.
    total: usize,
    offset: usize,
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

enum JobListItem<'a> {
    Complete(&'a Job),
    Row(&'a JobRow),
}

fn list_jobs(app: &WebApp, filter: &Filter) -> Result<Jobs> {
    let known: Vec<_> =
        JobState::all().map(JobState::word).chain(["interrupted", "active", "ended"]).collect();
    let (page, states) = (filter.page()?, parse_known_words("state", filter.state.as_deref(), &known)?);
    let sources = parse_known_words("source", filter.source.as_deref(), &["local", "cluster"])?;
    let is_from = |source| sources.is_empty() || sources.contains(&source);
    let (user, queue) = (non_empty_filter(filter.user.as_ref()), non_empty_filter(filter.queue.as_ref()));
    let search = non_empty_filter(filter.search.as_ref()).map(str::to_lowercase);
    let is_found = |name: &str, key: &dyn ToString| {
        search
            .as_ref()
            .is_none_or(|text| name.to_lowercase().contains(text) || key.to_string().starts_with(text))
    };
    let is_in = |queues: &str| queue.is_none_or(|queue| queues.split(',').any(|name| name == queue));

    let VisibleJobs { mut complete, cluster: rows, mut stale } = VisibleJobs::collect(app)?;
    complete.sort_by(|a, b| (b.submitted_unix_ms, &b.key).cmp(&(a.submitted_unix_ms, &a.key)));
    let passes = |job: &&Job| {
        is_from(job.source)
            && user.is_none_or(|user| user == job.fields.user)
            && is_in(&job.fields.queue)
            && is_found(&job.fields.name, &job.key)
    };
    let mut listed: Vec<_> =
        complete.iter().filter(passes).map(|job| (job.fields.state, JobListItem::Complete(job))).collect();
    let cluster = app.scheduler_client().ok().filter(|_| is_from("cluster"));
    if let Some(cluster) = cluster {
        let queues = if queue.is_some() { rows.queues(cluster)? } else { &[] };
        let mut is_user = HashMap::new();
        for (at, (row, state)) in rows.rows.iter().enumerate() {
            let is_owner =
                |user| *is_user.entry(row.uid).or_insert_with(|| cluster.user_name(row.uid) == user);
            if user.is_none_or(is_owner)
                && queues.get(at).is_none_or(|it| is_in(it))
                && is_found(&row.name, &row.id)
            {
                listed.push((state, JobListItem::Row(row)));
            }
        }
    }
    let mut counts = BTreeMap::new();
    listed.iter().for_each(|(state, _)| *counts.entry(*state).or_default() += 1);
    let group = |state| {
        if JobStateGroup::from_state_word(state) == JobStateGroup::Ended { "ended" } else { "active" }
    };
    listed.retain(|(state, _)| states.is_empty() || states.contains(state) || states.contains(&group(state)));
    listed.sort_by_cached_key(|(state, job)| match (JobStateGroup::from_state_word(state), job) {
        (stage, JobListItem::Complete(_)) => (stage, Reverse(u64::MAX)),
        (stage @ JobStateGroup::Waiting, JobListItem::Row(row)) => (stage, Reverse(u64::MAX - row.id)),
        (stage, JobListItem::Row(row)) => (stage, Reverse(row.id)),
    });

    let (total, shown): (_, Vec<_>) = (listed.len(), page.of(listed).map(|(_, job)| job).collect());
    let ids: Vec<_> = shown
        .iter()
        .filter_map(|job| if let JobListItem::Row(row) = job { Some(row.id) } else { None })
        .collect();
    let current = cluster.map(|cluster| job_list::fetch_current_jobs(cluster, &ids)).transpose();
    let mut current = current.map_err(|error| stale = Some(error.message)).ok().flatten().unwrap_or_default();
    let job = |job| match job {
        JobListItem::Complete(job) => Some(job.clone()),
        JobListItem::Row(row) => current
            .remove(&row.id)
            .or_else(|| Some(job_list::job_from_row(cluster?, row, Default::default(), None))),
    };
    let jobs = shown.into_iter().filter_map(job).map(|job| app.restrict_to_mode(job)).collect();
    Ok(Jobs { total, offset: page.offset, counts, stale, jobs })
}

/// Lists jobs: running ones first, then waiting and ended ones.
#[utoipa::path(get, path = "/jobs", params(Filter), responses((status = OK, body = Jobs)))]
pub async fn jobs(app: SharedWebApp, Query(filter): Query<Filter>) -> Response {
    respond_json(app, move |app| list_jobs(app, &filter)).await
}

/// One job.
#[utoipa::path(get, path = "/jobs/{job}", params(("job" = String, Path, example = "1")), responses((status = OK, body = JobDetail)))]
pub async fn job(app: SharedWebApp, Path(key): Path<String>) -> Response {
    respond_json(app, move |app| app.job_detail(&key)).await
}
