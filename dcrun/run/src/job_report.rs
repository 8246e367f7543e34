//! `dcrun --report`: from a job's directory, from the history that a scheduler keeps, or as its dcrun has saved it.

use super::backend::cluster;
use super::history::{self, LoggedJob, SavedReport};
use super::prepare::{self, JobSetupError, ProcessEnv};
use super::request::SchedulerChoice;
use super::ui::events::{self, JsonEvent};
use super::ui::show::report as show;
use crate::error::DcrunError;
use dc_client::job_history::RecordedJob;
use dc_client::local_usage::UsageFile;
use dc_client::numbered_job::NumberedJob;
use dc_client::report::{JobEfficiency, JobReportBuilder, JobRunReport};
use dc_client::{ClusterError, SchedulerConnection};
use dc_job::job::DurableJobState;
use dc_model::cluster::query::history::{JobHistory, JobOrTask};
use dc_model::job::JobRecord;
use dc_model::syntax::escape::escape_controls;
use dc_model::{JobEndState, Record};
use std::path::Path;

/// A job's report in both forms.
pub(crate) struct FormattedReport {
    pub lines: Vec<String>,
    pub json_line: Vec<u8>,
}

impl FormattedReport {
    /// The report of a run of dcrun. `node_name` names a cluster's node.
    #[must_use]
    pub(crate) fn of_run(
        record: &JobRecord,
        report: &JobRunReport,
        usage: Option<&MeasuredRun>,
        node_name: &dyn Fn(u32) -> String,
    ) -> Self {
        let mut lines = vec![show::job_status_line(&report.progress)];
        lines.extend(show::report_lines(&record.subtasks, report, node_name));
        lines.extend(show::balancing_advice(record, report));
        lines.extend(usage.iter().flat_map(|it| it.lines()));
        Self {
            lines,
            json_line: events::encode_json_line(&show::report_event(&record.subtasks, report, usage), None),
        }
    }
}

/// A job's usage, and what follows for its next request.
#[derive(Clone, PartialEq, Eq, Default, Debug, serde::Serialize, serde::Deserialize)]
pub(crate) struct MeasuredRun {
    #[serde(flatten)]
    pub efficiency: JobEfficiency,
    pub advice: Vec<String>,
}

impl MeasuredRun {
    /// `state` is `None` for a job that has not ended.
    #[must_use]
    pub(crate) fn new(efficiency: JobEfficiency, state: Option<JobEndState>) -> Self {
        Self { advice: state.map(|state| efficiency.advice(state)).unwrap_or_default(), efficiency }
    }

    #[must_use]
    pub(crate) fn lines(&self) -> Vec<String> {
        let mut lines = self.efficiency.usage_lines();
        if !self.advice.is_empty() {
            lines.push(format!("next time ask for {}", self.advice.join(", ")));
        }
        lines
    }
}

/// `named` is a job's directory, uuid or number; by default the latest job that was started here.
pub(crate) fn find_report(
    named: Option<&Path>,
    sched: &SchedulerChoice,
    at: &ProcessEnv,
) -> Result<FormattedReport, DcrunError> {
    let Some(named) = named else {
        return report_of_logged_job(
            &history::latest_job(at, "report", history::latest_reportable_job)?,
            sched,
            at,
        );
    };
    let path = at.cwd.join(named);
    if let Some(past) = history::list_jobs(at).into_iter().rfind(|past| named == Path::new(&past.uuid)) {
        return report_of_logged_job(&past, sched, at);
    }
    if let Some(job) =
        NumberedJob::parse(named.as_os_str()).filter(|_| !path.join(dc_spool::layout::JOB_FILE).exists())
    {
        let mut connection = connect(sched, at)?.ok_or(JobSetupError::NoJobToReport { dir: path })?;
        let unknown = || {
            let text = format!(
                "job {} is unknown to the scheduler: dcacct lists the jobs that have ended",
                named.display()
            );
            ClusterError::Refused { exit_status: dc_model::exit::DC_ERROR, text }
        };
        let of = match job.step {
            None => JobOrTask { job: job.id, task: job.task },
            Some(_) => {
                let entries = connection.accounting_entries(job.accounting_query())?;
                JobOrTask::whole(job.find_step(&entries).ok_or_else(unknown)?)
            }
        };
        return Ok(report_of_history(fetch_history(connection, of)?.ok_or_else(unknown)?));
    }
    report_of_directory(&path, at).or_else(|error| {
        // The directory of a cluster's job has no journal, and that of a success is removed.
        let is_its =
            |past: &LoggedJob| past.cwd.join(&past.spool) == path && (past.id.is_some() || !path.exists());
        let past = history::list_jobs(at).into_iter().rfind(is_its);
        past.and_then(|past| report_of_logged_job(&past, sched, at).ok()).ok_or(error)
    })
}

