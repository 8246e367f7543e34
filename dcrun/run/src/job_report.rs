//! `dcrun --report`: from a job's directory, from the history that a scheduler keeps, or as its dcrun has saved it.

use super::history;
use super::history::LoggedJob;
use super::prepare::JobSetupError;
use super::request::SchedulerChoice;
use super::ui::show::report as show;
use crate::error::DcrunError;
use crate::events;
use crate::events::JsonEvent;
use crate::history::past_runs::read_job_report_data;
use crate::job_description::JobDescription;
use crate::measured_run::MeasuredRun;
use crate::naming::{self, IdentifiedJob, JobPlace, JobResolver, NamedJob, NamingError, Purpose};
use crate::process_env::ProcessEnv;
use crate::ui::show::report::FormattedReport;
use dc_client::history::state_directory;
use dc_client::job_history::RecordedJob;
use dc_client::local_usage::UsageFile;
use dc_client::report::{JobEfficiency, JobReportBuilder, JobRunProgress, JobRunReport};
use dc_client::{ClusterError, SchedulerConnection};
use dc_job::job::DurableJobState;
use dc_model::cluster::RunId;
use dc_model::cluster::query::history::JobHistory;
use dc_model::job::JobRecord;
use dc_model::syntax::escape::escape_controls;
use dc_model::{JobEndState, JobId, Record};
use dc_spool::spool::SpoolError;
use std::path::Path;

/// How many earlier runs of a resumed job a report asks the scheduler for.
const EARLIER_RUNS_MAX: usize = 100;

/// `named` is by default the latest job that was started here.
pub(crate) fn find_report(
    named: Option<&Path>,
    sched: &SchedulerChoice,
    at: &ProcessEnv,
) -> Result<FormattedReport, DcrunError> {
    let word = named.unwrap_or(Path::new(naming::LAST));
    let mut resolver = JobResolver::for_dcrun(sched, at);
    let job = match resolver.resolve(word.as_os_str(), Purpose::Report) {
        Err(error @ NamingError::UnknownWord { .. }) => {
            let text = format!("{error}; a success removes a job's directory, unless it was run with --keep");
            return Err(NamingError::NoSuchJob(text).into());
        }
        job => job?,
    };
    let run = match job {
        NamedJob::Numbered(job) => resolver.without_step(job)?.single_run()?,
        NamedJob::Identified(job) => return report_of_identified_job(job, &mut resolver, sched, at),
    };
    let no_scheduler = || JobSetupError::NoJobToReport { dir: at.cwd.join(word) };
    let mut connection = connect(sched, at)?.ok_or_else(no_scheduler)?;
    let Some(history) = connection.job_history(run, true)? else {
        let word = word.display();
        let text = format!("job {word} is unknown to the scheduler: dcacct lists the jobs that have ended");
        return Err(NamingError::NoSuchJob(text).into());
    };
    Ok(report_at_scheduler(history, connection)?)
}

fn connect(sched: &SchedulerChoice, at: &ProcessEnv) -> Result<Option<SchedulerConnection>, ClusterError> {
    naming::scheduler_of_named_job(sched, at)?.map(|target| SchedulerConnection::connect(&target)).transpose()
}

fn report_of_identified_job(
    job: IdentifiedJob,
    resolver: &mut JobResolver<'_>,
    sched: &SchedulerChoice,
    at: &ProcessEnv,
) -> Result<FormattedReport, DcrunError> {
    let logged = job.logged.as_deref();
    if let Some(directory) = job.directory.as_ref().filter(|_| job.has_own_journal() || job.number.is_none())
    {
        return report_of_directory(directory, logged, at);
    }
    if let Some(logged) = logged {
        let saved = history::saved_report(&logged.uuid, at).filter(|_| logged.ended_unix_s.is_some());
        let report = match saved {
            Some(saved) => Some(FormattedReport::from(saved)),
            None if logged.id.is_none() => logged.progress.map(|progress| {
                let name = logged.name.as_deref().unwrap_or_default();
                report_without_times(&logged.uuid, name, progress, logged.status, &MeasuredRun::default())
            }),
            None => None,
        };
        if let Some(report) = report {
            let description = describe_at_scheduler(&job, resolver);
            return Ok(report
                .with_description(&description.unwrap_or_else(|| JobDescription::of_logged_job(logged))));
        }
    }
    let uuid = job.uuid;
    let id = match job.number {
        Some(id) => id,
        None => match resolver.locate(NamedJob::Identified(job))? {
            JobPlace::Scheduler(job) => job.id,
            JobPlace::OneMachine(job) => return Err(job.lacks_scheduler().into()),
        },
    };
    if let Some(mut connection) = connect(sched, at)?
        && let Some(history) = connection.job_history(RunId::of_job(JobId(id)), true)?
        && naming::is_history_of(&history, uuid)
    {
        return Ok(report_at_scheduler(history, connection)?);
    }
    let text =
        format!("job {uuid} is unknown to the scheduler: it ran under another one, or ended too long ago");
    Err(NamingError::NoSuchJob(text).into())
}

