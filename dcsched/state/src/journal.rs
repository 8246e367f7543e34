//! How far the journal is written and synced, and the queue for anything that waits for a sync.

use crate::action::ClusterAction;
use dc_model::Tick;
use dc_model::cluster::ClusterRecord;
use std::collections::VecDeque;

#[derive(Default, Debug)]
pub struct JournalCursor {
    /// The sequence number of the last record.
    seq: u64,
    durable_seq: u64,
    sync_requested_seq: u64,
    /// A record that is not yet durable, and since when it waits. It measures the duration of a sync.
    sync_in_flight: Option<(u64, Tick)>,
    last_sync_ns: u64,
    /// On a full disk only job ends and cancels are journalled.
    is_disk_full: bool,
}

impl JournalCursor {
    pub fn seq(&self) -> u64 {
        self.seq
    }

    pub fn is_durable(&self, seq: u64) -> bool {
        seq <= self.durable_seq
    }

    pub fn is_all_durable(&self) -> bool {
        self.is_durable(self.seq)
    }

    pub fn last_sync_ns(&self) -> u64 {
        self.last_sync_ns
    }

    pub fn has_disk_space(&self) -> bool {
        !self.is_disk_full
    }

    pub fn set_disk_space(&mut self, has_space: bool) {
        self.is_disk_full = !has_space;
    }

    /// Continues a journal whose records up to this one are durable.
    pub fn set_last_seq(&mut self, seq: u64) {
        self.seq = seq;
        self.durable_seq = seq;
        self.sync_requested_seq = seq;
    }

    /// Appends a record that has been applied. `job_seq` is its number among a job's own decisions, or 0.
    pub fn append(&mut self, record: ClusterRecord, job_seq: u64, out: &mut Vec<ClusterAction>) {
        self.seq += 1;
        out.push(ClusterAction::Append { seq: self.seq, job_seq, record });
    }

    pub fn request_sync(&mut self, out: &mut Vec<ClusterAction>) {
        self.request_sync_of(self.seq, out);
    }

    /// Requests a sync, unless one that covers this record has been requested.
    pub fn request_sync_of(&mut self, seq: u64, out: &mut Vec<ClusterAction>) {
        if self.sync_requested_seq < seq {
            self.sync_requested_seq = self.seq;
            out.push(ClusterAction::Sync);
        }
    }

    pub fn start_timing_sync(&mut self, now: Tick) {
        if !self.is_all_durable() {
            self.sync_in_flight.get_or_insert((self.seq, now));
        }
    }

    pub fn on_durable(&mut self, now: Tick, seq: u64) {
        self.durable_seq = self.durable_seq.max(seq);
        if let Some((_, since)) = self.sync_in_flight.take_if(|(last, _)| *last <= seq) {
            self.last_sync_ns = now.saturating_sub(since);
        }
    }
}

/// Things that each wait for a record to become durable, in the order of those records.
#[derive(Debug)]
pub struct AfterSync<T> {
    waiting: VecDeque<(u64, T)>,
}

impl<T> Default for AfterSync<T> {
    fn default() -> Self {
        Self { waiting: VecDeque::new() }
    }
}

impl<T> AfterSync<T> {
    pub fn push(&mut self, seq: u64, item: T) {
        let at = self.waiting.partition_point(|(other, _)| *other <= seq);
        self.waiting.insert(at, (seq, item));
    }

    pub fn pop_durable(&mut self, journal: &JournalCursor) -> Option<T> {
        let (seq, _) = self.waiting.front()?;
        if !journal.is_durable(*seq) {
            return None;
        }
        let (_, item) = self.waiting.pop_front()?;
        Some(item)
    }

    /// The last record that anything waits for, or 0.
    pub fn last_seq(&self) -> u64 {
        match self.waiting.back() {
            Some((seq, _)) => *seq,
            None => 0,
        }
    }

    /// The record that the first matching item waits for.
    pub fn seq_of(&self, matches: impl Fn(&T) -> bool) -> Option<u64> {
        let (seq, _) = self.waiting.iter().find(|(_, item)| matches(item))?;
        Some(*seq)
    }

    pub fn retain(&mut self, keeps: impl Fn(&T) -> bool) {
        self.waiting.retain(|(_, item)| keeps(item));
    }
}
