//! The thread that copies this node's checkpoints and results. No rank and no other thread waits for it. Checkpoints
//! go at once; results go in rounds, so that many share one connection. docs/design/node-states.md has the rules.

use super::backlog::{CopyItem, JobCopyBacklog};
use super::held::HeldCheckpointSets;
use super::orphaned::OrphanedCopies;
use super::partners::{CopyOutcome, PARTNERS_TRIED_MAX, PartnerNodes};
use super::reported::ReportedCheckpoints;
use super::{CopyEvent, CopyEventSender, CopyStore, ReplicatorMessage};
use dc_model::JobUuid;
use dc_model::cluster::data::{DataRequest, NO_REPLICATION_NOTICE, NodeAddress};
use dc_model::syntax::escape::escape_controls;
use dc_node_client::clock;
use dc_spool::checkpoint::CheckpointStore;
use dc_starter::client::NodeJobDirs;
use dc_starter::transfer::changes::{CheckpointWatcher, WatchedSubtask};
use dc_sys::files::OpenDir;
use dc_sys::mailbox::Mailbox;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use std::collections::BTreeMap;
use std::os::fd::AsFd;
use std::path::PathBuf;
use tracing::warn;

/// Delay between a finished result and the batch (round) that copies it to the partner node, in ns.
const RESULT_ROUND_DELAY_NS: u64 = 200_000_000;
/// First and longest delay before copying is retried after no partner node has answered, in ns.
const RETRY_DELAY_NS: [u64; 2] = [200_000_000, 10_000_000_000];
/// How many consecutive rounds of copying no partner node may answer before users are warned.
const UNANSWERED_ROUNDS_MAX: u32 = 3;
/// Interval for reminding partners that a job is still needed, and for removing old copies, in ns.
const COPY_REFRESH_INTERVAL_NS: u64 = 3_600_000_000_000;

#[derive(Default, Debug)]
struct ReplicatedJob {
    backlog: JobCopyBacklog,
    /// The job's directory, if dcd may read it.
    dir: Option<PathBuf>,
    is_open: bool,
    is_inherited: bool,
    is_user_warned: bool,
}

pub(super) struct CopyReplicator {
    partners: PartnerNodes,
    /// The other nodes, in the order in which copies are offered to them.
    ring: Vec<NodeAddress>,
    store: CopyStore,
    job_dirs: NodeJobDirs,
    mailbox: Mailbox<ReplicatorMessage>,
    notify: CopyEventSender,
    orphaned: OrphanedCopies,
    /// Watches for new checkpoints in the jobs of dcd's own user.
    changes: CheckpointWatcher,
    /// New checkpoints of other users' jobs, reported by their starters through the mailbox.
    reported: ReportedCheckpoints,
    jobs: BTreeMap<JobUuid, ReplicatedJob>,
    /// Inherited jobs that were removed. Their copies are presumably with the partner, which may not be known yet.
    to_forget: Vec<JobUuid>,
    /// When the next round of results is due.
    round_at_ns: Option<u64>,
    /// Consecutive rounds in which no partner has answered, and when the next one may start.
    unanswered: Option<(u32, u64)>,
    refresh_at_ns: u64,
}

impl CopyReplicator {
    pub fn new(
        partners: PartnerNodes,
        store: CopyStore,
        job_dirs: NodeJobDirs,
        mailbox: Mailbox<ReplicatorMessage>,
        notify: CopyEventSender,
    ) -> Self {
        Self {
            partners,
            ring: Vec::new(),
            store,
            job_dirs,
            mailbox,
            notify,
            orphaned: OrphanedCopies::default(),
            changes: CheckpointWatcher::default(),
            reported: ReportedCheckpoints::default(),
            jobs: BTreeMap::new(),
            to_forget: Vec::new(),
            round_at_ns: None,
            unanswered: None,
            refresh_at_ns: 0,
        }
    }

    pub fn serve(mut self) {
        loop {
            for message in self.mailbox.take() {
                self.on_message(message);
            }
            self.drop_copies_of_inherited_jobs();
            self.poll_checkpoint_changes();
            let now = clock::boottime_ns();
            if self.unanswered.is_none_or(|(_, again_at_ns)| now >= again_at_ns) {
                let with_results = self.round_at_ns.take_if(|at| now >= *at).is_some();
                self.send_due_copies(with_results || self.unanswered.is_some());
            }
            self.forward_copied_offers();
            self.orphaned.replicate_if_due(&self.store, &self.partners, &self.ring, now);
            if now >= self.refresh_at_ns {
                self.refresh_at_ns = now.saturating_add(COPY_REFRESH_INTERVAL_NS);
                self.store.remove_expired();
                self.refresh_remote_copies();
            }
            self.wait();
        }
    }

