//! The routes that submit and control jobs.

use super::job::Key;
use super::paging::parse_tasks;
use super::{SharedWebApp, respond_blocking, respond_json};
use crate::app::WebApp;
use crate::cluster::WebSchedulerClient;
use crate::error::{HttpError, Result};
use crate::programs::{self, Submission};
use axum::Json;
use axum::body::Bytes;
use axum::extract::rejection::BytesRejection;
use axum::extract::{FromRequest, Path, Query, Request};
use axum::http::{HeaderMap, StatusCode};
use axum::response::{IntoResponse, Response};
use dc_client::SchedulerConnection;
use dc_model::cluster::{CancelOutcome, Change, FromClient, Hold};
use nix::sys::signal::Signal;
use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

/// The signals that dcrun passes on to the ranks of a local job.
const FORWARDED_SIGNALS: [Signal; 4] = [Signal::SIGUSR1, Signal::SIGUSR2, Signal::SIGALRM, Signal::SIGCONT];

#[derive(Serialize, ToSchema)]
pub struct Done {
    pub message: String,
}

#[derive(Serialize, ToSchema)]
struct Submitted {
    id: u64,
    key: String,
    /// What dcbatch has warned of, such as an option without effect.
    warnings: Vec<String>,
}

/// Submits a batch script. Needs `--allow-submit`.
#[utoipa::path(
    post, path = "/jobs", request_body = Submission,
    params(("Idempotency-Key" = Option<String>, Header, nullable = false, description = "Requests with the same key are one job")),
    responses((status = CREATED, body = Submitted))
)]
pub async fn submit(app: SharedWebApp, headers: HeaderMap, Json(submission): Json<Submission>) -> Response {
    respond_blocking(app, move |app| {
        if !app.allows_submit {
            return Err(HttpError::forbidden("submission is switched off: start dcweb with --allow-submit"));
        }
        let once = headers.get("idempotency-key").map(|key| key.to_str().ok().filter(|key| !key.is_empty()));
        let once = once
            .map(|key| key.ok_or_else(|| HttpError::bad_request("Idempotency-Key must be ASCII text")))
            .transpose()?;
        let (id, warnings) = programs::submit_script(app.scheduler_client()?, submission, once)?;
        app.invalidate_caches();
        Ok((StatusCode::CREATED, Json(Submitted { id, key: id.to_string(), warnings })).into_response())
    })
    .await
}

/// Runs `order` (such as cancel or hold) on a cluster job, if the user may control it. Uses a separate scheduler
/// connection, so that the request is never repeated.
fn control_job(
    app: &WebApp,
    (cluster, id): (&WebSchedulerClient, u64),
    order: impl FnOnce(&mut SchedulerConnection) -> Result<String>,
) -> Result<Done> {
    let job = app.job_detail(&id.to_string())?.job;
    if !job.viewable {
        return Err(HttpError::forbidden(format!(
            "job {id} is {}'s: only its owner and operators may control it",
            job.fields.user
        )));
    }
    let message = order(&mut cluster.connect()?);
    app.invalidate_caches();
    let message = message?.trim().to_owned();
    Ok(Done { message: if message.is_empty() { format!("job {id}: done") } else { message } })
}

fn change_job(app: &WebApp, key: &str, body: &[u8], change: Change) -> Result<Done> {
    check_no_body(body, "dcctl changes single tasks")?;
    let Some(job @ (_, id)) = app.resolve_job_key(key)? else {
        app.job_detail(key)?;
        return Err(HttpError::refused("a local job has no queue: it can be cancelled or signalled"));
    };
    control_job(app, job, |it| {
        Ok(it.request_text(|request| FromClient::Change {
            request,
            jobs: vec![id],
            change: Box::new(change),
        })?)
    })
}

/// Refuses the parameters of a route that has none. A client may mean to select tasks, and would hit the whole array.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub struct NoParameters {}

/// A request's body, in a type that the OpenAPI description leaves out.
#[derive(Debug)]
pub struct RawBody(Bytes);

impl<S: Send + Sync> FromRequest<S> for RawBody {
    type Rejection = BytesRejection;

    async fn from_request(request: Request, state: &S) -> std::result::Result<Self, BytesRejection> {
        Ok(Self(Bytes::from_request(request, state).await?))
    }
}

/// Refuses the body of a route that takes none, for the same reason. Some clients cannot send less than an empty object.
fn check_no_body(body: &[u8], what_to_do: &str) -> Result<()> {
    match body.trim_ascii() {
        b"" | b"{}" | b"null" => Ok(()),
        _ => Err(HttpError::bad_request(format!("this route takes no body: {what_to_do}"))),
    }
}

#[derive(Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub struct CancelledTasks {
    /// Only these tasks of an array, such as `7` or `1,5-20:5`.
    #[param(min_length = 1)]
    task: Option<String>,
}

