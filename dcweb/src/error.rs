//! Request errors: an HTTP status, a code for programs, and a one-line message for people.

use axum::Json;
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use dc_client::ClusterError;
use serde::Serialize;
use utoipa::ToSchema;

pub type Result<T> = std::result::Result<T, HttpError>;

#[derive(Clone, Debug)]
pub struct HttpError {
    pub status: StatusCode,
    pub message: String,
}

#[derive(Serialize, ToSchema)]
pub struct Failure {
    error: Cause,
}

#[derive(Serialize, ToSchema)]
struct Cause {
    code: &'static str,
    message: String,
}

impl HttpError {
    pub fn new(status: StatusCode, message: impl Into<String>) -> Self {
        Self { status, message: message.into() }
    }

    pub fn bad_request(message: impl Into<String>) -> Self {
        Self::new(StatusCode::BAD_REQUEST, message)
    }

    pub fn forbidden(message: impl Into<String>) -> Self {
        Self::new(StatusCode::FORBIDDEN, message)
    }

    pub fn not_found(message: impl Into<String>) -> Self {
        Self::new(StatusCode::NOT_FOUND, message)
    }

    pub fn refused(message: impl Into<String>) -> Self {
        Self::new(StatusCode::CONFLICT, message)
    }

    pub fn unavailable(message: impl Into<String>) -> Self {
        Self::new(StatusCode::SERVICE_UNAVAILABLE, message)
    }

    pub fn internal(error: impl std::fmt::Display) -> Self {
        Self::new(StatusCode::INTERNAL_SERVER_ERROR, error.to_string())
    }

    pub fn job_not_found(key: &str) -> Self {
        let is_number = |text: &str| text.parse::<u64>().is_ok();
        Self::not_found(match key.split_once('_') {
            Some((job, task)) if is_number(job) && is_number(task) => format!(
                "{key} names a task, and routes take the number of a job: search the jobs for {key}, or ask for \
                 jobs/{job}/history?task={task}"
            ),
            _ if key.contains('.') && key.split(['_', '.']).all(is_number) => {
                format!(
                    "{key} names a step, which routes know by a number of its own: jobs?search={key} gives it"
                )
            }
            _ => format!("there is no job {}: it never existed, or ended too long ago", key.escape_debug()),
        })
    }
}

impl std::fmt::Display for HttpError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.message)
    }
}

impl std::error::Error for HttpError {}

impl From<ClusterError> for HttpError {
    fn from(error: ClusterError) -> Self {
        match error {
            ClusterError::Refused { text, .. } => Self::refused(text),
            ClusterError::Unsendable { .. } => Self::bad_request(error.to_string()),
            _ => Self::unavailable(error.to_string()),
        }
    }
}

impl IntoResponse for HttpError {
    fn into_response(self) -> Response {
        let code = match self.status.as_u16() {
            401 => "unauthorized",
            403 => "forbidden",
            404 => "not_found",
            405 => "method_not_allowed",
            408 => "timeout",
            409 => "refused",
            413 => "too_large",
            503 => "unavailable",
            500.. => "internal",
            _ => "bad_request",
        };
        (self.status, Json(Failure { error: Cause { code, message: self.message } })).into_response()
    }
}
