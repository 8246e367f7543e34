//! Reads the past runs of a job from its directory. Takes no lock: of a running job it sees what is on disk.

use crate::process_env::ProcessEnv;
use dc_client::report::JobReportBuilder;
use dc_model::job::JobRecord;
use dc_spool::job::{self};
use dc_spool::journal::{self, JobJournalReplay};
use dc_spool::lock::JobLock;
use dc_spool::spool::SpoolError;
use dc_sys::files::OpenDir;
use std::path::Path;

/// Reads a job's directory. Returns its subtasks, the report figures summed from its journal, and whether the job is
/// running.
///
/// # Errors
/// If there is no job, or it is damaged.
pub(crate) fn read_job_report_data(
    directory: &Path,
    at: &ProcessEnv,
) -> Result<(JobRecord, JobReportBuilder, bool), SpoolError> {
    let dir = OpenDir::open(&at.cwd.join(directory)).map_err(SpoolError::File)?;
    let mut record = job::load(&dir).map_err(SpoolError::Job)?;
    let replay = journal::read_whole_journal(&dir, record.uuid)
        .map_err(|error| SpoolError::Journal { dir: dir.path().to_owned(), error })?;
    let account = report_builder_from_journal(&record, &replay);
    dc_domain::apply_block_splits(&mut record, replay.records.iter().filter_map(|it| it.1.block_split()));
    Ok((record, account, JobLock::is_held(&dir)))
}

pub(crate) fn report_builder_from_journal(record: &JobRecord, replay: &JobJournalReplay) -> JobReportBuilder {
    let mut account = JobReportBuilder::for_job(record);
    record.current_journal(&replay.records).for_each(|record| account.on_record(&record));
    account
}
