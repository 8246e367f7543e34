//! The `/events` route: job state changes, found by comparing each job list with the previous one.

use super::jobs::All;
use super::{Shared, json};
use crate::error::{Error, Result};
use crate::queue::List;
use crate::{lock, now_unix_ms};
use axum::extract::Query;
use axum::response::Response;
use serde::{Deserialize, Serialize};
use std::collections::{HashMap, VecDeque};
use std::sync::{Arc, Mutex};
use utoipa::{IntoParams, ToSchema};

/// The maximum number of retained events. A cursor older than these is stale.
const KEPT_MAX: usize = 100_000;
const ANSWER_MAX: usize = 1000;

#[derive(Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub struct After {
    /// The cursor of the previous answer.
    pub after: Option<String>,
}

#[derive(Clone, Serialize, ToSchema)]
struct Event {
    job: String,
    state: &'static str,
    /// When the change was noticed.
    unix_ms: u64,
}

#[derive(Serialize, ToSchema)]
struct Events {
    cursor: String,
    /// The cursor was missing or stale: list the jobs anew.
    whole: bool,
    /// At most 1000; the cursor leads to the next.
    events: Vec<Event>,
}

struct Log {
    /// When the log was created. With an event's number it forms a cursor.
    began_unix_ms: u64,
    local: HashMap<String, &'static str>,
    cluster: Arc<List>,
    /// The number of the oldest retained event.
    first: usize,
    events: VecDeque<Event>,
}

#[derive(Default)]
pub struct Changes(Mutex<Option<Log>>);

impl Changes {
    fn since(&self, cursor: Option<&str>, all: impl FnOnce() -> Result<All>) -> Result<Events> {
        let mut log = lock(&self.0);
        let (All { complete, cluster, stale }, unix_ms) = (all()?, now_unix_ms());
        if let Some(why) = stale {
            return Err(Error::unavailable(why));
        }
        let local: HashMap<_, _> = complete.into_iter().map(|job| (job.key, job.fields.state)).collect();
        let log = log.get_or_insert_with(|| Log {
            began_unix_ms: unix_ms,
            local: local.clone(),
            cluster: Arc::clone(&cluster),
            first: 0,
            events: VecDeque::new(),
        });
        let changed = local.iter().filter(|(key, state)| log.local.get(*key) != Some(*state));
        log.events.extend(changed.map(|(key, state)| Event { job: key.clone(), state, unix_ms }));
        if !Arc::ptr_eq(&log.cluster, &cluster) {
            let before: HashMap<_, _> =
                log.cluster.rows.iter().map(|(row, state)| (row.id, *state)).collect();
            let changed = cluster.rows.iter().filter(|(row, state)| before.get(&row.id) != Some(state));
            log.events.extend(changed.map(|(row, state)| Event { job: row.id.to_string(), state, unix_ms }));
        }
        (log.local, log.cluster) = (local, cluster);
        log.first += log.events.drain(..log.events.len().saturating_sub(KEPT_MAX)).len();

        let (prefix, end) = (format!("{:x}-", log.began_unix_ms), log.first + log.events.len());
        let after = cursor.and_then(|cursor| cursor.strip_prefix(&prefix)?.parse().ok());
        let after = after.filter(|after| (log.first..=end).contains(after));
        let from = after.unwrap_or(end);
        let events: Vec<_> = log.events.range(from - log.first..).take(ANSWER_MAX).cloned().collect();
        Ok(Events { cursor: format!("{prefix}{}", from + events.len()), whole: after.is_none(), events })
    }
}

/// The jobs whose state has changed since a cursor. A state that lasts less than the time between two requests is missed.
#[utoipa::path(get, path = "/events", params(After), responses((status = OK, body = Events)))]
pub async fn events(app: Shared, Query(query): Query<After>) -> Response {
    json(app, move |app| app.changes.since(query.after.as_deref(), || All::of(app))).await
}
