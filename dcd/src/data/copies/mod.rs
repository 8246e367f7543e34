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
mod orphaned;
mod partners;
mod replicator;
mod reported;
pub(crate) mod restore;
mod store;

pub(crate) use backlog::FinishedResult;
pub(crate) use partners::CopyTarget;
pub(crate) use store::{CopyStore, ResultOwner, StoredCopy};

use super::nodes::KnownNodes;
use dc_model::cluster::data::NodeAddress;
use dc_model::job::JobRecord;
use dc_model::wire::MpiFence;
use dc_model::{JobUuid, Restart, SubtaskId};
use dc_starter::checkpoint::safe_sets::SafeSetContribution;
use dc_starter::client::{NodeJobDir, NodeJobDirs, StarterLiveness};
use dc_starter::transfer::receive_checkpoint_changes;
use dc_sys::mailbox::Mailbox;
use partners::PartnerNodes;
use std::path::{Path, PathBuf};
use std::sync::mpsc;
use std::time::Duration;
use tracing::debug;

/// Delay before connecting to another user's starter for its checkpoint reports: short jobs go without that.
const CHECKPOINT_SUBSCRIBE_DELAY: Duration = Duration::from_millis(500);

/// How long a reboot waits for the copies to be passed on.
const HAND_OVER_TIMEOUT: Duration = Duration::from_secs(600);

/// Limit of queued checkpoint reports; above it the reporting starters have to wait.
const QUEUED_REPORTS_MAX: usize = 4096;

/// A message about a job from the thread that copies checkpoints and results to other nodes.
pub(crate) enum CopyEvent {
    /// A message for the job's user.
    Notice(String),
    /// The checkpoint set that this part of a gang's MPI fence offers has been copied.
    SetCopied(MpiFence),
}

pub(crate) type CopyEventSender = Box<dyn Fn(JobUuid, CopyEvent) + Send>;

/// A message to the thread that copies checkpoints and results to other nodes.
#[derive(Debug)]
pub(crate) enum ReplicatorMessage {
    Peers,
    /// A job has a directory here, or will have one; with its path if dcd may read it.
    Job(JobUuid, Option<PathBuf>),
    /// An earlier dcd has opened the job, and may have made copies.
    Inherited(JobUuid),
    /// The job is expected to leave checkpoints or results.
    Expected(JobUuid),
    /// The subtasks of the job's gang on this node.
    Gang(JobUuid, Vec<SubtaskId>),
    /// The job's gang offers a checkpoint set as its next safe one, in this part of an MPI fence.
    Offer(JobUuid, SafeSetContribution, MpiFence),
    /// A subtask of another user's job has a new checkpoint.
    NewCheckpoint(JobUuid, SubtaskId, Restart),
    Result(JobUuid, FinishedResult),
    /// The job was closed; `true`: its files are no longer needed.
    JobClosed(JobUuid, bool),
    /// The node is about to reboot. The channel is closed when other nodes have what is here.
    HandOver(mpsc::Sender<()>),
}

#[derive(Clone, Debug)]
pub(crate) struct CopyService {
    known_nodes: KnownNodes,
    store: CopyStore,
    job_dirs: NodeJobDirs,
    replicator: Option<Mailbox<ReplicatorMessage>>,
    is_enabled: bool,
}

impl CopyService {
    /// Starts the copying thread. `target` is `None` where jobs keep their files in a shared directory.
    pub fn start(
        known_nodes: KnownNodes,
        state: &Path,
        job_dirs: NodeJobDirs,
        target: Option<CopyTarget>,
        notify: CopyEventSender,
    ) -> Self {
        let store = CopyStore::new(state);
        let is_enabled = matches!(target, Some(CopyTarget::NextNode | CopyTarget::Named(_)));
        let replicator = target.and_then(|target| {
            let mailbox = Mailbox::new().ok()?;
            let partners = PartnerNodes::new(known_nodes.clone(), job_dirs.clone(), target);
            let thread = replicator::CopyReplicator::new(
                partners,
                store.clone(),
                job_dirs.clone(),
                mailbox.clone(),
                notify,
            );
            std::thread::Builder::new().name("copies".to_owned()).spawn(move || thread.serve()).ok()?;
            Some(mailbox)
        });
        Self { known_nodes, store, job_dirs, replicator, is_enabled }
    }

    pub fn known_nodes(&self) -> &KnownNodes {
        &self.known_nodes
    }

    pub fn store(&self) -> &CopyStore {
        &self.store
    }

    fn notify_replicator(&self, what: ReplicatorMessage) {
        if let Some(replicator) = &self.replicator {
            replicator.push(what);
        }
    }

    /// Updates the list of the cluster's nodes.
    pub fn set_peers(&self, nodes: Vec<NodeAddress>) {
        self.known_nodes.set(nodes);
        self.notify_replicator(ReplicatorMessage::Peers);
    }

