//! The routes that list local and cluster jobs.

use super::paging::{given, words};
use super::{Shared, json};
use crate::app::App;
use crate::error::Result;
use crate::queue::{self, List};
use crate::rows::{Job, JobDetail, Stage};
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
pub struct All {
    /// The jobs whose rows are fully built: the local ones, or the only job.
    pub complete: Vec<Job>,
    pub cluster: Arc<List>,
    pub stale: Option<String>,
}

impl All {
    pub fn of(app: &App) -> Result<Self> {
        if let Some(key) = &app.only {
            let (detail, error) = app.last_detail(key)?;
            return Ok(Self {
                complete: vec![detail.job],
                cluster: Arc::default(),
                stale: error.map(|it| it.message),
            });
        }
        let mut complete = app.locals.list();
        let (cluster, error) = app.cluster().map(|cluster| app.queue.list(cluster)).unwrap_or_default();
        // Drop duplicates: a cluster job may have a directory here too.
        let mut local: BTreeSet<_> =
            complete.iter().filter_map(|job| JobUuid::parse(&job.fields.uuid)).collect();
        cluster.rows.iter().for_each(|(row, _)| _ = local.remove(&row.uuid));
        complete.retain(|job| JobUuid::parse(&job.fields.uuid).is_some_and(|uuid| local.contains(&uuid)));
        Ok(Self { complete, cluster, stale: error.map(|it| it.message) })
    }
}

enum Listed<'a> {
    Complete(&'a Job),
    Row(&'a JobRow),
}

fn list(app: &App, filter: &Filter) -> Result<Jobs> {
    let known: Vec<_> =
        JobState::all().map(JobState::word).chain(["interrupted", "active", "ended"]).collect();
    let (page, states) = (filter.page()?, words("state", filter.state.as_deref(), &known)?);
    let sources = words("source", filter.source.as_deref(), &["local", "cluster"])?;
    let is_from = |source| sources.is_empty() || sources.contains(&source);
    let (user, queue) = (given(filter.user.as_ref()), given(filter.queue.as_ref()));
    let search = given(filter.search.as_ref()).map(str::to_lowercase);
    let is_found = |name: &str, key: &dyn ToString| {
        search
            .as_ref()
            .is_none_or(|text| name.to_lowercase().contains(text) || key.to_string().starts_with(text))
    };
    let is_in = |queues: &str| queue.is_none_or(|queue| queues.split(',').any(|name| name == queue));

    let All { mut complete, cluster: rows, mut stale } = All::of(app)?;
    complete.sort_by(|a, b| (b.submitted_unix_ms, &b.key).cmp(&(a.submitted_unix_ms, &a.key)));
    let passes = |job: &&Job| {
        is_from(job.source)
            && user.is_none_or(|user| user == job.fields.user)
            && is_in(&job.fields.queue)
            && is_found(&job.fields.name, &job.key)
    };
    let mut listed: Vec<_> =
        complete.iter().filter(passes).map(|job| (job.fields.state, Listed::Complete(job))).collect();
    let cluster = app.cluster().ok().filter(|_| is_from("cluster"));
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
                listed.push((state, Listed::Row(row)));
            }
        }
    }
    let mut counts = BTreeMap::new();
    listed.iter().for_each(|(state, _)| *counts.entry(*state).or_default() += 1);
    let group = |state| if Stage::of(state) == Stage::Ended { "ended" } else { "active" };
    listed.retain(|(state, _)| states.is_empty() || states.contains(state) || states.contains(&group(state)));
    listed.sort_by_cached_key(|(state, job)| match (Stage::of(state), job) {
        (stage, Listed::Complete(_)) => (stage, Reverse(u64::MAX)),
        (stage @ Stage::Waiting, Listed::Row(row)) => (stage, Reverse(u64::MAX - row.id)),
        (stage, Listed::Row(row)) => (stage, Reverse(row.id)),
    });

    let (total, shown): (_, Vec<_>) = (listed.len(), page.of(listed).map(|(_, job)| job).collect());
    let ids: Vec<_> =
        shown.iter().filter_map(|job| if let Listed::Row(row) = job { Some(row.id) } else { None }).collect();
    let current = cluster.map(|cluster| queue::current(cluster, &ids)).transpose();
    let mut current = current.map_err(|error| stale = Some(error.message)).ok().flatten().unwrap_or_default();
    let job = |job| match job {
        Listed::Complete(job) => Some(job.clone()),
        Listed::Row(row) => {
            current.remove(&row.id).or_else(|| Some(queue::job(cluster?, row, Default::default(), None)))
        }
    };
    let jobs = shown.into_iter().filter_map(job).map(|job| app.restricted(job)).collect();
    Ok(Jobs { total, offset: page.offset, counts, stale, jobs })
}

/// Lists jobs: running ones first, then waiting and ended ones.
#[utoipa::path(get, path = "/jobs", params(Filter), responses((status = OK, body = Jobs)))]
pub async fn jobs(app: Shared, Query(filter): Query<Filter>) -> Response {
    json(app, move |app| list(app, &filter)).await
}

/// One job.
#[utoipa::path(get, path = "/jobs/{job}", params(("job" = String, Path, example = "1")), responses((status = OK, body = JobDetail)))]
pub async fn job(app: Shared, Path(key): Path<String>) -> Response {
    json(app, move |app| app.detail(&key)).await
}
