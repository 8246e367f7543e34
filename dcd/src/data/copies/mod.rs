//! Copies of checkpoints and results on other nodes, so that work survives the loss of a node. A thread
//! ([`replicator`]) decides what is due ([`backlog`]) and sends it to this node's partner ([`partners`]), which keeps
//! it in its [`store`]. Before a restarted attempt is launched, all nodes are asked for newer checkpoints than the
//! local ones ([`restore`]); a command asks them for results that their own node cannot supply. A gang's safe set stays
//! on the partner ([`held`]), and the copies of a lost node are copied once more ([`orphaned`]).
//!
//! Only checkpoints of earlier attempts are used, as the scheduler knows that those have ended. Every copy is
//! verified before it is used; a damaged one counts as missing.

mod backlog;
mod held;
mod partners;
mod passed_on;
mod reported;
pub(crate) mod restore;
mod store;
mod watch;

pub(crate) use backlog::FinishedResult;
pub(crate) use partners::CopyTarget;
pub(crate) use store::{ResultOwner, Store, StoredCopy};

use super::nodes::Nodes;
use crate::data::mailbox::Mailbox;
use dc_model::cluster::data::NodeAddress;
use dc_model::job::JobRecord;
use dc_model::wire::Fence;
use dc_model::{JobUuid, Restart, SubtaskId};
use dc_starter::client::{JobDir, JobDirs, Life};
use dc_starter::safe_sets::SetPart;
use dc_starter::transfer::hear_changes;
use partners::PartnerNodes;
use std::path::{Path, PathBuf};
use std::time::Duration;
use tracing::debug;

/// Delay before connecting to another user's starter for its checkpoint reports: short jobs go without that.
const HEAR_AFTER: Duration = Duration::from_millis(500);

/// Limit of queued checkpoint reports; above it the reporting starters have to wait.
const TOLD_MAX: usize = 4096;

/// A message from the copying thread about a job.
pub(crate) enum CopyEvent {
    /// A message for the job's user.
    Notice(String),
    /// The set that this part of an exchange offers is copied.
    SetCopied(Fence),
}

pub(crate) type EventSender = Box<dyn Fn(JobUuid, CopyEvent) + Send>;

/// A message to the copying thread.
#[derive(Debug)]
pub(crate) enum ToWatch {
    Peers,
    /// A job has a directory here, or will have one; with its path if dcd may read it.
    Job(JobUuid, Option<PathBuf>),
    /// An earlier dcd has opened the job, and may have made copies.
    Inherited(JobUuid),
    /// The job is expected to leave checkpoints or results.
    Expected(JobUuid),
    /// The subtasks of the job's gang on this node.
    Gang(JobUuid, Vec<SubtaskId>),
    /// The job's gang offers a set, by this part of an exchange.
    Offer(JobUuid, SetPart, Fence),
    /// A subtask of another user's job has a new checkpoint.
    New(JobUuid, SubtaskId, Restart),
    Result(JobUuid, FinishedResult),
    /// The job was closed; `true`: its files are no longer needed.
    Gone(JobUuid, bool),
}

#[derive(Clone, Debug)]
pub(crate) struct Copies {
    known_nodes: Nodes,
    store: Store,
    job_dirs: JobDirs,
    watch: Option<Mailbox<ToWatch>>,
    are_made: bool,
}

impl Copies {
    /// Starts the copying thread. `target` is `None` where jobs keep their files in a shared directory.
    pub fn begin(
        known_nodes: Nodes,
        state: &Path,
        job_dirs: JobDirs,
        target: Option<CopyTarget>,
        notify: EventSender,
    ) -> Self {
        let store = Store::new(state);
        let are_made = matches!(target, Some(CopyTarget::NextNode | CopyTarget::Named(_)));
        let watch = target.and_then(|target| {
            let mailbox = Mailbox::new().ok()?;
            let partners = PartnerNodes::new(known_nodes.clone(), job_dirs.clone(), target);
            let thread =
                watch::Watch::new(partners, store.clone(), job_dirs.clone(), mailbox.clone(), notify);
            std::thread::Builder::new().name("copies".to_owned()).spawn(move || thread.serve()).ok()?;
            Some(mailbox)
        });
        Self { known_nodes, store, job_dirs, watch, are_made }
    }

