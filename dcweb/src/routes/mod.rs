//! The routes below `api/v1`, and the OpenAPI description that is generated from them.

#[macro_use]
mod paging;
mod control;
pub mod events;
mod history;
mod job;
mod jobs;
mod nodes;
mod output;
mod site;

use crate::access::WebAccessPolicy;
use crate::app::{Info, WebApp};
use crate::cache::{ResponseCache, cache_responses};
use crate::error::{Failure, HttpError, Result};
use axum::extract::State;
use axum::middleware::from_fn_with_state;
use axum::response::{IntoResponse, Response};
use axum::{Extension, Json, Router};
use serde::Serialize;
use std::sync::Arc;
use utoipa::openapi::security::{Http, HttpAuthScheme, SecurityScheme};
use utoipa::openapi::{self, Content, Ref, RefOr, ResponseBuilder, Server};
use utoipa::{OpenApi, ToSchema};
use utoipa_axum::router::OpenApiRouter;
use utoipa_axum::routes;

type SharedWebApp = State<Arc<WebApp>>;

#[derive(OpenApi)]
#[openapi(
    info(title = "dcweb", description = "dc's REST interface: see dcweb(1). Within v1, fields are only added."),
    components(schemas(Failure)),
    security(("token" = []))
)]
struct Description;

/// A body that is not JSON.
#[derive(ToSchema)]
#[schema(value_type = String, format = Binary)]
struct Bytes(());

pub fn router(app: WebApp, access: WebAccessPolicy) -> Router {
    let (api, description) = OpenApiRouter::with_openapi(Description::openapi())
        .routes(routes!(info))
        .routes(routes!(describe))
        .routes(routes!(events::events))
        .routes(routes!(jobs::jobs, control::submit))
        .routes(routes!(jobs::job))
        .routes(routes!(jobs::steps))
        .routes(routes!(history::job_use))
        .routes(routes!(history::job_history))
        .routes(routes!(job::layout))
        .routes(routes!(job::mask))
        .routes(routes!(job::job_events))
        .routes(routes!(job::subtasks))
        .routes(routes!(job::timeline))
        .routes(routes!(output::output_files))
        .routes(routes!(output::output))
        .routes(routes!(output::search_output))
        .routes(routes!(output::download_output))
        .routes(routes!(control::cancel))
        .routes(routes!(control::hold))
        .routes(routes!(control::release))
        .routes(routes!(control::requeue))
        .routes(routes!(control::rerun))
        .routes(routes!(control::signal))
        .routes(routes!(nodes::nodes))
        .routes(routes!(nodes::node))
        .routes(routes!(nodes::node_use))
        .routes(routes!(nodes::drain))
        .routes(routes!(nodes::resume))
        .routes(routes!(nodes::join_token))
        .routes(routes!(site::queues))
        .routes(routes!(site::shares))
        .routes(routes!(site::usage))
        .routes(routes!(site::recurring))
        .split_for_parts();
    let api = api
        .with_state(Arc::new(app))
        .layer(Extension(Arc::new(add_common_api_parts(description, access.base_path()))));
    // The guard strips the base path, so it must run before the routing.
    Router::new()
        .fallback_service(Router::new().nest("/api/v1", api))
        .layer(from_fn_with_state(Arc::new(ResponseCache::default()), cache_responses))
        .layer(from_fn_with_state(Arc::new(access), crate::guard::guard_request))
}

/// Adds to the OpenAPI description what all routes share: base path, token and errors.
fn add_common_api_parts(mut description: openapi::OpenApi, base: &str) -> openapi::OpenApi {
    description.info.license = None;
    description.servers = Some(vec![Server::new(format!("{base}/api/v1"))]);
    let token = SecurityScheme::Http(Http::new(HttpAuthScheme::Bearer));
    description.components.get_or_insert_default().add_security_scheme("token", token);
    let content = Content::new(Some(Ref::from_schema_name("Failure")));
    let failure = ResponseBuilder::new()
        .description("An error, with its cause")
        .content("application/json", content)
        .build();
    for path in description.paths.paths.values_mut() {
        for operation in path.get.iter_mut().chain(&mut path.post) {
            // OpenAPI requires a description of every response.
            for response in operation.responses.responses.values_mut() {
                if let RefOr::T(response) = response {
                    "Success".clone_into(&mut response.description);
                }
            }
            let errors = ["4XX", "5XX"].map(|statuses| (statuses.to_owned(), failure.clone().into()));
            operation.responses.responses.extend(errors);
        }
    }
    description
}

/// Computes an HTTP response in a separate thread, because reading files and querying the scheduler block.
async fn respond_blocking(
    app: SharedWebApp,
    make: impl FnOnce(&WebApp) -> Result<Response> + Send + 'static,
) -> Response {
    let made = tokio::task::spawn_blocking(move || make(&app)).await;
    made.unwrap_or_else(|error| Err(HttpError::internal(error))).into_response()
}

async fn respond_json<T: Serialize>(
    app: SharedWebApp,
    make: impl FnOnce(&WebApp) -> Result<T> + Send + 'static,
) -> Response {
    respond_blocking(app, |app| Ok(Json(make(app)?).into_response())).await
}

/// This server's mode and rights, and whether the scheduler answers.
#[utoipa::path(get, path = "/info", responses((status = OK, body = Info)))]
async fn info(app: SharedWebApp) -> Response {
    respond_json(app, |app| Ok(app.server_info())).await
}

/// This description.
#[utoipa::path(get, path = "/openapi.json", responses((status = OK, body = Object)))]
async fn describe(Extension(description): Extension<Arc<openapi::OpenApi>>) -> Response {
    Json(&*description).into_response()
}
