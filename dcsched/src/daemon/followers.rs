//! Tracks the clients that subscribe to jobs. Only durable decisions are sent, so that a crash cannot revoke what a
//! subscriber has seen. A subscriber that does not read costs bounded memory: its backlog is dropped, and it gets the
//! job's whole state when it reads again.

use super::follower::{Follower, RECORD_BYTES};
use super::links::LinkId;
use dc_model::cluster::client::RecordBytes;
use dc_model::{JobUuid, Record};
use dcsched_core::cluster::{JobId, NodeId};
use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// Number of a job's newest decisions kept for subscribers that reconnect.
const HISTORY_MAX: usize = 1024;
const HISTORY_BYTES_MAX: usize = 256 << 10;

#[derive(Debug, Default)]
struct Followed {
    followers: BTreeMap<LinkId, Follower>,
    /// The newest decisions, ending with number `last_seq`.
    history: VecDeque<RecordBytes>,
    history_bytes: usize,
    last: u64,
    durable: u64,
    /// `Some` while the job needs a merge; holds the connection that was asked to do it, if any.
    merge: Option<Option<LinkId>>,
}

#[derive(Debug, Default)]
pub struct Followers {
    jobs: BTreeMap<JobId, Followed>,
    by_link: BTreeMap<LinkId, BTreeSet<JobId>>,
    dirty: BTreeSet<(LinkId, JobId)>,
    /// Nodes whose rows are to be sent to subscribers.
    pub nodes: BTreeSet<NodeId>,
}

/// How a reconnecting subscriber is brought up to date.
#[derive(Debug, PartialEq, Eq)]
pub enum CatchUp {
    /// Send the missing decisions, if any.
    Records,
    State,
}

impl Followers {
    /// Whether the job's decisions are being kept, because it has, had or expects a subscriber.
    #[must_use]
    pub fn knows(&self, job: JobId) -> bool {
        self.jobs.contains_key(&job)
    }

    /// Queues a job's new decision for its subscribers, and adds it to the history.
    pub fn on_record(&mut self, job: JobId, seq: u64, record: &Record) {
        let (kind, payload) = dc_spool::journal::to_payload(record);
        let bytes = RecordBytes { kind, payload };
        let followed = self.jobs.entry(job).or_default();
        for (link, follower) in &mut followed.followers {
            follower.push(&bytes);
            self.dirty.insert((*link, job));
        }
        if followed.last + 1 != seq {
            // A gap after a restart: earlier decisions are only in the state.
            (followed.history, followed.history_bytes) = (VecDeque::new(), 0);
        }
        followed.last = seq;
        followed.history_bytes += bytes.payload.len() + RECORD_BYTES;
        followed.history.push_back(bytes);
        while followed.history.len() > HISTORY_MAX || followed.history_bytes > HISTORY_BYTES_MAX {
            let Some(old) = followed.history.pop_front() else { break };
            followed.history_bytes -= old.payload.len() + RECORD_BYTES;
        }
    }

    /// Marks a job's decisions up to `seq` as durable.
    pub fn on_durable(&mut self, job: JobId, seq: u64) {
        let Some(followed) = self.jobs.get_mut(&job) else { return };
        followed.durable = followed.durable.max(seq);
        for (link, follower) in &mut followed.followers {
            follower.durable = follower.durable.max(seq);
            self.dirty.insert((*link, job));
        }
    }

    /// Records a job's end. Subscribers are notified after all its decisions.
    pub fn on_ended(&mut self, job: JobId, status: u8) {
        let Some(followed) = self.jobs.get_mut(&job) else { return };
        followed.merge = None;
        (followed.history, followed.history_bytes) = (VecDeque::new(), 0);
        for (link, follower) in &mut followed.followers {
            follower.ended = Some(status);
            self.dirty.insert((*link, job));
        }
        if followed.followers.is_empty() {
            self.jobs.remove(&job);
        }
    }

    /// Adds a subscriber that has all decisions up to `after`, to a job whose last decision is `seq`. If the result is
    /// `State`, the caller must send the state.
    pub fn attach(
        &mut self,
        link: LinkId,
        job: JobId,
        mut follower: Follower,
        seq: u64,
        after: u64,
    ) -> CatchUp {
        let followed = self.jobs.entry(job).or_default();
        let first = (followed.last + 1).saturating_sub(followed.history.len() as u64);
        let lacks = seq.saturating_sub(after);
        let by_records = after <= seq && (lacks == 0 || (followed.last == seq && after + 1 >= first));
        if by_records {
            (follower.sent, follower.taken) = (after, after);
            let skip = followed.history.len().saturating_sub(usize::try_from(lacks).unwrap_or(usize::MAX));
            followed.history.iter().skip(skip).take(usize::try_from(lacks).unwrap_or(0)).for_each(|record| {
                follower.push(record);
            });
        } else {
            let ready_at = follower.ready_at;
            follower.on_state(seq, ready_at);
        }
        // Decisions from before this scheduler's start are on disk.
        let is_all_durable = followed.last == 0;
        follower.durable = if is_all_durable { seq } else { followed.durable };
        followed.followers.insert(link, follower);
        self.by_link.entry(link).or_default().insert(job);
        self.dirty.insert((link, job));
        if by_records { CatchUp::Records } else { CatchUp::State }
    }

