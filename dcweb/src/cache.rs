//! A response cache shared by all viewers: identical requests within a short time share one response, even while it is
//! being computed.

use crate::lock;
use axum::body::{Body, Bytes, to_bytes};
use axum::extract::{Request, State};
use axum::http::response::Parts;
use axum::http::{Method, Uri};
use axum::middleware::Next;
use axum::response::Response;
use std::collections::HashMap;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};
use tokio::sync::OnceCell;

const RESPONSE_TTL: Duration = Duration::from_millis(400);
const CACHED_RESPONSES_MAX: usize = 256;

type CachedResponse = Arc<OnceCell<(Instant, Parts, Bytes)>>;

#[derive(Default)]
pub struct ResponseCache(Mutex<HashMap<Uri, CachedResponse>>);

impl ResponseCache {
    fn entry_for(&self, uri: &Uri) -> CachedResponse {
        let mut answers = lock(&self.0);
        answers.retain(|_, answer| match answer.get() {
            Some((made, ..)) => made.elapsed() < RESPONSE_TTL,
            None => Arc::strong_count(answer) > 1,
        });
        if answers.len() >= CACHED_RESPONSES_MAX {
            return answers.get(uri).cloned().unwrap_or_default();
        }
        Arc::clone(answers.entry(uri.clone()).or_default())
    }
}

pub async fn cache_responses(
    State(cache): State<Arc<ResponseCache>>,
    request: Request,
    next: Next,
) -> Response {
    if request.method() != Method::GET {
        let response = next.run(request).await;
        // Clear the cache: the sender expects to see its change.
        lock(&cache.0).clear();
        return response;
    }
    // A download may be larger than memory.
    if request.uri().path().ends_with("/raw") {
        return next.run(request).await;
    }
    let slot = cache.entry_for(request.uri());
    let make = async || {
        let (head, body) = next.run(request).await.into_parts();
        (Instant::now(), head, to_bytes(body, usize::MAX).await.unwrap_or_default())
    };
    let (_, head, body) = slot.get_or_init(make).await;
    Response::from_parts(head.clone(), Body::from(body.clone()))
}
