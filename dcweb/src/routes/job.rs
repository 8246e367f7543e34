//! The routes for one job's map, subtasks, timeline and output.

use super::events::After;
use super::paging::{given, words};
use super::{Shared, json, respond};
use crate::app::App;
use crate::error::{Error, Result};
use crate::job::View;
use crate::job::output::{Candidate, OutputFile, OutputText, read};
use crate::job::subtasks::{JobEvents, Layout, Sort, Subtask};
use crate::job::timeline::{Timeline, WIDTH_MAX, Window};
use crate::lock;
use axum::extract::{Path, Query};
use axum::http::header::CONTENT_TYPE;
use axum::response::{IntoResponse, Response};
use dc_client::SubtaskState;
use serde::Deserialize;
use std::sync::{Arc, Mutex};
use utoipa::IntoParams;

const TEXT_BYTES: u64 = 64 << 10;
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
pub async fn layout(app: Shared, Path(key): Path<Key>) -> Response {
    json(app, move |app| Ok(lock(&*app.view(&key.job)?).layout())).await
}

/// The job's domain: white is effective.
#[utoipa::path(get, path = "/jobs/{job}/mask.png", params(Key), responses((status = OK, content_type = "image/png")))]
pub async fn mask(app: Shared, Path(key): Path<Key>) -> Response {
    respond(app, move |app| {
        let png = lock(&*app.view(&key.job)?).mask().map(<[u8]>::to_vec);
        let png = png.ok_or_else(|| {
            Error::not_found("the job has no domain, or its file is unreadable or has changed")
        })?;
        Ok(([(CONTENT_TYPE, "image/png")], png).into_response())
    })
    .await
}

/// The job, and its subtasks that have changed since a cursor.
#[utoipa::path(get, path = "/jobs/{job}/events", params(Key, After), responses((status = OK, body = JobEvents)))]
pub async fn job_events(app: Shared, Path(key): Path<Key>, Query(query): Query<After>) -> Response {
    json(app, move |app| {
        let (view, (mut job, error)) = (app.view(&key.job)?, app.last_detail(&key.job)?);
        let view = lock(&view);
        job.command.get_or_insert_with(|| view.command());
        // Ignore the error if the records show the job's end: a private scheduler exits with its job.
        let error = error.filter(|_| !view.complete(&mut job.job));
        let mut events = view.changes(query.after.as_deref(), job);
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
pub async fn subtasks(app: Shared, Path(key): Path<Key>, Query(filter): Query<SubtaskFilter>) -> Response {
    json(app, move |app| {
        let states = words("state", filter.state.as_deref(), &SubtaskState::ALL.map(SubtaskState::word))?;
        let (page, view) = (filter.page()?, app.view(&key.job)?);
        let view = lock(&view);
        let mut selected = view.select(&states, given(filter.node.as_ref()), filter.sort.unwrap_or_default());
        if filter.descending == Some(true) {
            selected.reverse();
        }
        Ok(Subtasks::of(page, selected, |at| view.row(at)))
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
pub async fn timeline(app: Shared, Path(key): Path<Key>, Query(range): Query<Range>) -> Response {
    json(app, move |app| {
        let window =
            Window { from_ms: range.from_ms, to_ms: range.to_ms, width: range.width.unwrap_or(1200) };
        let are_times = range.from_ms.iter().chain(&range.to_ms).all(|ms| ms.abs() < 1e15);
        if !are_times || !(1..=WIDTH_MAX).contains(&window.width) {
            return Err(Error::bad(format!("width is from 1 to {WIDTH_MAX}, and times are below 1e15")));
        }
        Ok(lock(&*app.view(&key.job)?).timeline(window))
    })
    .await
}

/// Returns a job's view only to its owner. Another user could name any file as a job's output, so an operator's dcweb
/// must not open it.
fn own_view(app: &App, key: &str) -> Result<Arc<Mutex<View>>> {
    let view = app.view(key)?;
    let is_own = app.last_detail(key)?.0.job.fields.uid == nix::unistd::geteuid().as_raw();
    if is_own { Ok(view) } else { Err(Error::forbidden("only a job's owner may read its output")) }
}

parameters!(FilePage {});
page!(OutputFiles { files: OutputFile });

/// Lists the files of a job's output. A page lacks those that this host does not have.
#[utoipa::path(get, path = "/jobs/{job}/output", params(Key, FilePage), responses((status = OK, body = OutputFiles)))]
pub async fn output_files(app: Shared, Path(key): Path<Key>, Query(query): Query<FilePage>) -> Response {
    json(app, move |app| {
        let files = lock(&*own_view(app, &key.job)?).output_files(&app.user);
        Ok(OutputFiles::of(query.page()?, files, Candidate::found))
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
    app: Shared,
    Path((key, index)): Path<(String, u64)>,
    Query(piece): Query<Piece>,
) -> Response {
    json(app, move |app| {
        let limit = Some(piece.limit.unwrap_or(TEXT_BYTES)).filter(|limit| *limit <= TEXT_BYTES_MAX);
        let limit = limit.ok_or_else(|| Error::bad(format!("limit is at most {TEXT_BYTES_MAX}")))?;
        let path = lock(&*own_view(app, &key)?).output_path(index, &app.user);
        read(
            &path.ok_or_else(|| Error::not_found(format!("the job has no output file {index}")))?,
            piece.offset,
            limit,
        )
    })
    .await
}
