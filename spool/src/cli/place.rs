//! The directory that `ls`, `verify` and `dump` inspect: the spool of a job or of a standalone kernel.

use super::Failed;
use dc_model::JobUuid;
use dc_model::job::JobRecord;
use dc_spool::header::{FileKind, Header};
use dc_spool::job::{self, JobError};
use dc_spool::journal::{self, Found};
use dc_spool::kernel::by_hand_job;
use dc_spool::layout;
use dc_sys::files::Dir;
use std::path::Path;

pub struct Place {
    pub dir: Dir,
    /// The job that the files belong to; all zero if no readable file names it.
    pub uuid: JobUuid,
    pub kind: PlaceKind,
}

pub enum PlaceKind {
    Job(Box<JobRecord>),
    /// A job's directory whose job record is damaged.
    Damaged(JobError),
    /// The spool of a kernel run without dcrun.
    ByHand,
}

impl Place {
    /// Opens the directory; fails if it is not a spool.
    pub fn open(path: &Path) -> Result<Self, Failed> {
        let dir = Dir::open(path)?;
        match job::load(&dir) {
            Ok(record) => Ok(Self { dir, uuid: record.uuid, kind: PlaceKind::Job(Box::new(record)) }),
            Err(none @ JobError::NoJob { .. }) => match by_hand_job(&dir)? {
                Some(uuid) => Ok(Self { dir, uuid, kind: PlaceKind::ByHand }),
                None => Err(none.into()),
            },
            Err(JobError::File(error)) => Err(error.into()),
            Err(damaged) => Ok(Self { uuid: uuid_of_journal(&dir), dir, kind: PlaceKind::Damaged(damaged) }),
        }
    }

    /// The job's record; `None` for a standalone kernel, an error if the record is damaged.
    pub fn record(&self) -> Result<Option<&JobRecord>, Failed> {
        match &self.kind {
            PlaceKind::Job(record) => Ok(Some(record)),
            PlaceKind::Damaged(error) => Err(error.clone().into()),
            PlaceKind::ByHand => Ok(None),
        }
    }

    /// Reads as much of the journal as possible; empty for a standalone kernel.
    pub fn journal(&self) -> Found {
        journal::read_found(&self.dir, self.uuid)
    }
}

/// If the job record is damaged, the first segment of the journal still names the job.
fn uuid_of_journal(dir: &Dir) -> JobUuid {
    let start = dir.read(layout::journal(1), journal::SEGMENT_BYTES_MAX).unwrap_or_default();
    Header::decode(FileKind::Journal, &start).map_or(JobUuid([0; 16]), |(header, _, _)| header.job)
}