    fn wait(&mut self) {
        let now = clock::boottime_ns();
        let has_results = self.jobs.values().any(|job| job.backlog.has_results());
        self.round_at_ns =
            has_results.then(|| self.round_at_ns.unwrap_or(now.saturating_add(RESULT_ROUND_DELAY_NS)));
        let push_at_ns = self.unanswered.map(|(_, again_at_ns)| again_at_ns).or(self.round_at_ns);
        let poll_at_ns = self.refresh_at_ns.min(now.saturating_add(self.changes.next_scan_ns()));
        // Short subtasks must not wake this thread one by one: before a round their results stay in the mailbox.
        let mail_at_ns = has_results.then(|| now.saturating_add(RESULT_ROUND_DELAY_NS));
        let at = [push_at_ns, mail_at_ns, self.orphaned.due_at_ns]
            .into_iter()
            .flatten()
            .fold(poll_at_ns, u64::min);
        let ms = at.saturating_sub(now).div_ceil(1_000_000).min(60_000);
        let fds = (!has_results).then(|| self.mailbox.as_fd()).into_iter().chain(self.changes.as_fd());
        let mut fds: Vec<_> = fds.map(|fd| PollFd::new(fd, PollFlags::POLLIN)).collect();
        let _ = poll(&mut fds, PollTimeout::try_from(ms).unwrap_or(PollTimeout::MAX));
    }

    fn forward_copied_offers(&mut self) {
        for (uuid, job) in &mut self.jobs {
            if let Some(part) = job.backlog.held.take_copied_offer() {
                (self.notify)(*uuid, CopyEvent::SetCopied(part));
            }
        }
    }

    fn poll_checkpoint_changes(&mut self) {
        self.changes.take_changed().into_iter().for_each(|key| self.on_checkpoint_changed(key));
    }

    fn on_checkpoint_changed(&mut self, (job, subtask): WatchedSubtask) {
        self.with_open_job(job, |job| _ = job.backlog.changed.insert(subtask));
    }

    fn with_open_job(&mut self, job: JobUuid, change: impl FnOnce(&mut ReplicatedJob)) {
        if let Some(job) = self.jobs.get_mut(&job).filter(|job| job.is_open) {
            change(job);
        }
    }

    fn on_message(&mut self, message: ReplicatorMessage) {
        match message {
            ReplicatorMessage::Peers => {
                // The partner may have changed: it gets the newest checkpoints of all subtasks.
                (self.ring, self.unanswered) = (self.partners.partner_candidates(), None);
                let is_present = |name: &str| self.ring.iter().any(|node| node.name == name);
                self.jobs.values_mut().for_each(|job| job.backlog.on_nodes_changed(is_present));
                self.orphaned.schedule_scan(clock::boottime_ns());
                self.changes.rescan_all();
                self.reported
                    .keys()
                    .copied()
                    .collect::<Vec<_>>()
                    .into_iter()
                    .for_each(|key| self.on_checkpoint_changed(key));
            }
            ReplicatorMessage::Job(job, dir) => {
                dir.iter().for_each(|dir| self.changes.open(job, dir.clone()));
                let watched = self.jobs.entry(job).or_default();
                (watched.dir, watched.is_open) = (dir, true);
                watched.backlog.set_closed(false);
            }
            ReplicatorMessage::Inherited(job) => self.jobs.entry(job).or_default().is_inherited = true,
            ReplicatorMessage::Expected(job) => {
                self.with_open_job(job, |job| job.backlog.needs_probe = true);
                if self.partners.are_disabled() {
                    self.round_at_ns = Some(0);
                }
            }
            ReplicatorMessage::Gang(job, subtasks) => {
                self.with_open_job(job, |job| {
                    (job.backlog.gang, job.backlog.held) = (subtasks, HeldCheckpointSets::default())
                });
            }
            ReplicatorMessage::Offer(uuid, offer, part) => {
                // An empty ring is trusted only on a gang's only node: the list of nodes may be incomplete.
                let has_partner = !self.ring.is_empty() || part.nodes > 1;
                match self.jobs.get_mut(&uuid).filter(|job| job.is_open && has_partner) {
                    Some(job) => {
                        job.backlog.gang.clone_from(&offer.subtasks);
                        job.backlog.held.on_offer(offer, part);
                    }
                    None => (self.notify)(uuid, CopyEvent::SetCopied(part)),
                }
            }
            ReplicatorMessage::NewCheckpoint(job, subtask, restart) => {
                let is_open = self.jobs.get(&job).is_some_and(|job| job.is_open);
                if is_open && self.reported.record((job, subtask), restart) {
                    self.on_checkpoint_changed((job, subtask));
                }
            }
            ReplicatorMessage::Result(job, result) => {
                self.with_open_job(job, |job| job.backlog.add_result(result))
            }
            ReplicatorMessage::JobClosed(job, remove) => self.on_closed(job, remove),
            ReplicatorMessage::HandOver(_done) => self.hand_over(),
        }
    }

