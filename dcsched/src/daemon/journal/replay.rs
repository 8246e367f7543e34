//! Rebuilds the scheduler's state from a snapshot and records.

use super::aux_state::AuxiliaryJournalState;
use super::records::DecisionAssembler;
use crate::daemon::DaemonError;
use crate::daemon::requests::submission::spec_from_bytes;
use dc_model::cluster::ClusterRecord;
use dcsched_core::cluster::{self, Cluster};
use dcsched_store::{JournalRecordRef, RecoveredRecords};
use std::path::Path;

pub struct JournalReplay {
    pub core: Cluster,
    pub aux_state: AuxiliaryJournalState,
    assembler: DecisionAssembler,
}

impl JournalReplay {
    /// Replays a snapshot's state and the records after it. `dir` is named in errors.
    pub fn from_snapshot(
        config: cluster::ClusterConfig,
        dir: &Path,
        state: &[u8],
        records: &RecoveredRecords,
    ) -> Result<Self, DaemonError> {
        let broken = |what: String| DaemonError::Startup(format!("{}: {what}", dir.display()));
        let unreadable = |error| broken(format!("the snapshot cannot be decoded: {error}"));
        let (state, aux_state) = AuxiliaryJournalState::split_snapshot(state).map_err(unreadable)?;
        let core = Cluster::from_snapshot(config, state, &mut spec_from_bytes)
            .map_err(unreadable)?
            .with_spec_decoder(spec_from_bytes)
            .with_job_name_reader(dc_spool::job::decode_name)
            .with_job_renamer(dc_spool::job::reencode_with_name)
            .with_record_shortener(dc_spool::job::strip_lists);
        let mut replay = Self { core, aux_state, assembler: DecisionAssembler::default() };
        records.iter().try_for_each(|record| replay.apply_record(record).map(drop)).map_err(broken)?;
        Ok(replay)
    }

    /// Applies the next record, and returns the decision that it completes. An error names the record.
    pub fn apply_record(&mut self, record: JournalRecordRef<'_>) -> Result<Option<ClusterRecord>, String> {
        let decision = self
            .aux_state
            .on_record(record.kind, record.payload)
            .and_then(|()| self.assembler.push(record))
            .map_err(|error| format!("record {} cannot be decoded: {error}", record.seq))?;
        let Some(decision) = decision else { return Ok(None) };
        self.aux_state.on_decision(&decision);
        self.aux_state.add_to_history(&decision, &self.core);
        self.core
            .replay(&decision, spec_from_bytes)
            .map_err(|error| format!("record {}: {error}", record.seq))?;
        Ok(Some(decision))
    }

    /// Whether the replay has read only some of the records of a decision that is split into pieces. A snapshot taken
    /// now would lose them.
    #[must_use]
    pub fn has_partial_decision(&self) -> bool {
        self.assembler.has_partial_submission()
    }
}
