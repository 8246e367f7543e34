//! `dcctl wait`: waits for jobs of any kind to end. It only asks, so that a job and its dcrun notice nothing of it.

use super::{CliError, CommandPrinter, SchedulerArgs, filter};
use dc_client::SchedulerTarget;
use dc_client::report::JobRunState;
use dc_client::{ALLOCATION_VARIABLE, ClusterError, JobState, SchedulerConnection};
use dc_model::cluster::RunId;
use dc_model::cluster::query::accounting::NOT_ENDED_MS;
use dc_model::{JobId, exit};
use dcrun_run::naming::{
    IdentifiedJob, JobPlace, JobResolver, NamedJob, NamingError, NumberedJob, Purpose, ScheduledJob,
};
use std::time::Duration;

const PAUSE_MIN: Duration = Duration::from_millis(20);
const PAUSE_MAX: Duration = Duration::from_secs(1);

/// The pause between two questions, which doubles each time.
struct Pause(Duration);

impl Pause {
    fn sleep(&mut self) {
        std::thread::sleep(self.0);
        self.0 = (self.0 * 2).min(PAUSE_MAX);
    }
}

struct JobEnd {
    state: &'static str,
    status: u8,
}

/// Returns the highest status of the jobs.
pub(super) fn wait_for_jobs(
    sched: &SchedulerArgs,
    printer: &mut CommandPrinter<'_>,
    lists: &[String],
) -> Result<u8, CliError> {
    let mut resolver = sched.resolver();
    // `last` and names mean the jobs of this moment.
    let mut jobs = Vec::new();
    for word in lists.iter().flat_map(|list| filter::split_comma_list(list)) {
        jobs.push(resolver.resolve(word.as_ref(), Purpose::Control)?);
    }
    if jobs.is_empty() {
        return Err(CliError::message("say which jobs: dcqueue lists their numbers"));
    }
    let mut status = exit::OK;
    for job in jobs {
        // The scheduler may have closed the connection during the wait for the job before.
        resolver.disconnect();
        let ends = match wait_for_place(&mut resolver, &job)? {
            JobPlace::Scheduler(job) => wait_at_scheduler(&resolver, &job)?,
            JobPlace::OneMachine(job) => vec![(job.local_id(), wait_on_one_machine(&mut resolver, &job)?)],
        };
        for (name, end) in ends.iter().filter(|(_, end)| end.status != exit::OK) {
            let name = match &job {
                NamedJob::Numbered(NumberedJob { job, step: Some(step) }) => &format!("{job}.{step}"),
                _ => name,
            };
            printer.print_error(&format!("job {name}: {}, with status {}", end.state, end.status))?;
            status = status.max(end.status);
        }
    }
    Ok(status)
}

/// A step has no number until it begins.
fn wait_for_place(resolver: &mut JobResolver<'_>, job: &NamedJob) -> Result<JobPlace, NamingError> {
    let mut pause = Pause(PAUSE_MIN);
    let mut has_answered = false;
    loop {
        match resolver.locate(job.clone()) {
            Err(NamingError::StepNotBegun { .. }) => has_answered = true,
            Err(NamingError::Cluster(error)) if has_answered && error.is_transient() => resolver.disconnect(),
            place => return place,
        }
        pause.sleep();
    }
}

/// Whether this process is part of the job or of one of the named tasks.
fn runs_inside(target: &SchedulerTarget, job: &ScheduledJob) -> bool {
    match (target.own_job, &job.tasks) {
        (Some((id, Some(index))), Some(tasks)) => id == job.id && tasks.subtask(index).is_some(),
        (Some((id, _)), None) if id == job.id => true,
        (_, None) => std::env::var(ALLOCATION_VARIABLE) == Ok(job.id.to_string()),
        (_, Some(_)) => false,
    }
}

fn wait_at_scheduler(
    resolver: &JobResolver<'_>,
    job: &ScheduledJob,
) -> Result<Vec<(String, JobEnd)>, CliError> {
    let target = resolver.scheduler()?;
    if runs_inside(&target, job) {
        return Err(CliError::message(format!("job {job} would wait for itself: name another one")));
    }
    let runs: Vec<RunId> = match &job.tasks {
        Some(tasks) => tasks.indices().map(|index| RunId::new(JobId(job.id), Some(index))).collect(),
        None => vec![RunId::of_job(JobId(job.id))],
    };
    // Only an outage that begins later is waited out.
    let mut connection = SchedulerConnection::connect(&target)?;
    let mut pause = Pause(PAUSE_MIN);
    let mut ends = Vec::new();
    for run in runs {
        loop {
            let ask = |connection: &mut SchedulerConnection| fetch_end(connection, run);
            let (kept, end) = SchedulerConnection::retry_until_answered(
                Some(connection),
                &target,
                Duration::MAX,
                &(),
                ask,
            )?;
            connection = kept;
            if let Some(end) = end {
                ends.push((run_name(run), end));
                break;
            }
            pause.sleep();
        }
    }
    Ok(ends)
}

fn run_name(run: RunId) -> String {
    match run.task {
        Some(index) => format!("{}_{index}", run.job),
        None => run.job.to_string(),
    }
}

/// `None` if the job or task has not ended.
fn fetch_end(connection: &mut SchedulerConnection, run: RunId) -> Result<Option<JobEnd>, ClusterError> {
    if run.task.is_none()
        && let Some(row) = connection.list_jobs(vec![run.job.0], true, &())?.first()
    {
        return Ok(row.status.map(|status| JobEnd { state: JobState::from_row(row).word(), status }));
    }
    let Some(history) = connection.job_history(run, false)? else {
        let text = format!("there is no job {}: dcqueue and dcacct list jobs", run_name(run));
        return Err(ClusterError::Refused { exit_status: exit::DC_ERROR, text });
    };
    if history.entry.ended_ms == NOT_ENDED_MS {
        return Ok(None);
    }
    let status = u8::try_from(history.entry.status).unwrap_or(exit::DC_ERROR);
    Ok(Some(JobEnd { state: JobState::from_word(&history.entry.state).word(), status }))
}

/// Whether this process is a dcrun, and no zombie.
fn is_live_dcrun(pid: u32) -> bool {
    let Ok(program) = std::fs::read_link(format!("/proc/{pid}/exe")) else { return false };
    program.file_name().unwrap_or_default().to_string_lossy().starts_with("dcrun")
}

fn wait_on_one_machine(resolver: &mut JobResolver<'_>, job: &IdentifiedJob) -> Result<JobEnd, CliError> {
    let mut pause = Pause(PAUSE_MIN);
    let mut is_gone = false;
    loop {
        let Some(logged) = resolver.refresh(job.uuid).logged else {
            return Err(CliError::message(format!(
                "job {} was not started by you on this host: wait for it there",
                job.local_id()
            )));
        };
        let state = match logged.progress {
            Some(progress) => progress.state,
            None => JobRunState::Interrupted,
        };
        if logged.ended_unix_s.is_some() {
            // Earlier releases logged no status.
            let status = logged.status.unwrap_or(u8::from(state != JobRunState::Done));
            return Ok(JobEnd { state: state.word(), status });
        }
        if is_gone {
            return Ok(JobEnd { state: "its dcrun is gone", status: exit::DC_ERROR });
        }
        // A dcrun gives up its directory before it logs the end, so the log is read once more after it has gone.
        is_gone = state != JobRunState::Running && !logged.pid.is_some_and(is_live_dcrun);
        pause.sleep();
    }
}
