//! Watches cluster jobs, with one thread and one connection per job, however many viewers it has.

use crate::cluster::WebSchedulerClient;
use crate::error::{HttpError, Result};
use crate::job::WebJobView;
use crate::lock;
use crate::past_jobs::fetch_history;
use dc_client::ClusterError;
use dc_client::follow::{JobSubscription, SubscriptionUpdate};
use dc_client::job_history::RecordedJob;
use dc_model::SubtaskId;
use dc_model::cluster::client::JobRef;
use dc_model::cluster::query::accounting::NOT_ENDED_MS;
use std::collections::HashMap;
use std::sync::{Arc, Mutex, Weak};
use std::time::{Duration, Instant};

/// The maximum number of watched jobs. Beyond it, the least recently requested one is dropped.
const WATCHED_JOBS_MAX: usize = 32;
/// How long a job is still watched after the last request for it.
const WATCH_IDLE_TIMEOUT: Duration = Duration::from_secs(3600);
/// The pause between two reads of a job's subscription, so that the scheduler's records arrive in batches.
const UPDATE_BATCH_INTERVAL: Duration = Duration::from_millis(50);

#[derive(Default)]
pub struct JobWatchers(Mutex<HashMap<u64, Arc<Mutex<WebJobView>>>>);

impl JobWatchers {
    pub fn get(&self, id: u64) -> Option<Arc<Mutex<WebJobView>>> {
        lock(&self.0).get(&id).cloned()
    }

    /// Returns a job's view, and starts watching the job if needed. `is_active` asks the scheduler whether an ended job
    /// runs again, after a requeue or a resume.
    pub fn get_or_start(
        &self,
        cluster: &WebSchedulerClient,
        id: u64,
        is_active: impl FnOnce() -> bool,
    ) -> Result<Arc<Mutex<WebJobView>>> {
        let mut views = lock(&self.0);
        if let Some(shared) = views.get(&id) {
            let mut view = lock(shared);
            view.last_requested = Instant::now();
            if view.is_followed || (view.is_historic || view.status().is_some()) && !is_active() {
                return Ok(Arc::clone(shared));
            }
        }
        let view = match view_of_ended_job(cluster, id)? {
            Some(view) => Arc::new(Mutex::new(view)),
            None => start_watching(cluster, id)?,
        };
        let oldest = views.iter().min_by_key(|(_, view)| lock(view).last_requested).map(|(id, _)| *id);
        if let Some(oldest) = oldest.filter(|_| views.len() >= WATCHED_JOBS_MAX) {
            views.remove(&oldest);
        }
        views.insert(id, Arc::clone(&view));
        Ok(view)
    }
}

/// Makes a job's view from its history; `None` if it has not ended, or has no history.
fn view_of_ended_job(cluster: &WebSchedulerClient, id: u64) -> Result<Option<WebJobView>> {
    match fetch_history(cluster, id, false)? {
        Some(history) if history.entry.ended_ms != NOT_ENDED_MS => {}
        _ => return Ok(None),
    }
    let Some(history) = fetch_history(cluster, id, true)? else { return Ok(None) };
    WebJobView::from_history(history)
        .map_err(|error| HttpError::internal(format!("the history of job {id} cannot be read: {error}")))
}

fn start_watching(cluster: &WebSchedulerClient, id: u64) -> Result<Arc<Mutex<WebJobView>>> {
    let mut connection = cluster.connect()?;
    let attached = connection.watch(JobRef::Id(id)).map_err(|error| match error {
        ClusterError::Refused { text, .. } => HttpError::not_found(format!(
            "job {id} has no history, or it has made room for newer ones: {text}"
        )),
        error => error.into(),
    })?;
    let record = attached.record().map_err(|error| connection.invalid_answer(error))?;
    let uuid = record.uuid;
    let mut view = WebJobView::for_cluster_job(record, id, &attached.resource_request)
        .map_err(|error| connection.invalid_answer(error))?;
    // The scheduler sends the past records before this answer, so the first view includes them.
    view.on_nodes(connection.all_nodes(&())?);
    // A subscription may begin with a state, which has no times of attempts. The history is at least as new, and has them.
    let records = fetch_history(cluster, id, true)?.and_then(|history| history.records);
    if let Some(job) = records.and_then(|records| RecordedJob::decode(*records).ok()) {
        view.replay(&job);
    }
    let replayed = view.seq();
    let mut subscription = JobSubscription::new(connection, Arc::clone(&cluster.target), uuid, attached)?;
    let is_followed = apply_updates(&mut view, subscription.pump(), replayed);
    view.on_batch_end();
    if view.is_any_running() {
        let rows = cluster.query(|connection| connection.list_subtasks(JobRef::Id(id))).unwrap_or_default();
        for (subtask, row) in (0..).map(SubtaskId).zip(rows) {
            row.ran_ms.into_iter().for_each(|ran_ms| view.set_attempt_run_time(subtask, ran_ms));
        }
    }
    let view = Arc::new(Mutex::new(view));
    if is_followed {
        let weak = Arc::downgrade(&view);
        std::thread::Builder::new()
            .spawn(move || watch_loop(subscription, &weak, replayed))
            .map_err(HttpError::internal)?;
    }
    Ok(view)
}

fn watch_loop(mut subscription: JobSubscription, view: &Weak<Mutex<WebJobView>>, replayed: u64) {
    loop {
        std::thread::sleep(UPDATE_BATCH_INTERVAL);
        subscription.wait();
        let updates = subscription.pump();
        subscription.flush();
        let Some(view) = view.upgrade() else { break };
        let mut view = lock(&view);
        let is_followed = apply_updates(&mut view, updates, replayed);
        view.on_batch_end();
        if is_followed && !subscription.is_connected() {
            view.stale_reason.get_or_insert_with(|| "the connection to the scheduler is lost".to_owned());
        }
        if !is_followed {
            break;
        }
    }
    subscription.close();
}

/// Applies the scheduler's subscription updates to a job's view, which has the records up to `replayed` from the job's
/// history. Returns whether the job should still be followed.
fn apply_updates(view: &mut WebJobView, updates: Vec<SubscriptionUpdate>, replayed: u64) -> bool {
    view.is_followed = view.last_requested.elapsed() < WATCH_IDLE_TIMEOUT;
    for update in updates {
        match update {
            SubscriptionUpdate::Record(seq, _) | SubscriptionUpdate::State(seq, _) if seq <= replayed => {}
            SubscriptionUpdate::Record(_, record) => view.is_followed &= view.on_record(&record),
            SubscriptionUpdate::State(seq, state) => view.is_followed &= view.on_snapshot(&state, seq),
            SubscriptionUpdate::Progress(progress) => view.on_progress(&progress),
            SubscriptionUpdate::Nodes(nodes) => view.on_nodes(nodes),
            SubscriptionUpdate::Disconnected(why) => view.stale_reason = Some(why),
            SubscriptionUpdate::Reconnected { .. } => view.on_reconnected(),
            SubscriptionUpdate::Ended(_) | SubscriptionUpdate::Failed(_) => view.is_followed = false,
            _ => {}
        }
    }
    view.is_followed
}
