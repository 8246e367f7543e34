//! Rebuilds the scheduler's state from a snapshot and records.

use super::Failed;
use super::noted::Noted;
use super::records::Assembler;
use super::submission::spec_of_bytes;
use dc_model::cluster::ClusterRecord;
use dcsched_core::cluster::{self, Cluster};
use dcsched_store::{RecordRef, Records};
use std::path::Path;

pub struct Replay {
    pub core: Cluster,
    pub noted: Noted,
    assembler: Assembler,
}

impl Replay {
    /// Replays a snapshot's state and the records after it. `dir` is named in errors.
    pub fn of(config: cluster::Config, dir: &Path, state: &[u8], records: &Records) -> Result<Self, Failed> {
        let broken = |what: String| Failed::Begin(format!("{}: {what}", dir.display()));
        let unreadable = |error| broken(format!("the snapshot cannot be decoded: {error}"));
        let (state, noted) = Noted::split(state).map_err(unreadable)?;
        let core = Cluster::state_from_bytes(config, state, &mut spec_of_bytes)
            .map_err(unreadable)?
            .with_specs(spec_of_bytes)
            .with_names(dc_spool::job::name_of)
            .with_rename(dc_spool::job::renamed)
            .with_short_records(dc_spool::job::shorten);
        let mut replay = Self { core, noted, assembler: Assembler::default() };
        records.iter().try_for_each(|record| replay.push(record).map(drop)).map_err(broken)?;
        Ok(replay)
    }

    /// Applies the next record, and returns the decision that it completes. An error names the record.
    pub fn push(&mut self, record: RecordRef<'_>) -> Result<Option<ClusterRecord>, String> {
        let decision = self
            .noted
            .on_record(record.kind, record.payload)
            .and_then(|()| self.assembler.push(record))
            .map_err(|error| format!("record {} cannot be decoded: {error}", record.seq))?;
        let Some(decision) = decision else { return Ok(None) };
        self.noted.on_decision(&decision);
        self.core
            .replay(&decision, spec_of_bytes)
            .map_err(|error| format!("record {}: {error}", record.seq))?;
        Ok(Some(decision))
    }

    /// Whether only some pieces of a decision have been read. A snapshot would lose them.
    #[must_use]
    pub fn is_amid_decision(&self) -> bool {
        self.assembler.has_pieces()
    }
}
