//! Copies of checkpoints on other nodes, so that work survives the loss of a node. Each node sends the newest
//! checkpoint of each of its subtasks to the next node by name ([`watch`]). Before a restarted attempt is
//! launched, all nodes are asked for newer checkpoints than the local ones ([`restore`]).
//!
//! Only checkpoints of earlier attempts are used, as the scheduler knows that those have ended. Every copy is
//! verified on arrival and again when it is chosen; a damaged one counts as missing.

mod reported;
pub(crate) mod restore;
mod store;
mod watch;

pub(crate) use store::Store;

use super::nodes::Nodes;
use crate::data::mailbox::Mailbox;
use crate::starter::client::{JobDir, JobDirs, Life};
use crate::starter::transfer::hear_changes;
use dc_model::cluster::data::NodeAddress;
use dc_model::{JobUuid, Restart, SubtaskId};
use std::path::{Path, PathBuf};
use std::time::Duration;
use tracing::debug;

/// Delay before reconnecting to another user's starter for its checkpoint reports.
const HEAR_AGAIN: Duration = Duration::from_secs(1);

/// Limit of queued checkpoint reports; above it the reporting starters have to wait.
const TOLD_MAX: usize = 4096;

/// A message to the copying thread.
#[derive(Debug)]
pub(crate) enum ToWatch {
    Peers,
    /// A job of this user has a directory here, or will have one.
    Job(JobUuid, PathBuf),
    /// A subtask of another user's job has a new checkpoint.
    New(JobUuid, SubtaskId, Restart),
    /// The job was closed; `true`: its checkpoints are no longer needed.
    Gone(JobUuid, bool),
}

#[derive(Clone, Debug)]
pub(crate) struct Copies {
    known_nodes: Nodes,
    store: Store,
    job_dirs: JobDirs,
    watch: Option<Mailbox<ToWatch>>,
}

impl Copies {
    /// Starts the copying thread if there is a `partner`: `Some(None)` is the next node by name.
    pub fn begin(
        known_nodes: Nodes,
        state: &Path,
        job_dirs: JobDirs,
        partner: Option<Option<String>>,
    ) -> Self {
        let store = Store::new(state);
        let watch = partner.and_then(|named| {
            let mailbox = Mailbox::new().ok()?;
            let thread = watch::Watch::new(
                known_nodes.clone(),
                store.clone(),
                job_dirs.clone(),
                named,
                mailbox.clone(),
            );
            std::thread::Builder::new().name("copies".to_owned()).spawn(move || thread.serve()).ok()?;
            Some(mailbox)
        });
        Self { known_nodes, store, job_dirs, watch }
    }

    pub fn known_nodes(&self) -> &Nodes {
        &self.known_nodes
    }

    fn tell(&self, what: ToWatch) {
        if let Some(watch) = &self.watch {
            watch.send(what);
        }
    }

    /// The nodes of the cluster.
    pub fn set_peers(&self, nodes: Vec<NodeAddress>) {
        self.known_nodes.set(nodes);
        self.tell(ToWatch::Peers);
    }

    /// A job has a starter here or is getting one. If it is another user's job, the starter must be running.
    pub fn on_job(&self, job_dir: &JobDir) {
        let Some(watch) = self.watch.clone() else { return };
        if !job_dir.is_other_users() {
            return watch.send(ToWatch::Job(job_dir.job(), job_dir.dir().to_owned()));
        }
        let job_dir = job_dir.clone();
        let hear = move || {
            loop {
                let over = hear_changes(&job_dir, |subtask, restart| {
                    while watch.waiting() >= TOLD_MAX {
                        std::thread::sleep(Duration::from_millis(10));
                    }
                    watch.send(ToWatch::New(job_dir.job(), subtask, restart));
                });
                debug!(job = %job_dir.job(), "the starter has stopped reporting checkpoints: {over}");
                if !matches!(job_dir.life(), Ok(Life::Alive)) {
                    return;
                }
                std::thread::sleep(HEAR_AGAIN);
            }
        };
        // If no thread can be started, this job's checkpoints are not copied.
        let _ = std::thread::Builder::new().name("checkpoints".to_owned()).spawn(hear);
    }

    /// The job was closed; `remove`: for good.
    pub fn on_closed(&self, job: JobUuid, remove: bool) {
        self.tell(ToWatch::Gone(job, remove));
    }

    /// What fetches checkpoints from other nodes before a launch; `None` if copies are disabled, unless `always`.
    pub fn bring(&self, always: bool) -> Option<restore::Restore> {
        let nodes = (always || self.watch.is_some()).then(|| self.known_nodes.ring())?;
        let (known_nodes, store, job_dirs) =
            (self.known_nodes.clone(), self.store.clone(), self.job_dirs.clone());
        Some(restore::Restore { known_nodes, nodes, store, job_dirs })
    }
}