    pub fn known_nodes(&self) -> &Nodes {
        &self.known_nodes
    }

    pub fn store(&self) -> &Store {
        &self.store
    }

    fn tell(&self, what: ToWatch) {
        if let Some(watch) = &self.watch {
            watch.send(what);
        }
    }

    /// Updates the list of the cluster's nodes.
    pub fn set_peers(&self, nodes: Vec<NodeAddress>) {
        self.known_nodes.set(nodes);
        self.tell(ToWatch::Peers);
    }

    /// Registers a job that is getting a starter here.
    pub fn on_opening(&self, job_dir: &JobDir) {
        self.tell(ToWatch::Job(job_dir.job(), (!job_dir.is_other_users()).then(|| job_dir.dir().to_owned())));
    }

    /// If the job has work to preserve and no copies can be made, its user is warned at once.
    pub fn on_record(&self, record: &JobRecord) {
        if record.has_work_to_keep() {
            self.tell(ToWatch::Expected(record.uuid));
        }
    }

    /// Registers a job that an earlier dcd left here.
    pub fn on_inherited(&self, job_dir: &JobDir, has_starter: bool) {
        self.tell(ToWatch::Inherited(job_dir.job()));
        if has_starter {
            self.on_opening(job_dir);
            self.on_starter(job_dir);
        }
    }

    /// Handles a running starter. Another user's starter is asked to report its checkpoints.
    pub fn on_starter(&self, job_dir: &JobDir) {
        let Some(watch) = self.watch.clone().filter(|_| job_dir.is_other_users()) else { return };
        let job_dir = job_dir.clone();
        let hear = move || {
            loop {
                std::thread::sleep(HEAR_AFTER);
                if !job_dir.dir().exists() {
                    return;
                }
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
                std::thread::sleep(HEAR_AFTER);
            }
        };
        // If no thread can be started, this job's checkpoints are not copied.
        let _ = std::thread::Builder::new().name("checkpoints".to_owned()).spawn(hear);
    }

    pub fn on_gang(&self, job: JobUuid, subtasks: Vec<SubtaskId>) {
        self.tell(ToWatch::Gang(job, subtasks));
    }

    /// Returns the part if it waits for no copies; otherwise [`CopyEvent::SetCopied`] delivers it later.
    pub fn on_set_part(&self, job: JobUuid, mut fence: Fence) -> Option<Fence> {
        let part = SetPart::decode_all(&fence.bytes).ok()?.pop()?;
        // The other nodes need not know the subtasks.
        fence.bytes = SetPart { subtasks: Vec::new(), ..part }.encode();
        if !self.are_made || part.subtasks.is_empty() {
            return Some(fence);
        }
        if part.subtasks.len() <= reported::KNOWN_MAX {
            self.tell(ToWatch::Offer(job, part, fence));
        }
        None
    }

    pub fn on_result(&self, job: JobUuid, result: FinishedResult) {
        self.tell(ToWatch::Result(job, result));
    }

    /// Handles a closed job; `remove`: its files are no longer needed.
    pub fn on_closed(&self, job: JobUuid, remove: bool) {
        self.tell(ToWatch::Gone(job, remove));
    }

    /// Returns a fetcher of checkpoints from other nodes; `None` if copies are disabled, unless `always`.
    pub fn bring(&self, always: bool) -> Option<restore::Restore> {
        let nodes = (always || self.are_made).then(|| self.known_nodes.ring())?;
        let (known_nodes, store, job_dirs) =
            (self.known_nodes.clone(), self.store.clone(), self.job_dirs.clone());
        Some(restore::Restore { known_nodes, nodes, store, job_dirs })
    }
}
