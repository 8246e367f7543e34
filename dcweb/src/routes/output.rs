//! The routes for a job's output.

use super::job::Key;
use super::paging::parse_tasks;
use super::{SharedWebApp, respond_blocking, respond_json};
use crate::app::WebApp;
use crate::error::{HttpError, Result};
use crate::job::WebJobView;
use crate::job::output::{OutputFile, OutputFileCandidate};
use crate::lock;
use crate::output::search::{OutputMatches, search};
use crate::output::source::OutputSource;
use crate::output::{OutputText, download, read_text};
use axum::extract::{Path, Query};
use axum::response::Response;
use serde::Deserialize;
use std::sync::{Arc, Mutex};
use utoipa::IntoParams;

const DEFAULT_TEXT_BYTES: u64 = 64 << 10;
const TEXT_BYTES_MAX: u64 = 1 << 20;

/// Returns a job's view only to its owner. Another user could name any file as a job's output, so an operator's dcweb
/// must not open it.
fn owner_only_view(app: &WebApp, key: &str) -> Result<Arc<Mutex<WebJobView>>> {
    let view = app.job_view(key)?;
    let is_own = app.detail_or_last_known(key)?.0.job.fields.uid == nix::unistd::geteuid().as_raw();
    if is_own { Ok(view) } else { Err(HttpError::forbidden("only a job's owner may read its output")) }
}

parameters!(FilePage {
    /// Indices of an array's tasks, such as `7` or `1,5-20:5`.
    task: Option<String>,
});
page!(OutputFiles { files: OutputFile });

/// Lists the files of a job's output. A page lacks those that do not exist.
#[utoipa::path(get, path = "/jobs/{job}/output", params(Key, FilePage), responses((status = OK, body = OutputFiles)))]
pub async fn output_files(
    app: SharedWebApp,
    Path(key): Path<Key>,
    Query(query): Query<FilePage>,
) -> Response {
    respond_json(app, move |app| {
        let tasks = parse_tasks(query.task.as_ref())?;
        let files = lock(&*owner_only_view(app, &key.job)?).output_files(&app.user, tasks.as_ref());
        Ok(OutputFiles::of(query.page()?, files, OutputFileCandidate::into_existing_file))
    })
    .await
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Path)]
pub struct FileKey {
    /// The number of a cluster's job, or the uuid of a local one.
    #[param(example = "1")]
    job: String,
    /// From the list of its output files.
    #[param(example = 0)]
    index: u64,
}

impl FileKey {
    fn open(&self, app: &WebApp) -> Result<OutputSource> {
        let path = lock(&*owner_only_view(app, &self.job)?).output_path(self.index, &app.user);
        path.map(OutputSource)
            .ok_or_else(|| HttpError::not_found(format!("the job has no output file {}", self.index)))
    }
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
#[utoipa::path(get, path = "/jobs/{job}/output/{index}", params(FileKey, Piece), responses((status = OK, body = OutputText)))]
pub async fn output(app: SharedWebApp, Path(file): Path<FileKey>, Query(piece): Query<Piece>) -> Response {
    respond_json(app, move |app| {
        let limit = Some(piece.limit.unwrap_or(DEFAULT_TEXT_BYTES)).filter(|limit| *limit <= TEXT_BYTES_MAX);
        let limit =
            limit.ok_or_else(|| HttpError::bad_request(format!("limit is at most {TEXT_BYTES_MAX}")))?;
        read_text(&file.open(app)?, piece.offset, limit)
    })
    .await
}

#[derive(Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub struct Search {
    #[param(min_length = 1, example = "error")]
    text: String,
    /// The first byte; default 0.
    offset: Option<u64>,
}

/// The lines of an output file that have a text, in any case.
#[utoipa::path(get, path = "/jobs/{job}/output/{index}/search", params(FileKey, Search), responses((status = OK, body = OutputMatches)))]
pub async fn search_output(
    app: SharedWebApp,
    Path(file): Path<FileKey>,
    Query(query): Query<Search>,
) -> Response {
    respond_json(app, move |app| {
        if query.text.is_empty() {
            return Err(HttpError::bad_request("text is empty: give what to search for"));
        }
        let source = file.open(app)?;
        let offset = query.offset.unwrap_or(0).min(source.size()?);
        search(|offset, limit| source.read(offset, limit), &query.text, offset)
    })
    .await
}

#[derive(Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub struct Start {
    /// The first byte, to continue a download; default 0.
    offset: Option<u64>,
}

/// An output file, byte for byte.
#[utoipa::path(
    get, path = "/jobs/{job}/output/{index}/raw", params(FileKey, Start),
    responses((status = OK, content_type = "application/octet-stream", body = inline(super::Bytes)))
)]
pub async fn download_output(
    app: SharedWebApp,
    Path(file): Path<FileKey>,
    Query(start): Query<Start>,
) -> Response {
    respond_blocking(app, move |app| download::respond(file.open(app)?, start.offset.unwrap_or(0))).await
}
