//! The store as the daemon uses it: decisions are appended strictly in order, whatever the disk does, and
//! durability is reported in the core's numbers.
//!
//! The core numbers decisions; the store numbers records. Where a long submission is several records these differ, so
//! each decision's last record is kept until it is durable.

pub(super) mod aux_state;
pub(super) mod open;
pub mod pieces;
pub mod records;
pub(super) mod replay;

use crate::daemon::clock;
use crate::daemon::error::DaemonError;
use aux_state::AuxiliaryJournalState;
use aux_state::notifications::PendingNotifications;
use dc_model::cluster::{ClusterRecord, SchedulerPosition};
use dcsched_accounting::history::JobHistories;
use dcsched_core::cluster::Cluster;
use dcsched_store::{AppendError, AppendPriority, JournalStore, SnapshotError, StoreError, StoreProgress};
use std::collections::{BTreeMap, VecDeque};
use std::os::fd::BorrowedFd;
use tracing::{debug, info, warn};

/// A snapshot is due when the records to replay reach [`SNAPSHOT_TAIL_FACTOR`] times the size of the state, clamped to
/// these bounds, and never before they reach the size of the state.
const SNAPSHOT_TAIL_BYTES_MIN: u64 = 16 << 20;
const SNAPSHOT_TAIL_BYTES_MAX: u64 = 64 << 20;
/// A snapshot is due when the journal since the last one is this many times the size of the state. A queued job takes
/// far fewer bytes in the state than in the journal, but about as long to write.
const SNAPSHOT_TAIL_FACTOR: u64 = 4;

/// Clients' messages are not read while this many bytes of records wait for the journal store.
const PAUSE_CLIENTS_BACKLOG_BYTES: usize = 4 << 20;
/// Nodes' messages are not read either while this many bytes of records wait for the journal store. Below that, leases
/// are renewed however slow the disk is. Allows for the largest submission.
const PAUSE_ALL_BACKLOG_BYTES: usize = (64 << 20) + dc_model::cluster::SUBMIT_BYTES_MAX;

/// Limit on one user's job submissions that are not durable yet. Other users' records are synced with them.
const UNSYNCED_JOBS_MAX: usize = 64;
/// Limit on the job submissions that are not durable yet while only one user is connected; replaces
/// [`UNSYNCED_JOBS_MAX`].
const SOLE_USER_UNSYNCED_JOBS_MAX: usize = 512;

pub(crate) fn is_snapshot_due(tail_bytes: u64, snapshot_bytes: u64) -> bool {
    let due = snapshot_bytes.saturating_mul(SNAPSHOT_TAIL_FACTOR);
    tail_bytes > due.clamp(SNAPSHOT_TAIL_BYTES_MIN, SNAPSHOT_TAIL_BYTES_MAX).max(snapshot_bytes)
}

/// A record that the store has not accepted yet.
#[derive(Debug)]
struct QueuedJournalRecord {
    kind: u16,
    payload: Vec<u8>,
    /// The decision whose last record this is.
    completes: Option<u64>,
}

/// Which peers are not read for now, because the disk is behind.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum JournalBackpressure {
    Off,
    Clients,
    All,
}

#[derive(Debug, Default)]
pub struct JournalUpdate {
    /// All decisions up to this one are on disk.
    pub durable_decision: Option<u64>,
    /// Whether the disk has space for new work, if that has changed.
    pub has_space: Option<bool>,
}

#[derive(Debug)]
pub struct SchedulerJournal {
    store: JournalStore,
    /// The state outside the core that the records so far amount to.
    aux_state: AuxiliaryJournalState,
    /// The journal position at which this run of dcsched started.
    start: SchedulerPosition,
    /// A node has seen records that this journal lacks.
    is_old_copy: bool,
    /// Records that the store has not taken yet, in order.
    queued: VecDeque<QueuedJournalRecord>,
    queued_bytes: usize,
    /// The last record of each decision that is not durable yet: (record, decision).
    pending_decisions: VecDeque<(u64, u64)>,
    /// The last record of each user's latest submissions.
    submission_marks: BTreeMap<u32, VecDeque<u64>>,
    /// The last record that the store took.
    last_record: u64,
    durable_record: u64,
    /// The last decision that is completely in the store.
    last_decision: u64,
    is_full: bool,
    /// The warning about the exhausted disk reserve has been logged.
    is_exhausted: bool,
    needs_sync: bool,
    tail_bytes: u64,
    snapshot_bytes: u64,
    is_making_snapshot: bool,
}

impl SchedulerJournal {
    /// Wraps an open journal store. `last_record` is the number of the store's last record.
    #[must_use]
    pub fn new(
        store: JournalStore,
        aux_state: AuxiliaryJournalState,
        last_record: u64,
        snapshot_bytes: u64,
    ) -> Self {
        let history = u128::from_le_bytes(store.cluster().0) as u64;
        Self {
            store,
            aux_state,
            start: SchedulerPosition { history, run: clock::now(), record: last_record },
            is_old_copy: false,
            queued: VecDeque::new(),
            queued_bytes: 0,
            pending_decisions: VecDeque::new(),
            submission_marks: BTreeMap::new(),
            last_record,
            durable_record: last_record,
            last_decision: last_record,
            is_full: false,
            is_exhausted: false,
            needs_sync: false,
            tail_bytes: 0,
            snapshot_bytes,
            is_making_snapshot: false,
        }
    }