/// `None` if the job has no scheduler, or that does not answer.
fn describe_at_scheduler(job: &IdentifiedJob, resolver: &mut JobResolver<'_>) -> Option<JobDescription> {
    let run = RunId::of_job(JobId(job.number?));
    let history = resolver.require_connection().ok()?.job_history(run, true).ok()??;
    if naming::is_history_of(&history, job.uuid) { Some(JobDescription::of_history(&history)) } else { None }
}

fn report_at_scheduler(
    history: JobHistory,
    mut connection: SchedulerConnection,
) -> Result<FormattedReport, ClusterError> {
    let mut description = JobDescription::of_history(&history);
    if matches!(&history.request, Some(request) if request.is_interactive()) {
        describe_interactive_job(&history, &mut description, &mut connection)?;
    }
    let efficiency = efficiency_of_all_runs(&history, &mut connection)?;
    connection.close();
    Ok(report_of_history(history, efficiency).with_description(&description))
}

/// The job of an srun has the command, directory and output of its step, which has the same name. That of an salloc
/// has a command of its own.
fn describe_interactive_job(
    job: &JobHistory,
    description: &mut JobDescription,
    connection: &mut SchedulerConnection,
) -> Result<(), ClusterError> {
    let id = job.entry.id;
    if let Some(step) = connection.only_step_of_interactive_job(id)?
        && let Some(history) = connection.job_history(RunId::of_job(JobId(step)), true)?
        && history.entry.name == job.entry.name
    {
        *description =
            JobDescription { nodes: description.nodes.take(), ..JobDescription::of_history(&history) };
    }
    Ok(())
}

/// The number of the job that this one was resumed from.
fn resumed_job(history: &JobHistory) -> Option<u64> {
    dc_spool::job::decode(&history.records.as_ref()?.job_record).ok()?.options.node.resumed_job
}

/// Each run of a resumed job has a number and a history of its own.
fn efficiency_of_all_runs(
    history: &JobHistory,
    connection: &mut SchedulerConnection,
) -> Result<JobEfficiency, ClusterError> {
    let mut efficiency = JobEfficiency::from_history(history);
    let task = RunId::of_entry(&history.entry).task;
    let mut earlier_id = resumed_job(history);
    for _ in 0..EARLIER_RUNS_MAX {
        let Some(id) = earlier_id else { break };
        let Some(earlier) = connection.job_history(RunId::new(JobId(id), task), true)? else { break };
        efficiency.add_earlier_runs(&JobEfficiency::from_history(&earlier));
        earlier_id = resumed_job(&earlier);
    }
    efficiency.lacks_earlier_runs |= earlier_id.is_some();
    Ok(efficiency)
}

fn report_of_directory(
    spool: &Path,
    logged: Option<&LoggedJob>,
    at: &ProcessEnv,
) -> Result<FormattedReport, DcrunError> {
    let (record, account, is_running) = read_job_report_data(spool, at).map_err(|error| match error {
        SpoolError::File(error) if error.is_not_found() => {
            JobSetupError::NoJobToReport { dir: at.cwd.join(spool) }
        }
        error => error.into(),
    })?;
    let running_usage = if is_running { usage_of_running_job(&record, at) } else { None };
    let Some(mut report) = account.report() else {
        if account.is_from_unmeasured_run() && !is_running {
            return Err(JobSetupError::NoTimes { dir: spool.to_owned() }.into());
        }
        let progress = account.progress(is_running);
        let status = logged.and_then(|logged| logged.status);
        let usage = running_usage.unwrap_or_default();
        let report = report_without_times(&record.uuid.to_string(), &record.name, progress, status, &usage);
        return Ok(report.with_description(&JobDescription::of_directory(&record, "", logged)));
    };
    report.progress = account.progress(is_running);
    let saved = history::saved_report(&record.uuid.to_string(), at)
        .filter(|it| !is_running && it.runs == report.runs);
    let usage = saved.and_then(|it| it.usage).or(running_usage);
    let mut formatted =
        FormattedReport::of_run(&record, &report, usage.as_ref(), &|node| format!("node {node}"));
    formatted.lines.splice(1..1, super::items::answer_log_summary(&at.cwd.join(spool)));
    Ok(formatted.with_description(&JobDescription::of_directory(&record, &report.host, logged)))
}

/// What the dcrun of a job on this machine has measured so far.
fn usage_of_running_job(record: &JobRecord, at: &ProcessEnv) -> Option<MeasuredRun> {
    let state = state_directory(|name| at.var(name).map(ToOwned::to_owned))?;
    let usage = UsageFile::new(&state, &record.uuid.to_string()).read()?;
    Some(MeasuredRun::new(usage.efficiency, None))
}

/// The report of a job of which no attempt is known to have ended.
fn report_without_times(
    id: &str,
    name: &str,
    progress: JobRunProgress,
    status: Option<u8>,
    usage: &MeasuredRun,
) -> FormattedReport {
    let mut lines = vec![show::job_status_line(&progress)];
    lines.extend(usage.lines());
    let event = JsonEvent::JobReport {
        id,
        name,
        state: progress.state.word(),
        status: status.map(u64::from),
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

fn report_of_history(mut history: JobHistory, mut efficiency: JobEfficiency) -> FormattedReport {
    let mut job = history.records.take().and_then(|it| RecordedJob::decode(*it).ok());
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
