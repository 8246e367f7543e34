//! Collects what an ended job has done, from its directory or from its scheduler and nodes.

use super::earlier_job::{JobScheduler, KnownJob, end_at_scheduler, enter_saved_job};
use super::{RerunError, environment};
use crate::naming::JobResolver;
use crate::process_env::ProcessEnv;
use crate::request::SchedulerChoice;
use crate::rerun_store::results::{done_row, is_done, write_rows};
use crate::rerun_store::{Reruns, SavedJob, SweepResults};
use crate::reuse::RunEnd;
use crate::scheduler::cluster_job_spec;
use dc_client::fetch::{LocatedResult, ResultDownloadError, ResultFetcher};
use dc_client::nodes::{SharedNodeList, SocketNodeConnector};
use dc_client::report::JobRunState;
use dc_client::{ClusterError, SchedulerConnection};
use dc_job::job::{DurableJobState, DurableSubtaskState, Job};
use dc_model::cluster::client::JobRef;
use dc_model::cluster::query::accounting::{AccountingQuery, NOT_ENDED_MS};
use dc_model::codec::ByteReader;
use dc_model::job::{Array, JobRecord, MergeKind};
use dc_model::{JobEndState, exit};
use dc_spool::result::{ResultStore, Row, RowFile, RowState};
use dc_spool::spool::Spool;
use std::ffi::OsStr;
use std::fmt::Display;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

/// A saved job that has ended.
pub(super) struct EndedJob<'a> {
    saved: &'a SavedJob,
    status: Option<u8>,
    /// The directory with the job's journal, if it has one.
    directory: Option<PathBuf>,
    at_scheduler: Option<(&'a mut JobScheduler, KnownJob)>,
    /// When the job has ended, once its journal was read.
    end: Option<RunEnd>,
    /// A dcrun that was killed has logged no end.
    logged_end_ms: Option<u64>,
}

/// A job's record and final state, and a directory that has its results.
struct Remains {
    record: JobRecord,
    states: Vec<DurableSubtaskState>,
    spool: Option<Spool>,
    /// Whether that directory was made for results from nodes.
    is_copy: bool,
}

impl Drop for Remains {
    fn drop(&mut self) {
        if let Some(spool) = self.spool.take().filter(|_| self.is_copy) {
            let _ = spool.remove();
        }
    }
}

impl<'a> EndedJob<'a> {
    pub fn find(saved: &'a SavedJob, scheduler: Option<&'a mut JobScheduler>) -> Result<Self, RerunError> {
        let local = JobResolver::new(|| Ok(None)).refresh(saved.job_uuid());
        let mut job =
            Self { saved, status: None, directory: None, at_scheduler: None, end: None, logged_end_ms: None };
        if let Some(logged) = &local.logged {
            if logged.id.is_none() {
                job.directory.clone_from(&local.directory);
            }
            let is_running =
                matches!(logged.progress, Some(progress) if progress.state == JobRunState::Running);
            if is_running && scheduler.is_none() {
                return Err(RerunError::Running { job: saved.label() });
            }
            job.status = logged.status;
            job.logged_end_ms = logged.ended_unix_ms;
        }
        if let Some(scheduler) = scheduler
            && let Some(run) = scheduler.latest_run(saved)?
        {
            let Some(status) = run.status else {
                if let Some(row) = scheduler.row_of(run.id)?
                    && row.state == dc_model::cluster::JobState::Merging
                    && !row.reason.is_empty()
                {
                    return Err(RerunError::Unmerged { job: run.id, reason: row.reason });
                }
                return Err(RerunError::Running { job: run.id.to_string() });
            };
            job.status = Some(status);
            job.at_scheduler = Some((scheduler, run));
        }
        Ok(job)
    }

    pub fn has_succeeded(&self) -> bool {
        self.status == Some(exit::OK)
    }

    /// When the job has ended, if its ranks are known to have written nothing since.
    pub fn end_ns(&mut self) -> Option<u64> {
        let end = match &mut self.at_scheduler {
            Some((scheduler, run)) => end_at_scheduler(&mut scheduler.connection, run.id).ok(),
            None => self.logged_end_ms.map(RunEnd::at_ms),
        };
        end.map(|end| end.time_ns)
    }

    /// Whether the job was cancelled before it had done a row. Its done rows must have been saved.
    pub fn was_cancelled_without_rows(&self) -> bool {
        matches!(self.status, Some(exit::INTERRUPTED | exit::CANCELLED))
            && matches!(RowFile::open(&self.saved.file("done")), Ok(file) if file.rows().is_empty())
    }

    fn unreadable(&self, why: impl Display) -> RerunError {
        RerunError::Results { job: self.saved.label(), why: why.to_string() }
    }

