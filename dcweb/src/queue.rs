//! A cache of the cluster's job list. The whole list serves filters and counts, and is fetched less often the longer
//! that takes. Displayed rows are fetched fresh. Nothing is fetched without a request.

use crate::cluster::Cluster;
use crate::error::{Error, Result};
use crate::lock;
use crate::rows::{Job, Stage};
use dc_client::{Connection, JobFields, JobState};
use dc_model::cluster::detail::{Detail, Selection};
use dc_model::cluster::{Hold, JobRow};
use std::collections::HashMap;
use std::sync::{Arc, Mutex, OnceLock};
use std::time::{Duration, Instant};

const AGE_MIN: Duration = Duration::from_millis(300);
/// The list is cached this many times as long as it took to fetch, which bounds the scheduler's time spent on it.
const AGE_FACTOR: u32 = 20;
const AGE_MAX: Duration = Duration::from_secs(30);

#[derive(Default)]
pub struct List {
    pub rows: Vec<(JobRow, &'static str)>,
    queues: OnceLock<Vec<String>>,
}

impl List {
    /// Returns each row's queues, comma-separated. Fetched on first use.
    pub fn queues(&self, cluster: &Cluster) -> Result<&[String]> {
        if let Some(queues) = self.queues.get() {
            return Ok(queues);
        }
        let rows: Vec<_> = self.rows.iter().map(|(row, _)| row.clone()).collect();
        let labels = cluster.ask(|connection| connection.labels(&rows))?;
        Ok(self.queues.get_or_init(|| labels.into_iter().map(|[queue, _]| queue).collect()))
    }
}

#[derive(Default)]
struct Kept {
    list: Arc<List>,
    due: Option<Instant>,
}

#[derive(Default)]
pub struct Queue(Mutex<Kept>);

impl Queue {
    /// Returns all jobs. On an error, returns the last fetched list with it.
    pub fn list(&self, cluster: &Cluster) -> (Arc<List>, Option<Error>) {
        let mut kept = lock(&self.0);
        let began = Instant::now();
        if kept.due.is_none_or(|due| due <= began) {
            let rows = match cluster.ask(|connection| connection.jobs(Vec::new(), true, &())) {
                Ok(rows) => rows.into_iter().map(|row| (JobState::of(&row).word(), row)),
                Err(error) => return (Arc::clone(&kept.list), Some(error)),
            };
            kept.list =
                Arc::new(List { rows: rows.map(|(state, row)| (row, state)).collect(), ..List::default() });
            kept.due = Some(Instant::now() + (began.elapsed() * AGE_FACTOR).clamp(AGE_MIN, AGE_MAX));
        }
        (Arc::clone(&kept.list), None)
    }

    pub fn forget(&self) {
        lock(&self.0).due = None;
    }
}

/// Fetches the current state of these jobs. Jobs that the scheduler does not know are omitted.
pub fn current(cluster: &Cluster, ids: &[u64]) -> Result<HashMap<u64, Job>> {
    if ids.is_empty() {
        return Ok(HashMap::new());
    }
    let ask = |connection: &mut Connection| {
        let rows = connection.jobs(ids.to_vec(), true, &())?;
        let labels = connection.labels(&rows)?;
        let selection = Selection { ids: ids.to_vec(), ended: true, ..Selection::default() };
        let has_details = connection.version() >= dc_model::VERSION_6;
        Ok((rows, labels, if has_details { connection.details(selection)? } else { Vec::new() }))
    };
    let (rows, labels, details) = cluster.ask(ask)?;
    let details: HashMap<u64, Detail> = details.into_iter().map(|detail| (detail.id, detail)).collect();
    let complete = |(row, labels): (JobRow, _)| (row.id, job(cluster, &row, labels, details.get(&row.id)));
    Ok(rows.into_iter().zip(labels).map(complete).collect())
}

pub fn job(cluster: &Cluster, row: &JobRow, labels: [String; 2], detail: Option<&Detail>) -> Job {
    let fields = JobFields::of(row, cluster.user_name(row.uid), labels);
    let is_permitted = row.uid == nix::unistd::geteuid().as_raw() || cluster.is_operator();
    let held = detail.is_some_and(|detail| detail.wants.waits.held != Hold::No);
    let is_script = detail.is_some_and(|detail| detail.wants.holds.is_some());
    let actions = match Stage::of(fields.state) {
        Stage::Waiting if is_permitted => vec!["cancel", if held { "release" } else { "hold" }],
        Stage::Running if is_permitted && is_script => vec!["cancel", "requeue", "signal"],
        Stage::Running if is_permitted => vec!["cancel", "signal"],
        _ => Vec::new(),
    };
    Job {
        key: row.id.to_string(),
        source: "cluster",
        fields,
        held,
        submitted_unix_ms: detail.map(|detail| detail.submitted_ms).filter(|ms| *ms > 0),
        limit_ms: detail.map(|detail| detail.limit_ms).filter(|ms| *ms > 0),
        actions,
        viewable: is_permitted,
    }
}
