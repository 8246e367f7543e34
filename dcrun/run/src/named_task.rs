//! The jobs that `--attach` and `--resume` name.

use crate::history::{self, LoggedJob};
use crate::messages::print_message;
use crate::naming::{JobPlace, JobResolver, NamedJob, NamingError, Purpose, ScheduledJob};
use crate::process_env::ProcessEnv;
use crate::request::SchedulerChoice;
use dc_client::SchedulerTarget;
use dc_client::history::latest_resumable_job;
use dc_client::report::JobRunState;
use dc_model::cluster::client::JobRef;
use dc_model::exit;
use std::collections::HashMap;
use std::path::{Path, PathBuf};

pub(crate) enum ResumedJob {
    Number(u64),
    Directory(PathBuf),
}

/// Refuses tasks: what is done to their job would reach the other tasks too.
pub(crate) fn whole_job(job: &ScheduledJob, option: &str, remedy: &str) -> Result<u64, NamingError> {
    match job.tasks {
        None => Ok(job.id),
        Some(_) => {
            Err(NamingError::Unsuitable(format!("{option} takes a whole array, as {}; {remedy}", job.id)))
        }
    }
}

pub(crate) fn job_to_attach(word: &str, target: &SchedulerTarget) -> Result<JobRef, NamingError> {
    let mut resolver = JobResolver::new(|| Ok(Some(target.clone())));
    match resolver.resolve(word.as_ref(), Purpose::Control)? {
        NamedJob::Numbered(job) => {
            let job = resolver.without_step(job)?;
            Ok(JobRef::Id(whole_job(&job, "--attach", &format!("dclog -f {job} follows a task"))?))
        }
        NamedJob::Identified(job) if dc_starter::exec_session::is_running_locally(job.uuid) => {
            Err(job.lacks_scheduler())
        }
        NamedJob::Identified(job) => Ok(JobRef::Uuid(job.uuid)),
    }
}

/// The latest job that dcrun has started in its working directory, and that can be resumed.
pub(crate) fn latest_job_to_resume(
    sched: &SchedulerChoice,
    at: &ProcessEnv,
) -> Result<Option<LoggedJob>, NamingError> {
    let mut jobs = history::list_jobs(at);
    jobs.retain(|job| job.cwd == at.cwd && (job.id.is_none() || *sched != SchedulerChoice::Local));
    let mut chosen = latest_resumable_job(&jobs, &at.cwd);
    let later = Vec::from_iter(jobs.iter().rev().take_while(|job| Some(*job) != chosen));
    let statuses = statuses_of_unfollowed_jobs(&later, sched, at)?;
    let mut is_later_job_running = false;
    for job in later {
        match statuses.get(&job.uuid) {
            Some(Some(exit::OK)) => {}
            Some(Some(_)) => {
                chosen = Some(job);
                break;
            }
            Some(None) => is_later_job_running = true,
            None => {
                is_later_job_running |= matches!(job.progress, Some(run) if run.state == JobRunState::Running)
            }
        }
    }
    if let Some(job) = chosen {
        crate::naming::last::check_logged_since(job.started_unix_s.unsigned_abs() * 1000)?;
    }
    if is_later_job_running && let Some(job) = chosen {
        print_message(&format!(
            "a later job of this directory has not ended; this resumes the earlier {}",
            job.command
        ));
    }
    Ok(chosen.cloned())
}

/// The exit statuses, by uuid, of those jobs that no dcrun has followed to their end. Only the scheduler knows them. A
/// job that has not ended has `None`, and one that the scheduler does not know is left out.
fn statuses_of_unfollowed_jobs(
    jobs: &[&LoggedJob],
    sched: &SchedulerChoice,
    at: &ProcessEnv,
) -> Result<HashMap<String, Option<u8>>, NamingError> {
    let mut statuses = HashMap::new();
    let unfollowed = jobs.iter().filter(|job| job.progress.is_none());
    let ids = Vec::from_iter(unfollowed.filter_map(|job| job.id));
    if !ids.is_empty()
        && let Some(connection) = JobResolver::for_dcrun(sched, at).connection()?
    {
        for row in connection.list_jobs(ids, true, &())? {
            statuses.insert(row.uuid.to_string(), row.status);
        }
    }
    Ok(statuses)
}

pub(crate) fn job_to_resume(
    word: &Path,
    detach: bool,
    sched: &SchedulerChoice,
    at: &ProcessEnv,
) -> Result<ResumedJob, NamingError> {
    let mut resolver = JobResolver::for_dcrun(sched, at);
    let job = match resolver.resolve(word.as_os_str(), Purpose::Repeat) {
        // The resume of a directory says what is wrong with it.
        Err(NamingError::UnknownWord { .. }) if !detach => return Ok(ResumedJob::Directory(word.to_owned())),
        job => job?,
    };
    let place = match job {
        NamedJob::Identified(job) if job.has_own_journal() => JobPlace::OneMachine(job),
        job => resolver.locate(job)?,
    };
    let job = match place {
        JobPlace::Scheduler(job) => {
            let remedy = format!("dcctl requeue {job} runs a task again");
            return Ok(ResumedJob::Number(whole_job(&job, "--resume", &remedy)?));
        }
        JobPlace::OneMachine(job) => job,
    };
    if detach {
        let text = format!("job {} gives its output to dcrun: resume it without --detach", job.local_id());
        return Err(NamingError::Unsuitable(text));
    }
    match job.directory {
        Some(directory) => Ok(ResumedJob::Directory(directory)),
        // Another job may have taken the path of its directory.
        None => Err(NamingError::NoSuchJob(format!(
            "the directory of job {} does not exist: there is no job to resume",
            job.local_id()
        ))),
    }
}