    fn remains(&mut self) -> Result<Option<Remains>, RerunError> {
        if let Some(directory) = &self.directory {
            let stored = Spool::resume(directory).map_err(|error| self.unreadable(error))?;
            let job = Job::from_stored(cluster_job_spec(&stored.job), &stored.job, &stored.replay.records);
            let states = job.map_err(|error| self.unreadable(error))?.durable().subtasks.clone();
            self.end = Some(RunEnd::of_journal(&stored.spool, &stored.replay));
            return Ok(Some(Remains {
                record: stored.job,
                states,
                spool: Some(stored.spool),
                is_copy: false,
            }));
        }
        let Some((scheduler, run)) = self.at_scheduler.as_ref().filter(|(_, run)| run.is_listed) else {
            return Ok(None);
        };
        // A connection that watches a job gets its records from then on.
        let mut connection = SchedulerConnection::connect(&scheduler.target)?;
        let attached = connection.watch(JobRef::Id(run.id))?;
        let record = attached.record().map_err(|error| connection.invalid_answer(error))?;
        let state = DurableJobState::decode(&mut ByteReader::new(&attached.state));
        let states = state.map_err(|error| connection.invalid_answer(error))?.subtasks;
        connection.close();
        Ok(Some(Remains { record, states, spool: None, is_copy: true }))
    }

    /// Makes the job's results readable on this host. Those of lost nodes are left out.
    fn open_results(
        &mut self,
        remains: &mut Remains,
        sweep: &SweepResults,
    ) -> Result<ResultStore, RerunError> {
        let job = remains.record.uuid;
        if let Some(spool) = &remains.spool {
            return ResultStore::open(spool.dir(), job).map_err(|error| self.unreadable(error));
        }
        let path = self.saved.file(&format!("fetch-{}", std::process::id()));
        let (spool, _) = Spool::create(&path, &remains.record).map_err(|error| self.unreadable(error))?;
        let spool = remains.spool.insert(spool);
        let Some((scheduler, _)) = &mut self.at_scheduler else {
            return Err(self.unreadable("they are gone"));
        };
        let rows = scheduler.connection.all_nodes(&())?;
        dc_client::enrol_for_nodes(&rows, &mut scheduler.connection, &scheduler.target)?;
        let nodes = SharedNodeList::default();
        nodes.set(rows.iter());
        let connector = Arc::new(SocketNodeConnector::new(&scheduler.target, |_| {})?);
        let fetcher = ResultFetcher { job, connector, nodes, has_recomputed: false };
        let mut wanted = Vec::new();
        for part in sweep.done() {
            let Some((attempt, meta)) = part.committed else { continue };
            let node = Some(remains.states[part.subtask.index()].node).filter(|node| *node != 0);
            wanted.push(LocatedResult { subtask: part.subtask, attempt, meta, node });
        }
        while let Err(error) = fetcher.fetch_into(&wanted, spool.dir(), || false) {
            let (lost, why) = match error {
                ResultDownloadError::Lost(lost, why) => (lost, why),
                ResultDownloadError::Failed(why) => return Err(self.unreadable(why)),
            };
            crate::messages::print_message(&format!("{} of the job's results are gone: {why}", lost.len()));
            lost.iter().for_each(|subtask| remains.states[subtask.index()].result = None);
            wanted.retain(|result| remains.states[result.subtask.index()].result.is_some());
        }
        ResultStore::open(spool.dir(), job).map_err(|error| self.unreadable(error))
    }

    /// Writes the file of the job's done rows, and gives it the date of the job's end.
    pub fn save_done_rows(&mut self) -> Result<(), RerunError> {
        self.write_done_rows()?;
        if self.end.is_none()
            && let Some((scheduler, run)) = &mut self.at_scheduler
        {
            self.end = Some(end_at_scheduler(&mut scheduler.connection, run.id)?);
        }
        let Some(end) = self.end else { return Ok(()) };
        let path = self.saved.file("done");
        let time = UNIX_EPOCH + Duration::from_nanos(end.time_ns);
        std::fs::File::open(&path).and_then(|file| file.set_modified(time)).map_err(RerunError::file(path))
    }

