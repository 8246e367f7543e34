//! One subscriber of one job: its position, backlog and flow-control credit. Only durable decisions are sent, so that a
//! crash cannot revoke what a subscriber has seen.

use dc_model::JobUuid;
use dc_model::cluster::client::EncodedRecord;
use std::collections::VecDeque;

/// Maximum number of a job's decisions sent to a subscriber without an acknowledgement.
pub const UNACKNOWLEDGED_DECISIONS_MAX: u64 = 65_536;
/// A subscriber's backlog is dropped when it exceeds this size.
pub const BACKLOG_BYTES_MAX: usize = 4 << 20;
/// A batch of decisions for a subscriber is full once it has this many bytes.
const DECISION_BATCH_BYTES: usize = 1 << 20;
/// Estimated memory that a queued job record takes in addition to its payload, in bytes.
pub const RECORD_OVERHEAD_BYTES: usize = 48;

/// A client's subscription to one job's decisions.
#[derive(Debug)]
pub struct JobSubscriber {
    pub uuid: JobUuid,
    /// The subscriber counts as an attached client, and may be asked to merge the job's results. Any other only watches:
    /// the job would wait for it in vain.
    pub may_merge: bool,
    /// Nothing is sent, not even the initial state, before this journal record is durable.
    pub ready_at: u64,
    /// The last decision sent to the subscriber.
    pub(crate) sent_seq: u64,
    /// The last decision that the subscriber has acknowledged.
    pub(crate) acked_seq: u64,
    pub(crate) backlog: VecDeque<EncodedRecord>,
    pub(crate) backlog_bytes: usize,
    /// The last decision of the job on disk.
    pub(crate) durable_seq: u64,
    /// The last decision announced to the subscriber as durable.
    announced_durable_seq: u64,
    /// The backlog was dropped, so the subscriber needs the job's whole state.
    pub needs_full_state: bool,
    pub(crate) exit_status: Option<u8>,
}

/// Consecutive decisions of a job, sent to a subscriber in one message.
#[derive(Debug, PartialEq, Eq)]
pub struct DecisionBatch {
    /// Sequence number of the first record.
    pub first_seq: u64,
    pub records: Vec<EncodedRecord>,
    /// All decisions up to this one are on disk.
    pub durable_seq: u64,
}

impl JobSubscriber {
    /// Creates a subscriber that has all decisions up to `have`.
    #[must_use]
    pub fn new(uuid: JobUuid, may_merge: bool, have: u64) -> Self {
        Self {
            uuid,
            may_merge,
            ready_at: 0,
            sent_seq: have,
            acked_seq: have,
            backlog: VecDeque::new(),
            backlog_bytes: 0,
            durable_seq: 0,
            announced_durable_seq: 0,
            needs_full_state: false,
            exit_status: None,
        }
    }

    pub(crate) fn push(&mut self, record: &EncodedRecord) {
        if self.needs_full_state {
            return;
        }
        self.backlog_bytes += record.payload.len() + RECORD_OVERHEAD_BYTES;
        self.backlog.push_back(record.clone());
        if self.backlog_bytes > BACKLOG_BYTES_MAX {
            self.drop_backlog();
        }
    }

    fn drop_backlog(&mut self) {
        self.backlog = VecDeque::new();
        self.backlog_bytes = 0;
        self.needs_full_state = true;
    }

    /// Whether the subscriber has acknowledged enough to be sent more.
    #[must_use]
    pub fn has_credit(&self) -> bool {
        self.sent_seq.saturating_sub(self.acked_seq) < UNACKNOWLEDGED_DECISIONS_MAX
    }

    /// Records that the job's state as of decision `seq` was sent.
    pub fn on_state_sent(&mut self, seq: u64, ready_at: u64) {
        self.sent_seq = seq;
        self.acked_seq = seq;
        self.needs_full_state = false;
        self.ready_at = ready_at;
        self.announced_durable_seq = 0;
    }

    /// Records the acknowledgement of all decisions up to `seq`.
    pub fn on_ack(&mut self, seq: u64) {
        // A subscriber cannot acknowledge more than it was sent.
        self.acked_seq = self.acked_seq.max(seq.min(self.sent_seq));
    }

    /// Returns the next batch, if there is something new and the subscriber has credit.
    pub fn next_batch(&mut self) -> Option<DecisionBatch> {
        if self.needs_full_state {
            return None;
        }
        let mut records = Vec::new();
        let mut bytes = 0;
        let first_seq = self.sent_seq + 1;
        while self.sent_seq < self.durable_seq && self.has_credit() && bytes < DECISION_BATCH_BYTES {
            let Some(record) = self.backlog.pop_front() else { break };
            let record_bytes = record.payload.len() + RECORD_OVERHEAD_BYTES;
            self.backlog_bytes -= record_bytes;
            bytes += record_bytes;
            self.sent_seq += 1;
            records.push(record);
        }
        if records.is_empty() && self.sent_seq <= self.announced_durable_seq {
            return None;
        }
        self.announced_durable_seq = self.sent_seq;
        Some(DecisionBatch { first_seq, records, durable_seq: self.sent_seq })
    }

    #[must_use]
    pub fn keep_alive_batch(&self) -> DecisionBatch {
        DecisionBatch {
            first_seq: self.sent_seq + 1,
            records: Vec::new(),
            durable_seq: self.announced_durable_seq,
        }
    }

    /// Takes the job's exit status for sending, but only once the subscriber has been sent all earlier decisions.
    #[must_use]
    pub fn take_exit_status(&mut self) -> Option<u8> {
        if self.needs_full_state || !self.backlog.is_empty() { None } else { self.exit_status.take() }
    }
}