    /// Registers a job that is getting a starter here.
    pub fn on_job_opening(&self, job_dir: &NodeJobDir) {
        self.notify_replicator(ReplicatorMessage::Job(
            job_dir.job(),
            (!job_dir.belongs_to_other_user()).then(|| job_dir.dir().to_owned()),
        ));
    }

    /// Tells the copying thread if a job has checkpoints or results to preserve, so that its user is warned at once if
    /// no copies can be made.
    pub fn on_job_record(&self, record: &JobRecord) {
        if record.expects_checkpoints_or_results() {
            self.notify_replicator(ReplicatorMessage::Expected(record.uuid));
        }
    }

    /// Registers a job that an earlier dcd left here.
    pub fn on_job_inherited(&self, job_dir: &NodeJobDir, has_starter: bool) {
        self.notify_replicator(ReplicatorMessage::Inherited(job_dir.job()));
        if has_starter {
            self.on_job_opening(job_dir);
            self.on_starter_running(job_dir);
        }
    }

    /// Handles a running starter. Another user's starter is asked to report its checkpoints.
    pub fn on_starter_running(&self, job_dir: &NodeJobDir) {
        let Some(replicator) = self.replicator.clone().filter(|_| job_dir.belongs_to_other_user()) else {
            return;
        };
        let job_dir = job_dir.clone();
        let subscribe = move || {
            loop {
                std::thread::sleep(CHECKPOINT_SUBSCRIBE_DELAY);
                if !job_dir.dir().exists() {
                    return;
                }
                let over = receive_checkpoint_changes(&job_dir, |subtask, restart| {
                    while replicator.queued_count() >= QUEUED_REPORTS_MAX {
                        std::thread::sleep(Duration::from_millis(10));
                    }
                    replicator.push(ReplicatorMessage::NewCheckpoint(job_dir.job(), subtask, restart));
                });
                debug!(job = %crate::data::job_label(job_dir.job()), "the starter has stopped reporting checkpoints: {over}");
                if !matches!(job_dir.liveness(), Ok(StarterLiveness::Alive)) {
                    return;
                }
                std::thread::sleep(CHECKPOINT_SUBSCRIBE_DELAY);
            }
        };
        // If no thread can be started, this job's checkpoints are not copied.
        let _ = std::thread::Builder::new().name("checkpoints".to_owned()).spawn(subscribe);
    }

    pub fn on_gang_launch(&self, job: JobUuid, subtasks: Vec<SubtaskId>) {
        self.notify_replicator(ReplicatorMessage::Gang(job, subtasks));
    }

    /// Handles the part of an MPI fence in which a gang offers a checkpoint set. Returns the part if it need not wait
    /// for copies; otherwise [`CopyEvent::SetCopied`] delivers it later.
    pub fn on_safe_set_fence_part(&self, job: JobUuid, mut fence: MpiFence) -> Option<MpiFence> {
        let part = SafeSetContribution::decode_all(&fence.bytes).ok()?.pop()?;
        // The other nodes need not know the subtasks.
        fence.bytes = SafeSetContribution { subtasks: Vec::new(), ..part }.encode();
        if !self.is_enabled || part.subtasks.is_empty() {
            return Some(fence);
        }
        if part.subtasks.len() <= reported::TRACKED_SUBTASKS_MAX {
            self.notify_replicator(ReplicatorMessage::Offer(job, part, fence));
        }
        None
    }

    pub fn on_result(&self, job: JobUuid, result: FinishedResult) {
        self.notify_replicator(ReplicatorMessage::Result(job, result));
    }

    /// Handles a closed job; `remove`: its files are no longer needed.
    pub fn on_closed(&self, job: JobUuid, remove: bool) {
        self.notify_replicator(ReplicatorMessage::JobClosed(job, remove));
    }

    /// Waits until other nodes have been offered all checkpoints and results that are here, own ones and copies.
    pub fn hand_over(&self) -> Result<(), String> {
        let (sender, done) = mpsc::channel();
        self.notify_replicator(ReplicatorMessage::HandOver(sender));
        match done.recv_timeout(HAND_OVER_TIMEOUT) {
            Err(mpsc::RecvTimeoutError::Timeout) => Err(format!(
                "its checkpoints have not reached other nodes within {} s",
                HAND_OVER_TIMEOUT.as_secs()
            )),
            _ => Ok(()),
        }
    }

    /// Returns a fetcher of checkpoints from other nodes; `None` if copies are disabled, unless `always`.
    pub fn checkpoint_fetcher(&self, always: bool) -> Option<restore::CheckpointFetcher> {
        let nodes = (always || self.is_enabled).then(|| self.known_nodes.other_nodes_in_ring_order())?;
        let (known_nodes, store, job_dirs) =
            (self.known_nodes.clone(), self.store.clone(), self.job_dirs.clone());
        Some(restore::CheckpointFetcher { known_nodes, nodes, store, job_dirs })
    }
}
