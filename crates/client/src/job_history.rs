//! Reads the records in the history of a cluster's job.

use dc_model::Record;
use dc_model::cluster::query::history::JobHistoryRecords;
use dc_model::codec::{ByteReader, DecodeError};
use dc_model::job::JobRecord;

/// A job's description and decisions.
#[derive(Clone, Debug)]
pub struct RecordedJob {
    /// Has the command, directory, stream files and blocks; [`JobRecord::submitted_script`] gives a script's text.
    pub record: JobRecord,
    /// The job's decisions from the first on, with times on the scheduler's axis.
    pub decisions: Vec<Record>,
    /// Whether later decisions are missing.
    pub is_truncated: bool,
    /// If so, the job's latest state for [`crate::replica::JobReplica::restore_snapshot`]; empty if it was too large.
    pub state: Vec<u8>,
    /// Node names by number.
    pub nodes: Vec<(u32, String)>,
}

impl RecordedJob {
    pub fn decode(records: JobHistoryRecords) -> Result<Self, DecodeError> {
        let JobHistoryRecords { job_record, decisions: bytes, is_truncated, state, nodes } = records;
        let record = dc_spool::job::decode(&job_record).map_err(|_| DecodeError::Invalid("job record"))?;
        let (r, mut decisions) = (&mut ByteReader::new(&bytes), Vec::new());
        while !r.rest().is_empty() {
            decisions.push(dc_spool::journal::from_payload(r.u16()?, r.bytes()?)?);
        }
        Ok(Self { record, decisions, is_truncated, state, nodes })
    }
}
