//! The `/events` route: job state changes, found by comparing each job list with the previous one.

use super::jobs::VisibleJobs;
use super::{SharedWebApp, respond_json};
use crate::error::{HttpError, Result};
use crate::job_list::ClusterJobList;
use crate::{lock, now_unix_ms};
use axum::extract::Query;
use axum::response::Response;
use serde::{Deserialize, Serialize};
use std::collections::{HashMap, VecDeque};
use std::sync::{Arc, Mutex};
use utoipa::{IntoParams, ToSchema};

/// The maximum number of job state changes that are kept. A client's cursor from before these is stale.
const RETAINED_EVENTS_MAX: usize = 100_000;
const EVENTS_PER_RESPONSE_MAX: usize = 1000;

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

struct StateChangeLog {
    /// When this log was created, in ms since 1970. With an event's number it forms a client's cursor.
    created_unix_ms: u64,
    local: HashMap<String, &'static str>,
    cluster: Arc<ClusterJobList>,
    /// The number of the oldest retained event.
    first_event_number: usize,
    events: VecDeque<Event>,
}

#[derive(Default)]
pub struct StateChangeFeed(Mutex<Option<StateChangeLog>>);

impl StateChangeFeed {
    fn events_since(
        &self,
        cursor: Option<&str>,
        all: impl FnOnce() -> Result<VisibleJobs>,
    ) -> Result<Events> {
        let mut log = lock(&self.0);
        let (VisibleJobs { complete, cluster, stale }, unix_ms) = (all()?, now_unix_ms());
        if let Some(why) = stale {
            return Err(HttpError::unavailable(why));
        }
        let local: HashMap<_, _> = complete.into_iter().map(|job| (job.key, job.fields.state)).collect();
        let log = log.get_or_insert_with(|| StateChangeLog {
            created_unix_ms: unix_ms,
            local: local.clone(),
            cluster: Arc::clone(&cluster),
            first_event_number: 0,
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
        log.first_event_number +=
            log.events.drain(..log.events.len().saturating_sub(RETAINED_EVENTS_MAX)).len();

        let (prefix, end) =
            (format!("{:x}-", log.created_unix_ms), log.first_event_number + log.events.len());
        let after = cursor.and_then(|cursor| cursor.strip_prefix(&prefix)?.parse().ok());
        let after = after.filter(|after| (log.first_event_number..=end).contains(after));
        let from = after.unwrap_or(end);
        let events: Vec<_> = log
            .events
            .range(from - log.first_event_number..)
            .take(EVENTS_PER_RESPONSE_MAX)
            .cloned()
            .collect();
        Ok(Events { cursor: format!("{prefix}{}", from + events.len()), whole: after.is_none(), events })
    }
}

/// The jobs whose state has changed since a cursor. A state that lasts less than the time between two requests is missed.
#[utoipa::path(get, path = "/events", params(After), responses((status = OK, body = Events)))]
pub async fn events(app: SharedWebApp, Query(query): Query<After>) -> Response {
    respond_json(app, move |app| {
        app.event_feed.events_since(query.after.as_deref(), || VisibleJobs::collect(app))
    })
    .await
}
