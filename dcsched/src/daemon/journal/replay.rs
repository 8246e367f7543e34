//! Rebuilds the scheduler's state from a snapshot and records.

use super::aux_state::AuxiliaryJournalState;
use super::pieces::PieceAssembler;
use super::records;
use crate::daemon::error::DaemonError;
use crate::daemon::jobs::spec::spec_from_bytes;
use dc_model::cluster::ClusterRecord;
use dc_model::codec::DecodeError;
use dcsched_accounting::record::CLOSING_RECORD_KINDS;
use dcsched_core::cluster::{self, Cluster};
use dcsched_store::{JournalRecordRef, RecoveredRecords};
use std::path::Path;

pub struct JournalReplay {
    pub core: Cluster,
    pub aux_state: AuxiliaryJournalState,
    assembler: PieceAssembler,
    /// Whether a closing record waits for the decision with which it takes effect.
    has_open_closing: bool,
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
        let mut replay =
            Self { core, aux_state, assembler: PieceAssembler::default(), has_open_closing: false };
        records.iter().try_for_each(|record| replay.apply_record(record).map(drop)).map_err(broken)?;
        Ok(replay)
    }

    /// Applies the next record, and returns the decision that it completes. An error names the record.
    pub fn apply_record(&mut self, record: JournalRecordRef<'_>) -> Result<Option<ClusterRecord>, String> {
        let decision = self
            .read_record(record)
            .map_err(|error| format!("record {} cannot be decoded: {error}", record.seq))?;
        let Some(decision) = decision else { return Ok(None) };
        self.aux_state.on_decision(&decision);
        self.aux_state.add_to_history(&decision, &self.core);
        self.core
            .replay(&decision, spec_from_bytes)
            .map_err(|error| format!("record {}: {error}", record.seq))?;
        Ok(Some(decision))
    }

    /// Applies an auxiliary record, or decodes a decision, once its last piece has come.
    fn read_record(&mut self, record: JournalRecordRef<'_>) -> Result<Option<ClusterRecord>, DecodeError> {
        let Some(whole) = self.assembler.push(record.kind, record.payload)? else { return Ok(None) };
        self.aux_state.on_record(whole.kind, &whole.payload)?;
        if !records::is_decision(whole.kind) {
            self.has_open_closing |= CLOSING_RECORD_KINDS.contains(&whole.kind);
            return Ok(None);
        }
        self.has_open_closing = false;
        records::decode(whole.kind, &whole.payload).map(Some)
    }

    /// Whether the replay has read only some of the records of a decision. A snapshot would lose them.
    #[must_use]
    pub fn has_partial_decision(&self) -> bool {
        self.assembler.has_partial_record() || self.has_open_closing
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dcsched_accounting::record::AccountingRecord;

    #[test]
    fn a_closing_record_is_partial_until_its_decision() {
        let mut replay = JournalReplay {
            core: Cluster::new(cluster::ClusterConfig::default()),
            aux_state: AuxiliaryJournalState::default(),
            assembler: PieceAssembler::default(),
            has_open_closing: false,
        };
        let clock = AccountingRecord::Clock(Default::default()).encode();
        let closing = AccountingRecord::Closing(vec![Default::default()]).encode();
        let decision = records::encode(&ClusterRecord::LeaseTold { lease_ns: 1 }).remove(0);
        for ((kind, payload), is_partial) in
            [(&clock, false), (&closing, true), (&clock, true), (&decision, false)]
        {
            replay.apply_record(JournalRecordRef { seq: 1, epoch: 1, kind: *kind, payload }).unwrap();
            assert_eq!(replay.has_partial_decision(), is_partial, "after type {kind}");
        }
    }
}
