//! One follower of one job: what it was sent, its backlog, and its credit. Only what is on disk is sent, so
//! that no crash takes back what a follower has.

use dc_model::JobUuid;
use dc_model::cluster::client::RecordBytes;
use std::collections::VecDeque;

/// The most decisions sent without an acknowledgement.
pub const AHEAD_MAX: u64 = 65_536;
/// The longest backlog of a follower, in bytes; beyond it the backlog is dropped.
pub const BACKLOG_BYTES_MAX: usize = 4 << 20;
/// Bytes after which a batch is full.
const BATCH_BYTES: usize = 1 << 20;
/// Memory of a record beside its payload, in bytes.
pub const RECORD_BYTES: usize = 48;

/// One follower of one job.
#[derive(Debug)]
pub struct Follower {
    pub uuid: JobUuid,
    /// It may be asked to merge.
    pub may_merge: bool,
    /// It only watches, and does not count as a command of the job.
    pub is_passive: bool,
    /// Nothing is sent before this record of the journal is on disk: the state it starts from waits for it too.
    pub ready_at: u64,
    /// The last decision that it was sent.
    pub(super) sent: u64,
    /// The last decision that it has acknowledged.
    pub(super) taken: u64,
    pub(super) waiting: VecDeque<RecordBytes>,
    pub(super) waiting_bytes: usize,
    /// The last decision of the job on disk.
    pub(super) durable: u64,
    /// The last decision that it was told is on disk.
    durable_told: u64,
    /// Its backlog was dropped: it needs the whole state.
    pub wants_state: bool,
    pub(super) ended: Option<u8>,
}

/// A batch for a follower.
#[derive(Debug, PartialEq, Eq)]
pub struct Batch {
    /// The number of the first decision in it.
    pub first_seq: u64,
    pub records: Vec<RecordBytes>,
    /// All decisions up to this one are on disk.
    pub durable_seq: u64,
}

impl Follower {
    /// A follower that has all decisions up to `have`.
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

    /// Whether it has acknowledged enough to be sent more.
    #[must_use]
    pub fn has_credit(&self) -> bool {
        self.sent.saturating_sub(self.taken) < AHEAD_MAX
    }

    /// It was sent the state as of decision `seq`.
    pub fn on_state(&mut self, seq: u64, ready_at: u64) {
        (self.sent, self.taken, self.wants_state) = (seq, seq, false);
        (self.ready_at, self.durable_told) = (ready_at, 0);
    }

    /// It acknowledges all decisions up to `seq`.
    pub fn on_window(&mut self, seq: u64) {
        // Never more than it was sent, whatever it claims.
        self.taken = self.taken.max(seq.min(self.sent));
    }

    /// The next batch, if there is news and the follower has credit.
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

    /// An empty batch, as a keep-alive.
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