    /// Does nothing if the job has left a complete file.
    fn write_done_rows(&mut self) -> Result<(), RerunError> {
        if self.saved.command != "dcrun" {
            return self.save_done_tasks();
        }
        let path = self.saved.file("done");
        // A sweep that has made room for later ones has lost both of its files.
        let has_rows_file = self.saved.file("rows").exists();
        let saved_count = RowFile::open(&path).ok().map(|file| file.rows().len()).filter(|_| has_rows_file);
        let remains = if has_rows_file { self.remains()? } else { None };
        let sweep =
            remains.as_ref().and_then(|remains| SweepResults::of_job(&remains.record, &remains.states));
        let Some((mut remains, sweep)) = remains.zip(sweep) else {
            if saved_count.is_none() {
                let label = self.saved.label();
                crate::messages::print_message(&format!("what job {label} has done is no longer kept"));
                write_rows(&path, [])?;
            }
            return Ok(());
        };
        if saved_count >= Some(sweep.done().len()) {
            return Ok(());
        }
        if remains.record.options.merges.is_empty() {
            return Ok(sweep.save(None)?);
        }
        Ok(sweep.save(Some(&self.open_results(&mut remains, &sweep)?))?)
    }

    fn save_done_tasks(&mut self) -> Result<(), RerunError> {
        let tasks = match (self.remains()?, &mut self.at_scheduler) {
            (Some(remains), _) => {
                let indices = remains.record.options.array.iter().flat_map(Array::indices);
                indices.zip(remains.states.iter().map(is_done)).collect()
            }
            (None, Some((scheduler, run))) => tasks_in_accounts(&mut scheduler.connection, run.id)?,
            (None, None) => return Err(self.unreadable("its scheduler does not know it")),
        };
        let rows_file = self.saved.file("rows");
        if !rows_file.exists() {
            let rows = tasks.iter().map(|(index, _)| Row { state: RowState::ToRun, ..done_row(*index) });
            write_rows(&rows_file, rows)?;
        }
        let done = tasks.iter().filter(|(_, is_done)| *is_done);
        Ok(write_rows(&self.saved.file("done"), done.map(|(index, _)| done_row(*index)))?)
    }
}

/// The index of each task of an array, and whether it has succeeded.
fn tasks_in_accounts(
    connection: &mut SchedulerConnection,
    id: u64,
) -> Result<Vec<(u32, bool)>, ClusterError> {
    let query =
        AccountingQuery { ids: vec![id], without_steps: true, until_ms: NOT_ENDED_MS, ..Default::default() };
    let mut tasks = Vec::new();
    for entry in dc_client::latest_entries(connection.accounting_entries(query)?) {
        let Ok(array) = Array::parse(&entry.tasks) else { continue };
        tasks.extend(array.indices().map(|index| (index, entry.state == JobEndState::Completed.as_str())));
    }
    Ok(tasks)
}

/// `dcrun --report JOB --partial`: writes the tables of a sweep that has failed, and runs nothing.
pub(crate) fn write_partial_tables(
    word: &OsStr,
    sched: &SchedulerChoice,
    at: &ProcessEnv,
) -> Result<(), RerunError> {
    let named = enter_saved_job(word, sched, at)?;
    let saved = Reruns::read().of(&named.uuid).pop().cloned().unwrap_or(named);
    let mut scheduler = JobScheduler::connect(&saved, &environment::for_rerun(&saved, &[])?.variables)?;
    let mut job = EndedJob::find(&saved, scheduler.as_mut())?;
    let option = if saved.has_rows { "--rerun" } else { "--resume" };
    let no_table = || RerunError::NoPartialTable { job: saved.label(), option };
    let remains = job.remains()?.filter(|remains| !job.has_succeeded() && !remains.record.is_abridged());
    let mut remains = remains.ok_or_else(no_table)?;
    let sweep = SweepResults::of_job(&remains.record, &remains.states).ok_or_else(no_table)?;
    let results = job.open_results(&mut remains, &sweep)?;
    let mut table = crate::merge::table_for_job(&remains.record, &remains.states).ok_or_else(no_table)?;
    sweep.restore_kept(&results, &mut Vec::new(), Some(&mut table))?;
    let good = table.rows.iter().filter(|row| row.failed.is_none() && row.part.committed.is_some()).count();
    for target in remains.record.options.merges.iter().filter(|target| target.kind == MergeKind::Table) {
        let separator = crate::merge::table_separator(&target.path);
        if crate::merge::is_stream(&target.path) {
            let written = dc_merge::stream_table(&mut std::io::stdout(), &table, separator, false, &results);
            written.map_err(|error| match error {
                dc_merge::ResultStreamError::Merge(error) => error.into(),
                dc_merge::ResultStreamError::Output(source) => RerunError::file("standard output")(source),
            })?;
            continue;
        }
        dc_merge::table(&target.path, &table, separator, false, &results)?;
        let name = dc_sys::files::escaped(&target.path);
        crate::messages::print_message(&format!(
            "{name} has the results of {good} of {} rows",
            table.rows.len()
        ));
    }
    sweep.remove_restored(&results);
    Ok(())
}
