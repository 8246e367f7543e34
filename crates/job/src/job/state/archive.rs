//! An ended job: its state machine is dropped, and its state is kept as the bytes that snapshots and subscribers get.

use super::durable::{DurableJobState, JobPhase};
use dc_model::codec::{ByteReader, ByteWriter, DecodeError};
use std::sync::Arc;

/// The archived state of a job that has ended.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ArchivedJobState {
    pub status: u8,
    pub seq: u64,
    pub subtasks: u32,
    bytes: Arc<[u8]>,
}

impl ArchivedJobState {
    /// Archives a state; `None` if the job has not ended.
    #[must_use]
    pub fn from_durable(durable: &DurableJobState) -> Option<Self> {
        let JobPhase::Ended(status) = durable.phase else { return None };
        let w = &mut ByteWriter::new();
        durable.encode(w);
        Some(Self {
            status,
            seq: durable.seq,
            subtasks: durable.subtasks.len() as u32,
            bytes: std::mem::take(&mut w.bytes).into(),
        })
    }

    /// The job's state, as [`DurableJobState::encode`] writes it.
    #[must_use]
    pub fn bytes(&self) -> &Arc<[u8]> {
        &self.bytes
    }

    /// Decodes the archived state.
    ///
    /// # Errors
    /// Never, for bytes made by [`ArchivedJobState::from_durable`].
    pub fn decode(&self) -> Result<DurableJobState, DecodeError> {
        DurableJobState::decode(&mut ByteReader::new(&self.bytes))
    }
}
