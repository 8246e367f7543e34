//! The middleware that checks every request, whatever its method and path: Host, Origin, token and body size.

use crate::access::WebAccessPolicy;
use crate::assets;
use crate::error::{HttpError, Result};
use axum::body::{Body, to_bytes};
use axum::extract::{Request, State};
use axum::http::{HeaderValue, Method, StatusCode, header};
use axum::middleware::Next;
use axum::response::{IntoResponse, Redirect, Response};
use std::sync::Arc;
use std::time::Duration;

const BODY_BYTES_MAX: usize = 1 << 20;
const BODY_TIMEOUT: Duration = Duration::from_secs(10);

const SECURITY_HEADERS: [(&str, &str); 5] = [
    (
        "content-security-policy",
        "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self' blob: data:; connect-src 'self'; \
         frame-ancestors 'none'; base-uri 'none'; form-action 'none'",
    ),
    ("x-content-type-options", "nosniff"),
    ("cross-origin-resource-policy", "same-origin"),
    ("referrer-policy", "same-origin"),
    ("cache-control", "no-store"),
];

pub async fn guard_request(
    State(access): State<Arc<WebAccessPolicy>>,
    request: Request,
    next: Next,
) -> Response {
    let mut response =
        check_and_forward(&access, request, next).await.unwrap_or_else(IntoResponse::into_response);
    for (name, value) in SECURITY_HEADERS {
        response.headers_mut().insert(name, HeaderValue::from_static(value));
    }
    if response.status() == StatusCode::UNAUTHORIZED {
        response.headers_mut().insert("www-authenticate", HeaderValue::from_static("Bearer"));
    }
    response
}

async fn check_and_forward(access: &WebAccessPolicy, request: Request, next: Next) -> Result<Response> {
    let (mut head, body) = request.into_parts();
    let text = |name| head.headers.get(name).map(|value| value.to_str().unwrap_or_default());
    let host = text("host").unwrap_or_default();
    if !access.allows_host(host) {
        return Err(HttpError::forbidden(
            "this Host is not served: use the link that dcweb printed, or name the proxy with --url or DC_WEB_URL",
        ));
    }
    if let Some(origin) = text("origin")
        && !access.allows_origin(origin, host)
    {
        return Err(HttpError::forbidden("requests from another Origin are not served"));
    }
    let whole = match head.uri.path_and_query() {
        Some(path_and_query) => path_and_query.as_str(),
        None => "/",
    };
    let below = match whole.strip_prefix(access.base_path()) {
        Some("") => return Ok(Redirect::temporary(&format!("{whole}/")).into_response()),
        Some(below) if below.starts_with('/') => below,
        _ => whole,
    };
    let uri: axum::http::Uri = below.parse().map_err(|_| HttpError::bad_request("the path is invalid"))?;
    let is_reading = matches!(head.method, Method::GET | Method::HEAD);
    if is_reading && let Some(file) = assets::asset_response(uri.path()) {
        return Ok(file);
    }
    if let Some(token) = &access.token {
        let given = text("x-dc-token").or_else(|| text("authorization")?.strip_prefix("Bearer "));
        if !given.is_some_and(|given| token.matches(given.as_bytes())) {
            let message = "the token is missing or wrong: open the link that dcweb printed, or send Authorization: Bearer TOKEN";
            return Err(HttpError::new(StatusCode::UNAUTHORIZED, message));
        }
    } else if !is_reading {
        return Err(HttpError::forbidden(
            "this site's page is read-only: start your own dcweb to control jobs",
        ));
    }
    head.uri = uri;
    let body = tokio::time::timeout(BODY_TIMEOUT, to_bytes(body, BODY_BYTES_MAX))
        .await
        .map_err(|_| HttpError::new(StatusCode::REQUEST_TIMEOUT, "the body did not arrive within 10 s"))?
        .map_err(|_| {
            HttpError::new(StatusCode::PAYLOAD_TOO_LARGE, "the body is longer than 1 MiB, or incomplete")
        })?;
    Ok(with_json_error(next.run(Request::from_parts(head, Body::from(body))).await).await)
}

/// Converts the router's plain-text rejections of methods, parameters and bodies into the JSON form of all other
/// errors.
async fn with_json_error(response: Response) -> Response {
    let is_json = response.headers().get(header::CONTENT_TYPE).is_some_and(|kind| kind == "application/json");
    if is_json || response.status().is_success() {
        return response;
    }
    let (mut head, body) = response.into_parts();
    let text = to_bytes(body, 2 * BODY_BYTES_MAX).await.unwrap_or_default();
    let error = match head.status {
        StatusCode::NOT_FOUND => {
            HttpError::not_found("there is no such route: api/v1/openapi.json lists them")
        }
        StatusCode::METHOD_NOT_ALLOWED => HttpError::new(head.status, "this route does not have this method"),
        _ => HttpError::bad_request(
            String::from_utf8_lossy(&text).chars().take(500).collect::<String>().replace('\n', " "),
        ),
    };
    let mut response = error.into_response();
    response.headers_mut().extend(head.headers.remove(header::ALLOW).map(|methods| (header::ALLOW, methods)));
    response
}
