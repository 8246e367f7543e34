//! The routes for a job's output.

use super::job::Key;
use super::paging::parse_tasks;
use super::{SharedWebApp, respond_blocking, respond_json};
use crate::app::WebApp;
use crate::error::{HttpError, Result};
use crate::lock;
use crate::output::files::{JobOutput, OutputFile};
use crate::output::search::{OutputMatches, search};
use crate::output::source::OutputSource;
use crate::output::{OutputText, download, read_text};
use axum::extract::{Path, Query};
use axum::response::Response;
use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

const DEFAULT_TEXT_BYTES: u64 = 64 << 10;
const TEXT_BYTES_MAX: u64 = 1 << 20;

/// Returns a job's output only to its owner. Another user could name any file as a job's output, so an operator's dcweb
/// must not open it.
fn own_output(app: &WebApp, key: &str) -> Result<JobOutput> {
    let view = match app.job_view(key) {
        Ok(view) => view,
        Err(error) => return app.local_jobs.logged_output(key, &app.user).ok_or(error),
    };
    if app.detail_or_last_known(key)?.0.job.fields.uid != nix::unistd::geteuid().as_raw() {
        return Err(HttpError::forbidden("only a job's owner may read its output"));
    }
    let output = lock(&view).output(&app.user);
    app.resolve_job_key(key)?.iter().for_each(|(cluster, _)| output.reader.find_nodes(cluster));
    Ok(output)
}

parameters!(FilePage {
    /// Indices of an array's tasks, such as `7` or `1,5-20:5`.
    task: Option<String>,
});

#[derive(Serialize, ToSchema)]
struct OutputFiles {
    /// Paths of all pages.
    total: usize,
    offset: usize,
    files: Vec<OutputFile>,
    /// Why some output cannot be read, or none was found.
    missing: Option<String>,
}

/// Lists the files of a job's output. A page lacks those that do not exist.
#[utoipa::path(get, path = "/jobs/{job}/output", params(Key, FilePage), responses((status = OK, body = OutputFiles)))]
pub async fn output_files(
    app: SharedWebApp,
    Path(key): Path<Key>,
    Query(query): Query<FilePage>,
) -> Response {
    respond_json(app, move |app| {
        let page = query.page()?;
        let tasks = parse_tasks(query.task.as_ref())?;
        let output = own_output(app, &key.job)?;
        let candidates = output.candidates(tasks.as_ref());
        let total = candidates.len();
        let mut files = Vec::new();
        let mut missing = None;
        for candidate in page.of(candidates) {
            match output.existing_files(&candidate) {
                Ok(existing) => files.extend(existing),
                Err(error) => missing = Some(error.message),
            }
        }
        if missing.is_none() && files.is_empty() {
            missing = Some(output.whereabouts().to_owned());
        }
        Ok(OutputFiles { total, offset: page.offset, files, missing })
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
        own_output(app, &self.job)?.open(self.index)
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
