//! The routes for one job's map, subtasks and timeline.

use super::events::After;
use super::paging::{non_empty_filter, parse_known_words, parse_tasks};
use super::{SharedWebApp, respond_blocking, respond_json};
use crate::error::HttpError;
use crate::job::subtasks::{JobEvents, Layout, Sort, Subtask};
use crate::job::timeline::{TIMELINE_WIDTH_MAX, Timeline, TimelineWindow};
use crate::lock;
use axum::extract::{Path, Query};
use axum::http::header::CONTENT_TYPE;
use axum::response::{IntoResponse, Response};
use dc_client::SubtaskState;
use serde::Deserialize;
use utoipa::IntoParams;

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Path)]
pub struct Key {
    /// The number of a cluster's job, or the uuid of a local one.
    #[param(example = "1")]
    pub job: String,
}

/// Cells, blocks and names of a job's subtasks.
#[utoipa::path(get, path = "/jobs/{job}/layout", params(Key), responses((status = OK, body = Layout)))]
pub async fn layout(app: SharedWebApp, Path(key): Path<Key>) -> Response {
    respond_json(app, move |app| Ok(lock(&*app.job_view(&key.job)?).layout())).await
}

/// The job's domain: white is effective.
// Generators of clients know no type of image, but do know one of plain bytes.
#[utoipa::path(
    get, path = "/jobs/{job}/mask.png", params(Key),
    responses((status = OK, content((inline(super::Bytes) = "image/png"), (inline(super::Bytes) = "application/octet-stream"))))
)]
pub async fn mask(app: SharedWebApp, Path(key): Path<Key>) -> Response {
    respond_blocking(app, move |app| {
        let png = lock(&*app.job_view(&key.job)?).mask_png().map(<[u8]>::to_vec);
        let png = png.ok_or_else(|| {
            HttpError::not_found("the job has no domain, or its file is unreadable or has changed")
        })?;
        Ok(([(CONTENT_TYPE, "image/png")], png).into_response())
    })
    .await
}

/// The job, and its subtasks that have changed since a cursor.
#[utoipa::path(get, path = "/jobs/{job}/events", params(Key, After), responses((status = OK, body = JobEvents)))]
pub async fn job_events(app: SharedWebApp, Path(key): Path<Key>, Query(query): Query<After>) -> Response {
    respond_json(app, move |app| {
        let (view, (job, error)) = (app.job_view(&key.job)?, app.detail_or_last_known(&key.job)?);
        let view = lock(&view);
        let mut job = view.describe(job);
        // Ignore the error if the records show the job's end: a private scheduler exits with its job.
        let error = error.filter(|_| !view.apply_end_state(&mut job.job));
        let mut events = view.changes_since(query.after.as_deref(), job);
        events.stale = error.map(|error| error.message).or(events.stale);
        Ok(events)
    })
    .await
}

parameters!(SubtaskFilter {
    /// States with commas between.
    state: Option<String>,
    node: Option<String>,
    /// Indices of an array's tasks, such as `7` or `1,5-20:5`.
    task: Option<String>,
    #[param(inline)]
    sort: Option<Sort>,
    descending: Option<bool>,
});
page!(Subtasks { subtasks: Subtask });

/// Lists a job's subtasks.
#[utoipa::path(get, path = "/jobs/{job}/subtasks", params(Key, SubtaskFilter), responses((status = OK, body = Subtasks)))]
pub async fn subtasks(
    app: SharedWebApp,
    Path(key): Path<Key>,
    Query(filter): Query<SubtaskFilter>,
) -> Response {
    respond_json(app, move |app| {
        let states =
            parse_known_words("state", filter.state.as_deref(), &SubtaskState::ALL.map(SubtaskState::word))?;
        let (page, view) = (filter.page()?, app.job_view(&key.job)?);
        let view = lock(&view);
        let mut selected = view.select_subtasks(
            &states,
            non_empty_filter(filter.node.as_ref()),
            parse_tasks(filter.task.as_ref())?.as_ref(),
            filter.sort.unwrap_or_default(),
        );
        if filter.descending == Some(true) {
            selected.reverse();
        }
        Ok(Subtasks::of(page, selected, |at| view.subtask_row(at)))
    })
    .await
}

#[derive(Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub struct Range {
    /// Time since the first attempt began; default: all of the job.
    from_ms: Option<f64>,
    to_ms: Option<f64>,
    /// Pixels of the picture; default 1200.
    #[param(minimum = 1, maximum = 20000)]
    width: Option<u32>,
}

/// The job's attempts as bars, in a row for each core.
#[utoipa::path(get, path = "/jobs/{job}/timeline", params(Key, Range), responses((status = OK, body = Timeline)))]
pub async fn timeline(app: SharedWebApp, Path(key): Path<Key>, Query(range): Query<Range>) -> Response {
    respond_json(app, move |app| {
        let window =
            TimelineWindow { from_ms: range.from_ms, to_ms: range.to_ms, width: range.width.unwrap_or(1200) };
        let are_times = range.from_ms.iter().chain(&range.to_ms).all(|ms| ms.abs() < 1e15);
        if !are_times || !(1..=TIMELINE_WIDTH_MAX).contains(&window.width) {
            return Err(HttpError::bad_request(format!(
                "width is from 1 to {TIMELINE_WIDTH_MAX}, and times are below 1e15"
            )));
        }
        Ok(lock(&*app.job_view(&key.job)?).timeline(window))
    })
    .await
}