    /// Returns a descriptor that is readable when [`SchedulerJournal::on_progress`] has an update.
    #[must_use]
    pub fn ready_fd(&self) -> BorrowedFd<'_> {
        self.store.ready_fd()
    }

    #[must_use]
    pub fn epoch(&self) -> u32 {
        self.store.epoch()
    }

    #[must_use]
    pub fn position_at_start(&self) -> SchedulerPosition {
        self.start
    }

    #[must_use]
    pub fn aux_state(&self) -> &AuxiliaryJournalState {
        &self.aux_state
    }

    /// The jobs' histories, whose measurements change between two records.
    pub fn histories_mut(&mut self) -> &mut JobHistories {
        &mut self.aux_state.histories
    }

    /// The pending notifications, whose times of submission are not journalled.
    pub(super) fn notifications_mut(&mut self) -> &mut PendingNotifications {
        &mut self.aux_state.notifications
    }

    /// Whether a node has seen records that this journal lacks.
    #[must_use]
    pub fn is_old_copy(&self) -> bool {
        self.is_old_copy
    }

    pub fn mark_as_old_copy(&mut self) {
        self.is_old_copy = true;
    }

    /// Applies a decision of `core` to the auxiliary state, and appends it to the journal as one or more records.
    pub fn append(
        &mut self,
        decision: u64,
        record: &ClusterRecord,
        core: &Cluster,
    ) -> Result<(), StoreError> {
        self.aux_state.on_decision(record);
        self.aux_state.add_to_history(record, core);
        let records = records::encode(record);
        let last = records.len().saturating_sub(1);
        for (index, (kind, payload)) in records.into_iter().enumerate() {
            self.queued_bytes += payload.len();
            let completes = if index == last { Some(decision) } else { None };
            self.queued.push_back(QueuedJournalRecord { kind, payload, completes });
        }
        if let ClusterRecord::Submitted { uid, .. } = record {
            let mark = self.last_appended_record();
            let marks = self.submission_marks.entry(*uid).or_default();
            marks.push_front(mark);
            marks.truncate(SOLE_USER_UNSYNCED_JOBS_MAX);
        }
        self.flush_queued()
    }

    /// Applies an auxiliary record, one that is no decision of the core, as a replay would, and appends it.
    pub fn append_aux_record(&mut self, (kind, payload): (u16, Vec<u8>)) -> Result<(), DaemonError> {
        if let Err(error) = self.aux_state.on_record(kind, &payload) {
            return Err(DaemonError::System(format!("its own record of type {kind} {error}")));
        }
        for (kind, payload) in pieces::split(kind, payload) {
            self.queued_bytes += payload.len();
            self.queued.push_back(QueuedJournalRecord { kind, payload, completes: None });
        }
        Ok(self.flush_queued()?)
    }

    /// The number of the last record that was appended.
    #[must_use]
    pub fn last_appended_record(&self) -> u64 {
        self.last_record + self.queued.len() as u64
    }

    #[must_use]
    pub fn last_durable_record(&self) -> u64 {
        self.durable_record
    }

    #[must_use]
    pub fn is_durable(&self, mark: u64) -> bool {
        mark <= self.durable_record
    }

    /// Whether a submission would neither wait nor be refused for lack of space.
    #[must_use]
    pub fn can_accept_jobs(&self) -> bool {
        self.has_capacity() && !self.is_full
    }

    /// Moves queued records into the journal store until it accepts no more.
    fn flush_queued(&mut self) -> Result<(), StoreError> {
        while let Some(next) = self.queued.front() {
            let room = if self.is_full { AppendPriority::Reserved } else { AppendPriority::Normal };
            let record = match self.store.append(next.kind, &next.payload, room) {
                Ok(record) => record,
                // Decided before the disk was known to be full, so it may use the reserve; later decisions
                // respect the limit.
                Err(AppendError::Full(error)) if !self.is_full => {
                    warn!("{error}");
                    self.is_full = true;
                    continue;
                }
                Err(AppendError::Full(_) | AppendError::Busy { .. }) => break,
                Err(error @ AppendError::Exhausted { .. }) => {
                    if !std::mem::replace(&mut self.is_exhausted, true) {
                        warn!("{error}; scheduling is paused until then");
                    }
                    break;
                }
                Err(AppendError::Stopped(error)) => return Err(error),
                Err(AppendError::TooLong { bytes }) => {
                    // Impossible: pieces are cut to fit.
                    debug_assert!(false, "a record of {bytes} bytes");
                    break;
                }
            };
            self.needs_sync = true;
            self.last_record = record;
            if let Some(decision) = next.completes {
                self.pending_decisions.push_back((record, decision));
                self.last_decision = decision;
            }
            self.queued_bytes -= next.payload.len();
            self.queued.pop_front();
            self.is_exhausted = false;
        }
        Ok(())
    }

    /// Returns which peers (none, clients or all) must not be read from until the journal has caught up with its
    /// backlog.
    #[must_use]
    pub fn backpressure(&self) -> JournalBackpressure {
        match self.queued_bytes {
            PAUSE_ALL_BACKLOG_BYTES.. => JournalBackpressure::All,
            PAUSE_CLIENTS_BACKLOG_BYTES.. => JournalBackpressure::Clients,
            _ if self.is_exhausted => JournalBackpressure::Clients,
            _ => JournalBackpressure::Off,
        }
    }

    /// Whether new work is refused for lack of space.
    #[must_use]
    pub fn is_full(&self) -> bool {
        self.is_full
    }

    /// Whether a new job can be written without waiting behind others.
    #[must_use]
    pub fn has_capacity(&self) -> bool {
        self.queued.is_empty()
    }

    /// Whether a user's new job can be journalled at once, without exceeding the user's limit on unsynced submissions.
    /// `is_alone` means that no other user is connected.
    #[must_use]
    pub fn has_capacity_for(&self, uid: u32, is_alone: bool) -> bool {
        let share = if is_alone { SOLE_USER_UNSYNCED_JOBS_MAX } else { UNSYNCED_JOBS_MAX };
        let oldest = self.submission_marks.get(&uid).and_then(|marks| marks.get(share - 1));
        let has_used_share = matches!(oldest, Some(mark) if !self.is_durable(*mark));
        self.has_capacity() && !has_used_share
    }

    /// Starts one sync for all appended records. Called once per loop iteration.
    pub fn sync(&mut self) {
        if std::mem::take(&mut self.needs_sync) {
            self.store.sync();
        }
    }

    /// Starts a commit to etcd, even without records.
    pub fn send_heartbeat(&mut self) {
        self.store.sync_with_heartbeat();
    }

    /// Collects the store's progress: durable records, disk space and snapshots.
    ///
    /// # Errors
    /// When the journal has stopped: nothing more will be durable.
    pub fn on_progress(&mut self) -> Result<JournalUpdate, StoreError> {
        let progress: StoreProgress = self.store.progress();
        if let Some(error) = progress.failed {
            return Err(error);
        }
        self.tail_bytes = progress.tail_bytes;
        self.durable_record = progress.durable_seq;
        let mut update = JournalUpdate::default();
        while let Some((record, decision)) = self.pending_decisions.front().copied() {
            if record > progress.durable_seq {
                break;
            }
            update.durable_decision = Some(decision);
            self.pending_decisions.pop_front();
        }
        match (self.is_full, progress.full) {
            (false, Some(error)) => {
                warn!("no new work is accepted, the journal's disk is full: {error}");
                self.is_full = true;
                update.has_space = Some(false);
            }
            // `flush_queued` has found the disk full, but the core does not know yet.
            (true, Some(_)) => update.has_space = Some(false),
            (true, None) => {
                info!("there is space for the journal again");
                self.is_full = false;
                update.has_space = Some(true);
            }
            (false, None) => {}
        }
        match progress.snapshot {
            Some(Ok(done)) => {
                self.is_making_snapshot = false;
                info!(
                    number = done.number,
                    record = done.seq,
                    files_removed = done.files_removed,
                    "snapshot"
                );
            }
            Some(Err(error)) => {
                // The journal continues; the snapshot is retried after more records.
                self.is_making_snapshot = false;
                self.snapshot_bytes = self.snapshot_bytes.saturating_add(self.tail_bytes);
                warn!("cannot write a snapshot: {error}");
            }
            None => {}
        }
        self.flush_queued()?;
        Ok(update)
    }

    /// Starts writing a snapshot, which covers all decisions so far, if one is due.
    pub fn snapshot_if_due(&mut self, core: &Cluster) -> Result<(), StoreError> {
        let is_idle = !self.is_making_snapshot && !self.is_full && self.queued.is_empty();
        if !is_idle || !is_snapshot_due(self.tail_bytes, self.snapshot_bytes) {
            return Ok(());
        }
        let state = self.aux_state.append_to_snapshot(core.tables().snapshot());
        debug!(bytes = state.len(), "a snapshot begins");
        self.snapshot_bytes = state.len() as u64;
        match self.store.snapshot(state, self.last_record) {
            Ok(()) => self.is_making_snapshot = true,
            Err(SnapshotError::Stopped(error)) => return Err(error),
            Err(error) => warn!("cannot write a snapshot: {error}"),
        }
        // No new snapshot starts before this one is reported.
        self.tail_bytes = 0;
        Ok(())
    }

    /// Makes all journal records durable and releases the state directory.
    pub fn close(self) -> Result<(), StoreError> {
        self.store.close()
    }
}
