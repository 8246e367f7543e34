//! The routes for one job's map, subtasks, timeline and output.

use super::events::After;
use super::paging::{non_empty_filter, parse_known_words};
use super::{SharedWebApp, respond_blocking, respond_json};
use crate::app::WebApp;
use crate::error::{HttpError, Result};
use crate::job::WebJobView;
use crate::job::output::{OutputFile, OutputFileCandidate, OutputText, read_output_text};
use crate::job::subtasks::{JobEvents, Layout, Sort, Subtask};
use crate::job::timeline::{TIMELINE_WIDTH_MAX, Timeline, TimelineWindow};
use crate::lock;
use axum::extract::{Path, Query};
use axum::http::header::CONTENT_TYPE;
use axum::response::{IntoResponse, Response};
use dc_client::SubtaskState;
use serde::Deserialize;
use std::sync::{Arc, Mutex};
use utoipa::IntoParams;

const DEFAULT_TEXT_BYTES: u64 = 64 << 10;
const TEXT_BYTES_MAX: u64 = 1 << 20;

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
#[utoipa::path(get, path = "/jobs/{job}/mask.png", params(Key), responses((status = OK, content_type = "image/png")))]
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
        let (view, (mut job, error)) = (app.job_view(&key.job)?, app.detail_or_last_known(&key.job)?);
        let view = lock(&view);
        job.command.get_or_insert_with(|| view.command());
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

/// Returns a job's view only to its owner. Another user could name any file as a job's output, so an operator's dcweb
/// must not open it.
fn owner_only_view(app: &WebApp, key: &str) -> Result<Arc<Mutex<WebJobView>>> {
    let view = app.job_view(key)?;
    let is_own = app.detail_or_last_known(key)?.0.job.fields.uid == nix::unistd::geteuid().as_raw();
    if is_own { Ok(view) } else { Err(HttpError::forbidden("only a job's owner may read its output")) }
}

parameters!(FilePage {});
page!(OutputFiles { files: OutputFile });

/// Lists the files of a job's output. A page lacks those that this host does not have.
#[utoipa::path(get, path = "/jobs/{job}/output", params(Key, FilePage), responses((status = OK, body = OutputFiles)))]
pub async fn output_files(
    app: SharedWebApp,
    Path(key): Path<Key>,
    Query(query): Query<FilePage>,
) -> Response {
    respond_json(app, move |app| {
        let files = lock(&*owner_only_view(app, &key.job)?).output_files(&app.user);
        Ok(OutputFiles::of(query.page()?, files, OutputFileCandidate::into_existing_file))
    })
    .await
}

#[derive(Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub struct Piece {
    /// The first byte; default: the file's end is given.
    offset: Option<u64>,
    /// The most bytes; default 65536.
    #[param(maximum = 1048576)]
    limit: Option<u64>,
}

/// A piece of an output file.
#[utoipa::path(
    get, path = "/jobs/{job}/output/{index}", params(Key, ("index" = u64, Path, example = 0), Piece),
    responses((status = OK, body = OutputText))
)]
pub async fn output(
    app: SharedWebApp,
    Path((key, index)): Path<(String, u64)>,
    Query(piece): Query<Piece>,
) -> Response {
    respond_json(app, move |app| {
        let limit = Some(piece.limit.unwrap_or(DEFAULT_TEXT_BYTES)).filter(|limit| *limit <= TEXT_BYTES_MAX);
        let limit =
            limit.ok_or_else(|| HttpError::bad_request(format!("limit is at most {TEXT_BYTES_MAX}")))?;
        let path = lock(&*owner_only_view(app, &key)?).output_path(index, &app.user);
        read_output_text(
            &path.ok_or_else(|| HttpError::not_found(format!("the job has no output file {index}")))?,
            piece.offset,
            limit,
        )
    })
    .await
}
