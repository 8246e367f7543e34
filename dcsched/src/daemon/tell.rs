//! Updates subscribers at the end of each loop iteration: decisions in batches, the whole state for one that fell too
//! far behind, changed node rows, and keep-alives.

use super::follower::Batch;
use super::links::LinkId;
use super::{Daemon, clock};
use dc_model::JobUuid;
use dc_model::cluster::{NodeRow, ToClient};
use dcsched_core::cluster::JobId;
use tracing::debug;

/// A subscriber is sent a keep-alive after this much silence.
pub const LIFE_NS: u64 = 15_000_000_000;

impl Daemon {
    /// Sends subscribers their pending updates, as far as their connections take them.
    pub(super) fn tell_followers(&mut self) {
        self.tell_nodes();
        let congested = std::mem::take(&mut self.congested);
        self.followers.put_dirty(congested);
        for (link, job) in self.followers.take_dirty() {
            self.tell(link, job);
        }
    }

    fn tell(&mut self, link: LinkId, job: JobId) {
        loop {
            if self.links.get_mut(link).is_none_or(super::links::Link::is_congested) {
                // Tried again when the connection has room.
                self.congested.insert((link, job));
                return;
            }
            let Some(follower) = self.followers.get_mut(link, job) else { return };
            let uuid = follower.uuid;
            if !self.journal.is_durable(follower.ready_at) {
                self.congested.insert((link, job));
                return;
            }
            if follower.wants_state {
                if !follower.has_credit() {
                    return;
                }
                debug!(job, link, "an attached client is too far behind: sending it the job's full state");
                let Some(seq) = self.core.job(job).map(|view| view.seq()) else { return };
                if !self.send_attached(link, job, 0, seq, true) {
                    self.doom(link, "it is too far behind in a job whose state is too long to be sent again");
                    return;
                }
                let ready_at = self.journal.mark();
                if let Some(follower) = self.followers.get_mut(link, job) {
                    follower.on_state(seq, ready_at);
                }
                continue;
            }
            let Some(batch) = follower.next_batch() else {
                if let Some(status) = follower.take_ended() {
                    self.followers.forget(link, job);
                    self.send_client(link, &ToClient::Ended { job: uuid, status });
                }
                return;
            };
            self.send_batch(link, uuid, batch);
        }
    }

    fn send_batch(&mut self, link: LinkId, job: JobUuid, batch: Batch) {
        let Batch { first_seq, records, durable_seq } = batch;
        self.send_client(link, &ToClient::Records { job, first_seq, records, durable_seq });
    }

    /// Sends the rows of new and changed nodes to all subscribers.
    fn tell_nodes(&mut self) {
        let nodes = std::mem::take(&mut self.followers.nodes);
        let links: Vec<_> = self.followers.links().collect();
        if nodes.is_empty() || links.is_empty() {
            return;
        }
        let rows: Vec<NodeRow> = nodes.iter().filter_map(|node| self.node_row(*node)).collect();
        if rows.is_empty() {
            return;
        }
        let message = ToClient::Nodes { request: 0, nodes: rows };
        links.into_iter().for_each(|link| self.send_client(link, &message));
    }

    /// Sends keep-alives to subscribers that have been sent nothing for a while.
    pub(super) fn tell_life(&mut self) {
        let now = clock::now();
        if now < self.life_due {
            return;
        }
        self.life_due = now.saturating_add(LIFE_NS / 3);
        let links: Vec<_> = self.followers.links().collect();
        for link in links {
            let is_silent = self.links.get(link).is_some_and(|it| now.saturating_sub(it.sent_ns) >= LIFE_NS);
            let Some(job) = self.followers.jobs_of(link).first().copied().filter(|_| is_silent) else {
                continue;
            };
            if let Some(follower) = self.followers.get_mut(link, job) {
                let (uuid, batch) = (follower.uuid, follower.sign_of_life());
                self.send_batch(link, uuid, batch);
            }
        }
    }

    /// Picks a subscriber to merge the job, if it needs a merge.
    pub(super) fn ask_to_merge(&mut self, job: JobId) {
        if let Some((link, uuid)) = self.followers.take_merger(job) {
            self.mergers.insert((link, job, uuid));
        }
    }

    /// Sends each merge request after all earlier decisions, so that the subscriber's replica knows that everything is
    /// computed.
    pub(super) fn tell_mergers(&mut self) {
        for (link, job, uuid) in std::mem::take(&mut self.mergers) {
            let is_behind = self.followers.is_behind(link, job, self.journal.durable_mark());
            if is_behind {
                self.mergers.insert((link, job, uuid));
            } else {
                self.send_client(link, &ToClient::Merge { job: uuid });
            }
        }
    }
}
