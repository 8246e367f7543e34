//! Watches cluster jobs, with one thread and one connection per job, however many viewers it has.

use crate::cluster::Cluster;
use crate::error::{Error, Result};
use crate::job::View;
use crate::lock;
use dc_client::follow::{Follower, Update};
use dc_model::SubtaskId;
use dc_model::cluster::client::WhichJob;
use std::collections::HashMap;
use std::sync::{Arc, Mutex, Weak};
use std::time::{Duration, Instant};

/// The maximum number of watched jobs. Beyond it, the least recently requested one is dropped.
const JOBS_MAX: usize = 32;
/// How long a job is still watched after the last request for it.
const IDLE_MAX: Duration = Duration::from_secs(3600);
/// The delay between reads, so that the scheduler's records arrive in batches.
const PAUSE: Duration = Duration::from_millis(50);

#[derive(Default)]
pub struct Watches(Mutex<HashMap<u64, Arc<Mutex<View>>>>);

impl Watches {
    pub fn get(&self, id: u64) -> Option<Arc<Mutex<View>>> {
        lock(&self.0).get(&id).cloned()
    }

    /// Returns a job's view, and starts watching the job if needed. `is_active` asks the scheduler whether an ended job
    /// runs again, after a requeue or a resume.
    pub fn view(
        &self,
        cluster: &Cluster,
        id: u64,
        is_active: impl FnOnce() -> bool,
    ) -> Result<Arc<Mutex<View>>> {
        let mut views = lock(&self.0);
        if let Some(shared) = views.get(&id) {
            let mut view = lock(shared);
            view.asked = Instant::now();
            if view.is_followed || view.status().is_some() && !is_active() {
                return Ok(Arc::clone(shared));
            }
        }
        let view = start(cluster, id)?;
        let oldest = views.iter().min_by_key(|(_, view)| lock(view).asked).map(|(id, _)| *id);
        if let Some(oldest) = oldest.filter(|_| views.len() >= JOBS_MAX) {
            views.remove(&oldest);
        }
        views.insert(id, Arc::clone(&view));
        Ok(view)
    }
}

fn start(cluster: &Cluster, id: u64) -> Result<Arc<Mutex<View>>> {
    let mut connection = cluster.dial()?;
    let attached = connection.watch(WhichJob::Id(id))?;
    let record = attached.record().map_err(|error| connection.invalid(error))?;
    let uuid = record.uuid;
    let mut view =
        View::of_cluster(record, id, &attached.wants).map_err(|error| connection.invalid(error))?;
    // The scheduler sends the past records before this answer, so the first view includes them.
    view.on_nodes(connection.all_nodes(&())?);
    let mut follower = Follower::new(connection, Arc::clone(&cluster.target), uuid, attached)?;
    let is_followed = apply(&mut view, follower.turn());
    view.on_batch_end();
    if view.is_any_running() {
        let rows = cluster.ask(|connection| connection.subtasks(WhichJob::Id(id))).unwrap_or_default();
        for (subtask, row) in (0..).map(SubtaskId).zip(rows) {
            row.ran_ms.into_iter().for_each(|ran_ms| view.on_ran_for(subtask, ran_ms));
        }
    }
    let view = Arc::new(Mutex::new(view));
    if is_followed {
        let weak = Arc::downgrade(&view);
        std::thread::Builder::new().spawn(move || follow(follower, &weak)).map_err(Error::internal)?;
    }
    Ok(view)
}

fn follow(mut follower: Follower, view: &Weak<Mutex<View>>) {
    loop {
        std::thread::sleep(PAUSE);
        follower.wait();
        let updates = follower.turn();
        follower.flush();
        let Some(view) = view.upgrade() else { break };
        let mut view = lock(&view);
        let is_followed = apply(&mut view, updates);
        view.on_batch_end();
        if is_followed && !follower.is_connected() {
            view.stale.get_or_insert_with(|| "the connection to the scheduler is lost".to_owned());
        }
        if !is_followed {
            break;
        }
    }
    follower.close();
}

/// Applies updates to the view. Returns whether the job should still be followed.
fn apply(view: &mut View, updates: Vec<Update>) -> bool {
    view.is_followed = view.asked.elapsed() < IDLE_MAX;
    for update in updates {
        match update {
            Update::Record(_, record) => view.is_followed &= view.on_record(&record),
            Update::State(seq, state) => view.is_followed &= view.on_state(&state, seq),
            Update::Progress(said) => view.on_progress(&said),
            Update::Nodes(nodes) => view.on_nodes(nodes),
            Update::Disconnected(why) => view.stale = Some(why),
            Update::Reconnected { .. } => view.on_reconnected(),
            Update::Ended(_) | Update::Failed(_) => view.is_followed = false,
            _ => {}
        }
    }
    view.is_followed
}