/// Stops a job, or takes it from the queue.
#[utoipa::path(post, path = "/jobs/{job}/cancel", params(Key, CancelledTasks), responses((status = OK, body = Done)))]
pub async fn cancel(
    app: SharedWebApp,
    Path(Key { job: key }): Path<Key>,
    Query(query): Query<CancelledTasks>,
    RawBody(body): RawBody,
) -> Response {
    respond_json(app, move |app| {
        check_no_body(&body, "select tasks with the parameter task")?;
        if query.task.is_some() {
            let tasks = parse_tasks(query.task.as_ref())?.ok_or_else(|| {
                HttpError::bad_request("task is empty: leave it out to cancel the whole job")
            })?;
            let Some(job @ (_, id)) = app.resolve_job_key(&key)? else {
                app.job_detail(&key)?;
                return Err(HttpError::refused("a local job is no array: leave out task"));
            };
            return control_job(app, job, |it| {
                Ok(it.request_text(|request| FromClient::CancelTasks { request, job: id, tasks })?)
            });
        }
        let message = format!("job {key} is being stopped");
        let Some(job @ (_, id)) = app.resolve_job_key(&key)? else {
            return app.local_jobs.signal(&key, Signal::SIGTERM).map(|()| Done { message });
        };
        control_job(app, job, |connection| match connection.cancel_jobs(vec![id], Vec::new())?.1.first() {
            Some((_, CancelOutcome::Stopping)) => Ok(message),
            Some((_, CancelOutcome::AlreadyEnded(status))) => {
                Err(HttpError::refused(format!("job {id} has ended, with status {status}")))
            }
            Some((_, CancelOutcome::NotOwner)) => {
                Err(HttpError::forbidden(format!("job {id} is another user's")))
            }
            _ => Err(HttpError::job_not_found(&key)),
        })
    })
    .await
}

/// Keeps a waiting job from starting.
#[utoipa::path(post, path = "/jobs/{job}/hold", params(Key), responses((status = OK, body = Done)))]
pub async fn hold(
    app: SharedWebApp,
    Path(key): Path<Key>,
    _: Query<NoParameters>,
    RawBody(body): RawBody,
) -> Response {
    respond_json(app, move |app| {
        change_job(app, &key.job, &body, Change { held: Some(Hold::ByUser), ..Change::default() })
    })
    .await
}

/// Lets a held job start.
#[utoipa::path(post, path = "/jobs/{job}/release", params(Key), responses((status = OK, body = Done)))]
pub async fn release(
    app: SharedWebApp,
    Path(key): Path<Key>,
    _: Query<NoParameters>,
    RawBody(body): RawBody,
) -> Response {
    respond_json(app, move |app| {
        change_job(app, &key.job, &body, Change { held: Some(Hold::No), ..Change::default() })
    })
    .await
}

/// Stops a batch script, which then waits again.
#[utoipa::path(post, path = "/jobs/{job}/requeue", params(Key), responses((status = OK, body = Done)))]
pub async fn requeue(
    app: SharedWebApp,
    Path(key): Path<Key>,
    _: Query<NoParameters>,
    RawBody(body): RawBody,
) -> Response {
    respond_json(app, move |app| {
        change_job(app, &key.job, &body, Change { requeue: true, ..Change::default() })
    })
    .await
}

/// Runs again what has failed or is new in a job that has ended, as `dcrun --rerun` does.
#[utoipa::path(post, path = "/jobs/{job}/rerun", params(Key), responses((status = OK, body = Done)))]
pub async fn rerun(
    app: SharedWebApp,
    Path(Key { job: key }): Path<Key>,
    _: Query<NoParameters>,
    RawBody(body): RawBody,
) -> Response {
    respond_json(app, move |app| {
        check_no_body(&body, "give options to dcrun --rerun")?;
        let detail = app.job_detail(&key)?;
        if !detail.job.actions.contains(&"rerun") {
            return Err(HttpError::refused(format!(
                "job {key} has not ended, or no command of yours has started it"
            )));
        }
        let message = match app.resolve_job_key(&key)? {
            Some((cluster, id)) => programs::rerun_at_scheduler(cluster, id),
            None => {
                programs::rerun_locally(&key, detail.description.working_directory.as_deref().unwrap_or("."))
            }
        };
        app.invalidate_caches();
        Ok(Done { message: message? })
    })
    .await
}

#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct Signalling {
    /// A name with or without SIG, or a number.
    #[schema(example = "USR1")]
    signal: String,
}

/// Sends a signal to a job's ranks.
#[utoipa::path(post, path = "/jobs/{job}/signal", params(Key), request_body = Signalling, responses((status = OK, body = Done)))]
pub async fn signal(
    app: SharedWebApp,
    Path(Key { job: key }): Path<Key>,
    _: Query<NoParameters>,
    Json(body): Json<Signalling>,
) -> Response {
    respond_json(app, move |app| {
        let unknown = || {
            HttpError::bad_request(format!(
                "{} is no signal: use a name such as USR1",
                body.signal.escape_debug()
            ))
        };
        let number = dc_client::signal::parse_signal(&body.signal).ok_or_else(unknown)?;
        if let Some(job @ (_, id)) = app.resolve_job_key(&key)? {
            return control_job(app, job, |connection| Ok(connection.signal_job(id, None, number, false)?));
        }
        app.job_detail(&key)?;
        let signal = FORWARDED_SIGNALS.into_iter().find(|signal| *signal as i32 == i32::from(number));
        let signal = signal
            .ok_or_else(|| HttpError::refused("a local job's ranks get only USR1, USR2, ALRM and CONT"))?;
        app.local_jobs.signal(&key, signal).map(|()| Done { message: format!("job {key} was sent {signal}") })
    })
    .await
}
