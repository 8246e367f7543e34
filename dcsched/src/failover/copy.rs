//! A standby's copy of the leader's state: the journal, the state in memory, the accounting database and the key files.

use super::keys::KeyFiles;
use super::log::Entry;
use crate::daemon::{Failed, Replay, Settings, books, is_snapshot_due, store_options};
use dc_model::Record;
use dc_model::cluster::ClusterRecord;
use dcsched_accounting::note::{self, Note};
use dcsched_core::failover::{Own, Position};
use dcsched_store::{Membership, RecordRef, Replica, StoreError};
use std::path::PathBuf;
use std::sync::Arc;
use tracing::{info, warn};

pub struct StateCopy {
    pub replica: Replica,
    pub replay: Replay,
    pub keys: KeyFiles,
    pub snapshot_bytes: u64,
    books: PathBuf,
}

impl StateCopy {
    pub fn open(settings: &Settings) -> Result<Self, Failed> {
        let opened = Replica::open_on(Arc::new(dc_sys::files::Linux), &settings.state, store_options());
        let (replica, recovered) = opened.map_err(|error| match error {
            StoreError::NotMade { dir } => Failed::Begin(format!(
                "{} has no state: a new member gets it by dcsched restore --standby, a new cluster by dcsched init",
                dc_sys::files::shown(&dir)
            )),
            error => Failed::Begin(error.to_string()),
        })?;
        if replica.membership().is_some() {
            // A leader would make a new key, which no node trusts.
            dc_net::KeyPair::read(&settings.key).map_err(|error| Failed::Begin(error.to_string()))?;
        }
        recovered.notes.iter().for_each(|note| warn!("{note}"));
        let replay = Replay::of(settings.core, &settings.state, &recovered.state, &recovered.records)?;
        let mut keys = KeyFiles::open(settings).map_err(|error| Failed::Begin(error.to_string()))?;
        recovered.records.iter().for_each(|record| keys.on_stored(record.kind, record.payload));
        let snapshot_bytes = recovered.state.len() as u64;
        Ok(Self { replica, replay, keys, snapshot_bytes, books: settings.books.clone() })
    }

    pub fn own(&self) -> Own {
        let (epoch, record) = self.replica.end();
        let at = Position { epoch, record };
        let membership = self.replica.membership();
        let run = membership.filter(|it| it.epoch == epoch).map_or(0, |it| it.run);
        Own { cluster: self.replica.cluster().0, at, run, is_member: membership.is_some() }
    }

    /// Marks the directory as a member's, in this epoch of this leader.
    pub fn join(&mut self, epoch: u32, run: u64) -> Result<(), StoreError> {
        self.replica.set_membership(Some(Membership { epoch, run }))
    }

    /// Applies and stores the records of consecutive entries of one epoch, skipping the first `overlap`. The accounting
    /// database and the keys are written first, so that a crash repeats their changes and never skips them.
    pub fn append(&mut self, entries: &[Entry], overlap: usize) -> Result<(), Failed> {
        let Some(Entry { span, .. }) = entries.first() else { return Ok(()) };
        let epoch = span.end.at.epoch;
        self.join(epoch, span.run)?;
        let all = entries.iter().flat_map(|entry| &entry.records).skip(overlap);
        let records = all.map(|(kind, payload)| (*kind, &payload[..]));
        for (seq, (kind, payload)) in (self.own().at.record + 1..).zip(records.clone()) {
            self.book(kind, payload)?;
            self.keys.apply(kind, payload).map_err(Failed::System)?;
            let decision = self.replay.push(RecordRef { seq, epoch, kind, payload }).map_err(|why| {
                Failed::Begin(format!("the leader's {why}: if the leader is newer, upgrade this dcsched"))
            })?;
            if let Some(ClusterRecord::Job { job, record: Record::Ended { .. } }) = decision {
                self.replay.core.shrink_replayed(job);
            }
        }
        self.replica.append(epoch, records)?;
        self.replica.notes.drain(..).for_each(|note| warn!("{note}"));
        Ok(())
    }

    /// Writes the ended jobs that the leader has written to its own database.
    fn book(&self, kind: u16, payload: &[u8]) -> Result<(), Failed> {
        let Some(Ok(Note::Booked { count })) =
            note::KINDS.contains(&kind).then(|| Note::decode(kind, payload))
        else {
            return Ok(());
        };
        let closed: Vec<_> = self.replay.noted.ledger.closed().iter().take(count as usize).cloned().collect();
        books::write(&self.books, &closed).map_err(Failed::System)
    }

    pub fn maybe_snapshot(&mut self) {
        let is_whole = !self.replay.is_amid_decision() && !self.keys.is_amid_change();
        if !is_whole || !is_snapshot_due(self.replica.tail_bytes(), self.snapshot_bytes) {
            return;
        }
        let state = self.replay.noted.after(self.replay.core.state());
        self.snapshot_bytes = state.len() as u64;
        match self.replica.snapshot(&state) {
            Ok(done) => info!(number = done.number, record = done.seq, "snapshot"),
            Err(error) => warn!("cannot write a snapshot: {error}"),
        }
    }
}