fn connect(sched: &SchedulerChoice, at: &ProcessEnv) -> Result<Option<SchedulerConnection>, ClusterError> {
    cluster::find_scheduler(sched, at)?.map(|target| SchedulerConnection::connect(&target)).transpose()
}

fn fetch_history(
    mut connection: SchedulerConnection,
    of: JobOrTask,
) -> Result<Option<JobHistory>, ClusterError> {
    let history = connection.job_history(of, true);
    connection.close();
    history
}

fn report_of_logged_job(
    past: &LoggedJob,
    sched: &SchedulerChoice,
    at: &ProcessEnv,
) -> Result<FormattedReport, DcrunError> {
    let saved =
        || Some(history::saved_report(&past.uuid, at)?.into()).filter(|_| past.ended_unix_s.is_some());
    let missing = || JobSetupError::NothingToReport { dir: past.spool.clone() }.into();
    let Some(id) = past.id else {
        return if past.has_files {
            report_of_directory(&past.spool, at)
        } else {
            saved().ok_or_else(missing)
        };
    };
    if let Some(report) = saved() {
        return Ok(report);
    }
    // The number may be that of another scheduler's job.
    let is_same = |history: &JobHistory| {
        let record =
            history.records.as_ref().and_then(|it| dc_spool::job::decode_resource_needs(&it.job_record).ok());
        record.is_some_and(|it| it.uuid.to_string() == past.uuid)
    };
    let history = connect(sched, at)?.map(|it| fetch_history(it, JobOrTask::whole(id))).transpose()?;
    history.flatten().filter(is_same).map(report_of_history).ok_or_else(missing)
}

impl From<SavedReport> for FormattedReport {
    fn from(SavedReport { lines, json_line, .. }: SavedReport) -> Self {
        Self { lines, json_line: json_line.into_bytes() }
    }
}

fn report_of_directory(spool: &Path, at: &ProcessEnv) -> Result<FormattedReport, DcrunError> {
    let (record, account, is_running) = prepare::read_job_report_data(spool, at)?;
    let running_usage = if is_running { usage_of_running_job(&record, at) } else { None };
    let Some(mut report) = account.report() else {
        if let Some(usage) = &running_usage {
            return Ok(report_before_first_end(&record, &account, usage));
        }
        let dir = spool.to_owned();
        let is_unmeasured = account.is_from_unmeasured_run();
        return Err(if is_unmeasured {
            JobSetupError::NoTimes { dir }
        } else {
            JobSetupError::NothingToReport { dir }
        }
        .into());
    };
    report.progress = account.progress(is_running);
    let saved = history::saved_report(&record.uuid.to_string(), at)
        .filter(|it| !is_running && it.runs == report.runs);
    let usage = saved.and_then(|it| it.usage).or(running_usage);
    let mut formatted =
        FormattedReport::of_run(&record, &report, usage.as_ref(), &|node| format!("node {node}"));
    formatted.lines.splice(1..1, super::items::answer_log_summary(&at.cwd.join(spool)));
    Ok(formatted)
}

