//! A standby's copy of the leader's state: the journal, the state in memory, the accounting database and the key files.

use crate::daemon::replication::keys::ReplicatedKeyFiles;
use crate::daemon::replication::log::EtcdLogEntry;
use crate::daemon::{
    DaemonError, DaemonSettings, JournalReplay, UnwrittenJobs, format_db_error, is_snapshot_due,
    store_options,
};
use dc_model::Record;
use dc_model::cluster::ClusterRecord;
use dcsched_accounting::database::AccountingDbError;
use dcsched_accounting::record;
use dcsched_accounting::record::AccountingRecord;
use dcsched_core::failover::{JournalPosition, LocalJournalState};
use dcsched_store::{FailoverMembership, JournalRecordRef, StoreError, StoreReplica};
use std::path::PathBuf;
use std::sync::Arc;
use tracing::{info, warn};

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum AppendOutcome {
    Complete,
    /// A record needs the accounting database, which another process has locked. Only the records before it are stored.
    DatabaseLocked,
}

pub struct StandbyState {
    pub replica: StoreReplica,
    pub replay: JournalReplay,
    pub keys: ReplicatedKeyFiles,
    pub snapshot_bytes: u64,
    accounting_db: PathBuf,
    history_bytes_max: u64,
}

impl StandbyState {
    pub fn open(settings: &DaemonSettings) -> Result<Self, DaemonError> {
        let opened =
            StoreReplica::open_on(Arc::new(dc_sys::files::RealDisk), &settings.state, store_options());
        let (replica, recovered) = opened.map_err(|error| match error {
            StoreError::NotInitialized { dir } => DaemonError::Startup(format!(
                "{} has no state: a new member gets it by dcsched restore --standby, a new cluster by dcsched init",
                dc_sys::files::escaped(&dir)
            )),
            error => DaemonError::Startup(error.to_string()),
        })?;
        if replica.membership().is_some() {
            // A leader would make a new key, which no node trusts.
            dc_net::KeyPair::read(&settings.key).map_err(|error| DaemonError::Startup(error.to_string()))?;
        }
        recovered.warnings.iter().for_each(|note| warn!("{note}"));
        let replay = JournalReplay::from_snapshot(
            settings.core,
            &settings.state,
            &recovered.state,
            &recovered.records,
        )?;
        let mut keys =
            ReplicatedKeyFiles::open(settings).map_err(|error| DaemonError::Startup(error.to_string()))?;
        recovered.records.iter().for_each(|record| keys.on_stored(record.kind, record.payload));
        let snapshot_bytes = recovered.state.len() as u64;
        Ok(Self {
            replica,
            replay,
            keys,
            snapshot_bytes,
            accounting_db: settings.accounting_db.clone(),
            history_bytes_max: settings.history_bytes_max,
        })
    }

    pub fn local_journal_state(&self) -> LocalJournalState {
        let (epoch, record) = self.replica.last_position();
        let position = JournalPosition { epoch, record };
        let membership = self.replica.membership();
        let run_id = match membership {
            Some(membership) if membership.epoch == epoch => membership.run,
            _ => 0,
        };
        LocalJournalState {
            cluster: self.replica.cluster().0,
            position,
            run_id,
            is_member: membership.is_some(),
        }
    }

    /// Marks the state directory as belonging to a fail-over member, in this `epoch` and leader's `run`.
    pub fn mark_as_member(&mut self, epoch: u32, run: u64) -> Result<(), StoreError> {
        self.replica.set_membership(Some(FailoverMembership { epoch, run }))
    }

    /// Applies and stores the journal records of consecutive etcd log entries of one epoch, skipping the first
    /// `overlap` records. The accounting database and the key files are written first, so that a crash repeats their
    /// changes and never skips them.
    pub fn append(&mut self, entries: &[EtcdLogEntry], overlap: usize) -> Result<AppendOutcome, DaemonError> {
        let mut outcome = AppendOutcome::Complete;
        let Some(EtcdLogEntry { span, .. }) = entries.first() else { return Ok(outcome) };
        let epoch = span.end.position.epoch;
        self.mark_as_member(epoch, span.run_id)?;
        let all = entries.iter().flat_map(|entry| &entry.records).skip(overlap);
        let records = all.map(|(kind, payload)| (*kind, &payload[..]));
        let mut applied = 0;
        for (seq, (kind, payload)) in (self.local_journal_state().position.record + 1..).zip(records.clone())
        {
            match self.mirror_accounting_write(kind, payload) {
                Ok(()) => applied += 1,
                Err(error) if error.is_locked() => {
                    outcome = AppendOutcome::DatabaseLocked;
                    break;
                }
                Err(error) => {
                    return Err(DaemonError::System(format_db_error("write", &self.accounting_db, &error)));
                }
            }
            self.keys.apply(kind, payload).map_err(DaemonError::System)?;
            let decision =
                self.replay.apply_record(JournalRecordRef { seq, epoch, kind, payload }).map_err(|why| {
                    DaemonError::Startup(format!(
                        "the leader's {why}: if the leader is newer, upgrade this dcsched"
                    ))
                })?;
            if let Some(ClusterRecord::Job { job, record: Record::Ended { .. } }) = decision {
                self.replay.core.shrink_replayed_job(job);
            }
        }
        if applied > 0 {
            self.replica.append(epoch, records.take(applied))?;
        }
        self.replica.warnings.drain(..).for_each(|note| warn!("{note}"));
        Ok(outcome)
    }

    /// If the record says that the leader has written ended jobs to its accounting database, writes the same jobs to
    /// this standby's.
    fn mirror_accounting_write(&self, kind: u16, payload: &[u8]) -> Result<(), AccountingDbError> {
        if !record::ACCOUNTING_RECORD_KINDS.contains(&kind) {
            return Ok(());
        }
        let Ok(AccountingRecord::Booked { count }) = AccountingRecord::decode(kind, payload) else {
            return Ok(());
        };
        let closed = UnwrittenJobs::oldest(&self.replay.aux_state, count as usize, self.history_bytes_max);
        closed.write(&self.accounting_db)
    }

    pub fn maybe_snapshot(&mut self) {
        let is_whole = !self.replay.has_partial_decision() && !self.keys.has_partial_change();
        if !is_whole || !is_snapshot_due(self.replica.tail_bytes(), self.snapshot_bytes) {
            return;
        }
        let state = self.replay.aux_state.append_to_snapshot(self.replay.core.tables().snapshot());
        self.snapshot_bytes = state.len() as u64;
        match self.replica.snapshot(&state) {
            Ok(done) => info!(number = done.number, record = done.seq, "snapshot"),
            Err(error) => warn!("cannot write a snapshot: {error}"),
        }
    }
}
