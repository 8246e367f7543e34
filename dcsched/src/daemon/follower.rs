//! One subscriber of one job: its position, backlog and flow-control credit. Only durable decisions are sent, so that a
//! crash cannot revoke what a subscriber has seen.

use dc_model::JobUuid;
use dc_model::cluster::client::RecordBytes;
use std::collections::VecDeque;

/// The most decisions sent without an acknowledgement.
pub const AHEAD_MAX: u64 = 65_536;
/// A subscriber's backlog is dropped when it exceeds this size.
pub const BACKLOG_BYTES_MAX: usize = 4 << 20;
/// Bytes after which a batch is full.
const BATCH_BYTES: usize = 1 << 20;
/// Memory of a record beside its payload, in bytes.
pub const RECORD_BYTES: usize = 48;

/// A client's subscription to one job's decisions.
#[derive(Debug)]
pub struct Follower {
    pub uuid: JobUuid,
    /// The subscriber may be asked to merge the job's results.
    pub may_merge: bool,
    /// The subscriber only watches, and does not count as an attached client.
    pub is_passive: bool,
    /// Nothing is sent, not even the initial state, before this journal record is durable.
    pub ready_at: u64,
    /// The last decision sent to the subscriber.
    pub(super) sent: u64,
    /// The last decision that the subscriber has acknowledged.
    pub(super) taken: u64,
    pub(super) waiting: VecDeque<RecordBytes>,
    pub(super) waiting_bytes: usize,
    /// The last decision of the job on disk.
    pub(super) durable: u64,
    /// The last decision announced to the subscriber as durable.
    durable_told: u64,
    /// The backlog was dropped, so the subscriber needs the job's whole state.
    pub wants_state: bool,
    pub(super) ended: Option<u8>,
}

/// Consecutive decisions of a job, sent to a subscriber in one message.
#[derive(Debug, PartialEq, Eq)]
pub struct Batch {
    /// Sequence number of the first record.
    pub first_seq: u64,
    pub records: Vec<RecordBytes>,
    /// All decisions up to this one are on disk.
    pub durable_seq: u64,
}

impl Follower {
    /// Creates a subscriber that has all decisions up to `have`.
    #[must_use]
    pub fn new(uuid: JobUuid, may_merge: bool, have: u64) -> Self {
        Self {
            uuid,
            may_merge,
            is_passive: false,
            ready_at: 0,
            sent: have,
            taken: have,
            waiting: VecDeque::new(),
            waiting_bytes: 0,
            durable: 0,
            durable_told: 0,
            wants_state: false,
            ended: None,
        }
    }

    pub(super) fn push(&mut self, record: &RecordBytes) {
        if self.wants_state {
            return;
        }
        self.waiting_bytes += record.payload.len() + RECORD_BYTES;
        self.waiting.push_back(record.clone());
        if self.waiting_bytes > BACKLOG_BYTES_MAX {
            self.drop_backlog();
        }
    }

    fn drop_backlog(&mut self) {
        (self.waiting, self.waiting_bytes, self.wants_state) = (VecDeque::new(), 0, true);
    }

    /// Whether the subscriber has acknowledged enough to be sent more.
    #[must_use]
    pub fn has_credit(&self) -> bool {
        self.sent.saturating_sub(self.taken) < AHEAD_MAX
    }

    /// Records that the job's state as of decision `seq` was sent.
    pub fn on_state(&mut self, seq: u64, ready_at: u64) {
        (self.sent, self.taken, self.wants_state) = (seq, seq, false);
        (self.ready_at, self.durable_told) = (ready_at, 0);
    }

    /// Records the acknowledgement of all decisions up to `seq`.
    pub fn on_window(&mut self, seq: u64) {
        // A subscriber cannot acknowledge more than it was sent.
        self.taken = self.taken.max(seq.min(self.sent));
    }

    /// Returns the next batch, if there is something new and the subscriber has credit.
    pub fn next_batch(&mut self) -> Option<Batch> {
        if self.wants_state {
            return None;
        }
        let mut records = Vec::new();
        let mut bytes = 0;
        let first_seq = self.sent + 1;
        while self.sent < self.durable && self.has_credit() && bytes < BATCH_BYTES {
            let Some(record) = self.waiting.pop_front() else { break };
            let its_bytes = record.payload.len() + RECORD_BYTES;
            self.waiting_bytes -= its_bytes;
            bytes += its_bytes;
            self.sent += 1;
            records.push(record);
        }
        if records.is_empty() && self.sent <= self.durable_told {
            return None;
        }
        self.durable_told = self.sent;
        Some(Batch { first_seq, records, durable_seq: self.sent })
    }

    #[must_use]
    pub fn sign_of_life(&self) -> Batch {
        Batch { first_seq: self.sent + 1, records: Vec::new(), durable_seq: self.durable_told }
    }

    /// The job's exit status, once everything before it was sent.
    #[must_use]
    pub fn take_ended(&mut self) -> Option<u8> {
        if self.wants_state || !self.waiting.is_empty() { None } else { self.ended.take() }
    }
}
