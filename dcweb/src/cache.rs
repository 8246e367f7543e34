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

const AGE_MAX: Duration = Duration::from_millis(400);
const ANSWERS_MAX: usize = 256;

type Answer = Arc<OnceCell<(Instant, Parts, Bytes)>>;

#[derive(Default)]
pub struct Cache(Mutex<HashMap<Uri, Answer>>);

impl Cache {
    fn slot(&self, uri: &Uri) -> Answer {
        let mut answers = lock(&self.0);
        answers.retain(|_, answer| match answer.get() {
            Some((made, ..)) => made.elapsed() < AGE_MAX,
            None => Arc::strong_count(answer) > 1,
        });
        if answers.len() >= ANSWERS_MAX {
            return answers.get(uri).cloned().unwrap_or_default();
        }
        Arc::clone(answers.entry(uri.clone()).or_default())
    }
}

pub async fn cached(State(cache): State<Arc<Cache>>, request: Request, next: Next) -> Response {
    if request.method() != Method::GET {
        let response = next.run(request).await;
        // Clear the cache: the sender expects to see its change.
        lock(&cache.0).clear();
        return response;
    }
    let slot = cache.slot(request.uri());
    let make = async || {
        let (head, body) = next.run(request).await.into_parts();
        (Instant::now(), head, to_bytes(body, usize::MAX).await.unwrap_or_default())
    };
    let (_, head, body) = slot.get_or_init(make).await;
    Response::from_parts(head.clone(), Body::from(body.clone()))
}