    /// Sends what is due, and passes the copies of other nodes on. The nearest nodes may be about to reboot too.
    fn hand_over(&mut self) {
        self.poll_checkpoint_changes();
        let ring = self.ring.clone();
        self.partners.tried_max = ring.len();
        self.send_due_copies(true);
        self.orphaned.pass_on(&self.store, &self.partners, &ring, |_| false);
        self.partners.tried_max = PARTNERS_TRIED_MAX;
    }

    fn on_closed(&mut self, job: JobUuid, remove: bool) {
        if !remove && self.unanswered.is_none() {
            // The job may be resumed from what its ranks have saved last.
            self.poll_checkpoint_changes();
            self.send_due_copies(true);
        }
        self.changes.close(job);
        self.reported.close(job);
        let ReplicatedJob { mut backlog, is_inherited, .. } = self.jobs.remove(&job).unwrap_or_default();
        if remove {
            self.store.remove_job(job);
            self.partners.send_to_nodes(backlog.nodes_with_copies(), &DataRequest::DropCopies { job });
            self.to_forget.extend((is_inherited && !self.partners.are_disabled()).then_some(job));
        } else if is_inherited || backlog.nodes_with_copies().next().is_some() {
            backlog.set_closed(true);
            self.jobs.insert(job, ReplicatedJob { backlog, is_inherited, ..ReplicatedJob::default() });
        }
    }

    fn drop_copies_of_inherited_jobs(&mut self) {
        let Some(partner) = self.ring.first() else { return };
        for job in self.to_forget.drain(..) {
            self.partners.send_to_nodes([&*partner.name].into_iter(), &DataRequest::DropCopies { job });
        }
    }

    /// Takes all checkpoints that are due to be copied, and the results if `with_results`; none if there is no other
    /// node.
    fn take_due_copies(&mut self, with_results: bool) -> Vec<(JobUuid, CopyItem)> {
        let Some(partner) = self.ring.first() else { return Vec::new() };
        let (mut checkpoints, mut results) = (Vec::new(), Vec::new());
        for (uuid, job) in &mut self.jobs {
            let dir = job.dir.as_ref().filter(|_| !job.backlog.changed.is_empty());
            let own = dir.and_then(|dir| CheckpointStore::open(&OpenDir::open(dir).ok()?, *uuid).ok());
            let newest = |subtask| match &own {
                Some(own) => own.list(subtask).ok()?.pop(),
                None => self.reported.newest((*uuid, subtask)),
            };
            let of_job = |item| (*uuid, item);
            checkpoints.extend(job.backlog.held.take_due().into_iter().map(of_job));
            checkpoints.extend(job.backlog.take_checkpoints(&partner.name, newest).into_iter().map(of_job));
            if with_results {
                results.extend(job.backlog.take_results().into_iter().map(of_job));
            }
        }
        checkpoints.sort_by_key(|(uuid, item)| {
            self.jobs.get(uuid).and_then(|job| job.backlog.copy_order_key(*item))
        });
        checkpoints.append(&mut results);
        checkpoints
    }

    fn send_due_copies(&mut self, with_results: bool) {
        let due = self.take_due_copies(with_results);
        let rounds = self.unanswered.take().map_or(1, |(rounds, _)| rounds.saturating_add(1));
        for (uuid, item, outcome) in self.partners.send(&self.ring, due, None) {
            let Some(job) = self.jobs.get_mut(&uuid) else { continue };
            let failure = match outcome {
                CopyOutcome::Copied(node) => {
                    job.backlog.on_copied(item, &node, clock::boottime_ns());
                    None
                }
                CopyOutcome::Missing => None,
                CopyOutcome::Refused(why) => Some(why),
                CopyOutcome::Unanswered(why) => {
                    job.backlog.requeue(item);
                    let delay_ns = RETRY_DELAY_NS[1].min(RETRY_DELAY_NS[0] << (rounds - 1).min(16));
                    self.unanswered = Some((rounds, clock::boottime_ns().saturating_add(delay_ns)));
                    (rounds >= UNANSWERED_ROUNDS_MAX).then_some(why)
                }
            };
            if let Some(why) = failure.filter(|_| !std::mem::replace(&mut job.is_user_warned, true)) {
                let text = format!(
                    "{NO_REPLICATION_NOTICE}, and would be lost with this one: {}",
                    escape_controls(&why)
                );
                if !self.partners.are_disabled() {
                    warn!(job = %crate::data::job_label(uuid), "{text}");
                }
                (self.notify)(uuid, CopyEvent::Notice(text));
            }
        }
    }

    /// Reminds the nodes with copies which jobs are still needed, and forgets closed jobs whose files are gone.
    fn refresh_remote_copies(&mut self) {
        self.jobs.retain(|uuid, job| job.is_open || self.job_dirs.open(*uuid).is_ok());
        for (uuid, job) in self.jobs.iter().filter(|(_, job)| job.is_open) {
            self.partners.send_to_nodes(
                job.backlog.nodes_with_copies(),
                &DataRequest::ListCopies { job: *uuid, below: Vec::new() },
            );
        }
    }
}