/// What the dcrun of a job on this machine has measured so far.
fn usage_of_running_job(record: &JobRecord, at: &ProcessEnv) -> Option<MeasuredRun> {
    let state = prepare::state_directory(|name| at.var(name).map(ToOwned::to_owned))?;
    let usage = UsageFile::new(&state, &record.uuid.to_string()).read()?;
    Some(MeasuredRun::new(usage.efficiency, None))
}

fn report_before_first_end(
    record: &JobRecord,
    account: &JobReportBuilder,
    usage: &MeasuredRun,
) -> FormattedReport {
    let mut lines = vec![show::job_status_line(&account.progress(true))];
    lines.extend(usage.lines());
    let id = record.uuid.to_string();
    let event = JsonEvent::JobReport {
        id: &id,
        name: &record.name,
        state: "running",
        status: None,
        cause: "",
        usage,
    };
    FormattedReport { lines, json_line: events::encode_json_line(&event, None) }
}

/// The figures of a job of dcrun, from its decisions. `None` if nothing has run, or decisions are missing.
fn replay(job: &mut RecordedJob, resume_state: &[u8], is_running: bool) -> Option<JobRunReport> {
    let mut account = JobReportBuilder::for_job(&job.record);
    if !resume_state.is_empty() {
        account.restore_snapshot(
            &DurableJobState::decode(&mut dc_model::codec::ByteReader::new(resume_state)).ok()?,
        );
    }
    dc_domain::apply_block_splits(&mut job.record, job.decisions.iter().filter_map(Record::block_split));
    job.decisions.iter().for_each(|record| account.on_record(record));
    let report = account.report().filter(|_| !job.is_truncated)?;
    Some(JobRunReport { progress: account.progress(is_running), ..report })
}

fn report_of_history(mut history: JobHistory) -> FormattedReport {
    let mut job = history.records.take().and_then(|it| RecordedJob::decode(*it).ok());
    let mut efficiency = JobEfficiency::from_history(&history);
    let JobHistory { entry, cause, request, .. } = &history;
    job.take_if(|job| job.record.submitted_script().is_some() || entry.kernel == "(script)");
    if let Some(job) = &job {
        efficiency.requested_cores = job.record.subtasks.iter().map(|it| it.cores).max().unwrap_or(0).into();
    }
    let state = JobEndState::ALL.into_iter().find(|it| it.as_str() == entry.state);
    let id =
        if entry.tasks.is_empty() { entry.id.to_string() } else { format!("{}_{}", entry.id, entry.tasks) };
    let because = if cause.is_empty() { String::new() } else { format!(": {cause}") };
    let heading =
        escape_controls(&format!("job {id} ({}): {}{because}", entry.name, entry.state)).to_string();
    let resume_state: &[u8] = match &request {
        Some(request) => &request.resume_state,
        None => &[],
    };
    let replayed = job.as_mut().and_then(|job| Some((replay(job, resume_state, state.is_none())?, job)));
    if let Some((report, _)) = &replayed {
        efficiency.requested_bytes = efficiency.requested_bytes.max(report.resized.mem_most_bytes);
    }
    let usage = MeasuredRun::new(efficiency, state);
    let Some((report, job)) = replayed else {
        let status = state.map(|_| entry.status);
        let event = JsonEvent::JobReport {
            id: &id,
            name: &entry.name,
            state: &entry.state,
            status,
            cause,
            usage: &usage,
        };
        let json_line = events::encode_json_line(&event, None);
        return FormattedReport { lines: [heading].into_iter().chain(usage.lines()).collect(), json_line };
    };
    let node_name = |node| match job.nodes.iter().find(|(number, _)| *number == node) {
        Some((_, name)) => name.clone(),
        None => format!("node {node}"),
    };
    let mut formatted = FormattedReport::of_run(&job.record, &report, Some(&usage), &node_name);
    formatted.lines.insert(0, heading);
    formatted
}