    /// Sets the exit status for a subscriber that attached after the job had ended.
    pub fn tell_ended(&mut self, link: LinkId, job: JobId, status: u8) {
        if let Some(follower) = self.get_mut(link, job) {
            follower.ended = Some(status);
        }
    }

    /// Records a subscriber's acknowledgement of all decisions up to `seq`.
    pub fn on_window(&mut self, link: LinkId, job: JobId, seq: u64) {
        if let Some(follower) = self.get_mut(link, job) {
            follower.on_window(seq);
            self.dirty.insert((link, job));
        }
    }

    pub fn get_mut(&mut self, link: LinkId, job: JobId) -> Option<&mut Follower> {
        self.jobs.get_mut(&job)?.followers.get_mut(&link)
    }

    /// Whether the subscriber still lacks a decision, or its initial state is not durable. `durable` is the last
    /// durable journal record.
    #[must_use]
    pub fn is_behind(&self, link: LinkId, job: JobId, durable: u64) -> bool {
        let follower = self.jobs.get(&job).and_then(|followed| followed.followers.get(&link));
        follower.is_some_and(|follower| {
            follower.wants_state || !follower.waiting.is_empty() || follower.ready_at > durable
        })
    }

    /// Number of clients attached to a job, not counting passive watchers.
    #[must_use]
    pub fn count(&self, job: JobId) -> u32 {
        let followers = self.jobs.get(&job).into_iter().flat_map(|followed| followed.followers.values());
        followers.filter(|follower| !follower.is_passive).count() as u32
    }

    pub fn of(&self, job: JobId) -> impl Iterator<Item = (LinkId, JobUuid)> + '_ {
        let followers = self.jobs.get(&job).into_iter().flat_map(|followed| &followed.followers);
        followers.map(|(link, follower)| (*link, follower.uuid))
    }

    /// All connections with a subscription.
    pub fn links(&self) -> impl Iterator<Item = LinkId> + '_ {
        self.by_link.keys().copied()
    }

    #[must_use]
    pub fn jobs_of(&self, link: LinkId) -> Vec<JobId> {
        self.by_link.get(&link).map_or_else(Vec::new, |jobs| jobs.iter().copied().collect())
    }

    /// Removes a connection. Returns the jobs that it was attached to, each with whether it had been asked to merge.
    pub fn drop_link(&mut self, link: LinkId) -> Vec<(JobId, bool)> {
        let jobs = self.by_link.remove(&link).unwrap_or_default();
        let detach = |job| {
            let is_passive = self.get_mut(link, job).is_some_and(|follower| follower.is_passive);
            let was_merging = self.detach(link, job);
            (!is_passive).then_some((job, was_merging))
        };
        jobs.into_iter().filter_map(detach).collect()
    }

    fn detach(&mut self, link: LinkId, job: JobId) -> bool {
        self.dirty.remove(&(link, job));
        let Some(followed) = self.jobs.get_mut(&job) else { return false };
        followed.followers.remove(&link);
        let was_merging = followed.merge == Some(Some(link));
        if was_merging {
            followed.merge = Some(None);
        }
        was_merging
    }

    /// Removes a subscriber that has been sent the job's end.
    pub fn forget(&mut self, link: LinkId, job: JobId) {
        self.detach(link, job);
        if let Some(jobs) = self.by_link.get_mut(&link) {
            jobs.remove(&job);
            if jobs.is_empty() {
                self.by_link.remove(&link);
            }
        }
        if self
            .jobs
            .get(&job)
            .is_some_and(|followed| followed.followers.is_empty() && followed.history.is_empty())
        {
            self.jobs.remove(&job);
        }
    }

    /// Marks a job as needing a merge by an authorized subscriber.
    pub fn want_merge(&mut self, job: JobId) {
        self.jobs.entry(job).or_default().merge = Some(None);
    }

    /// Picks the earliest authorized subscriber to merge a job that needs it.
    pub fn take_merger(&mut self, job: JobId) -> Option<(LinkId, JobUuid)> {
        let followed = self.jobs.get_mut(&job)?;
        if followed.merge != Some(None) {
            return None;
        }
        let (link, follower) = followed.followers.iter().find(|(_, follower)| follower.may_merge)?;
        followed.merge = Some(Some(*link));
        Some((*link, follower.uuid))
    }

    /// Clears a job's merge request if it was assigned to this connection, and returns whether it was.
    pub fn take_merged(&mut self, link: LinkId, job: JobId) -> bool {
        let Some(followed) = self.jobs.get_mut(&job).filter(|it| it.merge == Some(Some(link))) else {
            return false;
        };
        followed.merge = None;
        true
    }

    /// Takes the subscribers that have something to be sent.
    pub fn take_dirty(&mut self) -> BTreeSet<(LinkId, JobId)> {
        std::mem::take(&mut self.dirty)
    }

    /// Queues subscribers again for the next loop iteration.
    pub fn put_dirty(&mut self, of: impl IntoIterator<Item = (LinkId, JobId)>) {
        self.dirty.extend(of);
    }

    pub fn forget_job(&mut self, job: JobId) {
        if self.jobs.get(&job).is_some_and(|followed| followed.followers.is_empty()) {
            self.jobs.remove(&job);
        }
    }
}

#[cfg(test)]
#[path = "followers_tests.rs"]
mod tests;
