//! The directory that `ls`, `verify` and `dump` inspect: the spool of a job or of a standalone kernel.

use super::CliError;
use dc_model::JobUuid;
use dc_model::job::JobRecord;
use dc_spool::header::{RecordFileHeader, RecordFileKind};
use dc_spool::job::{self, JobRecordError};
use dc_spool::journal::{self, JournalScan};
use dc_spool::kernel::standalone_job_uuid;
use dc_spool::layout;
use dc_sys::files::OpenDir;
use std::path::Path;

pub struct InspectedSpool {
    pub dir: OpenDir,
    /// The job that the files belong to; all zero if no readable file names it.
    pub uuid: JobUuid,
    pub kind: InspectedSpoolKind,
}

pub enum InspectedSpoolKind {
    Job(Box<JobRecord>),
    /// A job's directory whose job record is damaged.
    Damaged(JobRecordError),
    /// The spool of a kernel run without dcrun.
    Standalone,
}

impl InspectedSpool {
    /// Opens the directory; fails if it is not a spool.
    pub fn open(path: &Path) -> Result<Self, CliError> {
        let dir = OpenDir::open(path)?;
        match job::load(&dir) {
            Ok(mut record) => {
                if record.options.is_dynamic() {
                    let records = journal::read_until_error(&dir, record.uuid).replay.records;
                    dc_domain::apply_block_splits(
                        &mut record,
                        records.iter().filter_map(|it| it.1.block_split()),
                    );
                }
                Ok(Self { dir, uuid: record.uuid, kind: InspectedSpoolKind::Job(Box::new(record)) })
            }
            Err(none @ JobRecordError::NoJob { .. }) => match standalone_job_uuid(&dir)? {
                Some(uuid) => Ok(Self { dir, uuid, kind: InspectedSpoolKind::Standalone }),
                None => Err(none.into()),
            },
            Err(JobRecordError::File(error)) => Err(error.into()),
            Err(damaged) => {
                Ok(Self { uuid: uuid_of_journal(&dir), dir, kind: InspectedSpoolKind::Damaged(damaged) })
            }
        }
    }

    /// The job's record; `None` for a standalone kernel, an error if the record is damaged.
    pub fn record(&self) -> Result<Option<&JobRecord>, CliError> {
        match &self.kind {
            InspectedSpoolKind::Job(record) => Ok(Some(record)),
            InspectedSpoolKind::Damaged(error) => Err(error.clone().into()),
            InspectedSpoolKind::Standalone => Ok(None),
        }
    }

    /// Reads as much of the journal as possible; empty for a standalone kernel.
    pub fn journal(&self) -> JournalScan {
        journal::read_until_error(&self.dir, self.uuid)
    }
}

/// If the job record is damaged, the first segment of the journal still names the job.
fn uuid_of_journal(dir: &OpenDir) -> JobUuid {
    let start = dir.read(layout::journal(1), journal::SEGMENT_BYTES_MAX).unwrap_or_default();
    RecordFileHeader::decode(RecordFileKind::Journal, &start)
        .map_or(JobUuid([0; 16]), |(header, _, _)| header.job)
}
