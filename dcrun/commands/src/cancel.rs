//! `dccancel`: cancels jobs, or sends signals to their ranks.

use super::labels::LabelFilter;
use super::queue::job_state_name;
use super::states::StateNames;
use super::{CliError, CommandPrinter, EXIT_PARTIAL_FAILURE, SchedulerArgs, filter};
use clap::Parser;
use dc_client::{ClusterError, SchedulerConnection};
use dc_model::SubtaskId;
use dc_model::cluster::query::detail::JobDetailFilter;
use dc_model::cluster::{CancelOutcome, FromClient, JobRow};
use dc_model::job::Array;
use dc_spool::lock::JobLock;
use dc_sys::files::{OpenDir, escaped};
use dcrun_run::naming::{IdentifiedJob, JobPlace, NamedJob, NumberedJob, Purpose, ScheduledJob};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use std::collections::{BTreeMap, BTreeSet};

const EXAMPLES: &str = "Examples:
  dccancel 12               # stop a job
  dccancel '12_[3-9]'       # some tasks of an array
  dccancel --me -t waiting  # all of yours that have not begun
  dccancel -s USR1 12       # send a signal, and let it go on

See dccancel(1).";

#[derive(Parser, Debug)]
#[command(
    name = "dccancel",
    version,
    about = "Stops jobs of a cluster, or sends signals to their ranks",
    after_help = EXAMPLES
)]
pub(crate) struct DccancelCli {
    /// Numbers or names of jobs, or last; tasks, as 7_3 or 7_[3-9]; a step, as 7.0, or with -s a subtask
    #[arg(value_name = "JOB")]
    jobs: Vec<String>,
    /// The same, as in dcqueue
    #[arg(short = 'j', long = "jobs", alias = "job", value_name = "JOBS")]
    listed_jobs: Vec<String>,
    /// Only jobs of these users
    #[arg(short, long, alias = "users", value_name = "USERS")]
    user: Option<String>,
    /// Only your own jobs
    #[arg(long)]
    me: bool,
    /// Only jobs of this name
    #[arg(short, long, alias = "job-name", value_name = "NAME")]
    name: Option<String>,
    #[command(flatten)]
    labels: LabelFilter,
    /// Only jobs in these states: waiting, running, suspended, stopping, merging
    #[arg(short = 't', long, alias = "states", value_name = "STATES")]
    state: Option<String>,
    /// Send this signal to the first process of each rank, and let the jobs go on
    #[arg(short, long, value_name = "SIGNAL")]
    signal: Option<String>,
    /// With -s: to all processes of each rank
    #[arg(short, long, requires = "signal")]
    full: bool,
    #[command(flatten)]
    sched: SchedulerArgs,
}

/// Runs `dccancel` and returns its exit status.
///
/// # Errors
/// Fails if no job could be cancelled or signalled.
pub(crate) fn run(cli: DccancelCli, printer: &mut CommandPrinter<'_>) -> Result<u8, CliError> {
    let users = filter::parse_users(cli.user.as_deref(), cli.me)?;
    let states = cli.state.as_deref().map(|given| StateNames::of_jobs().parse(given)).transpose()?;
    let signal = match cli.signal.as_deref() {
        None => None,
        Some(given) => Some(dc_client::signal::parse_signal(given).ok_or_else(|| {
            CliError::message(format!("-s {}: there is no such signal; kill -l lists them", escaped(given)))
        })?),
    };
    let NamedTargets { given, mut arrays, local } = resolve_targets(&cli, signal.is_some())?;
    let numbers: Vec<u64> =
        given.iter().map(|(job, _)| *job).chain(arrays.iter().map(|(job, _)| *job)).collect();
    let mut status = 0;
    if let Some(first) = local.first() {
        let has_filter = users.is_some() || cli.name.is_some() || states.is_some() || !cli.labels.is_empty();
        if has_filter || signal.is_some() {
            let id = first.local_id();
            return Err(CliError::message(format!("job {id} has no scheduler: cancel it without options")));
        }
        for job in &local {
            status = status.max(cancel_local_job(job, printer)?);
        }
        if numbers.is_empty() {
            return Ok(status);
        }
    }
    if numbers.is_empty()
        && users.is_none()
        && cli.name.is_none()
        && states.is_none()
        && cli.labels.is_empty()
    {
        return Err(CliError::message(
            "say which jobs: their numbers, or --me, -u USER, -n NAME, -p QUEUE or -t STATE (dcqueue lists them)"
                .to_owned(),
        ));
    }
    let mut connection = cli.sched.connect()?;
    dcrun_run::signals::block_sigterm_inside_job();
    let rows = connection.list_jobs(numbers.clone(), !numbers.is_empty(), &())?;
    let labels = connection.job_queues_and_accounts(if cli.labels.is_empty() { &[] } else { &rows })?;
    cli.labels.warn_about_unknown(&mut connection, labels.iter().map(<[_; 2]>::each_ref), printer)?;
    let excluded = rows.iter().zip(&labels).filter(|(_, labels)| !cli.labels.accepts(labels));
    let excluded: BTreeSet<u64> = excluded.map(|(row, _)| row.id).collect();
    let rows: BTreeMap<u64, JobRow> = rows.into_iter().map(|row| (row.id, row)).collect();
    let is_wanted = |row: &JobRow| {
        users.as_ref().is_none_or(|users| users.contains(&row.uid))
            && !excluded.contains(&row.id)
            && cli.name.as_ref().is_none_or(|name| *name == row.name)
    };
    let is_named = !numbers.is_empty();
    let mut targets = if is_named { given } else { rows.keys().map(|id| (*id, None)).collect() };
    targets.retain(|(id, _)| rows.get(id).is_none_or(is_wanted));
    arrays.retain(|(id, _)| rows.get(id).is_none_or(is_wanted));
    if let Some(states) = &states {
        targets.retain(|(id, _)| rows.get(id).is_none_or(|row| states.contains(job_state_name(row))));
        arrays = tasks_in_states(&mut connection, arrays, states)?;
    }
    let done = match signal {
        None => {
            let has_cores = |id: &u64| rows.get(id).is_some_and(|row| row.cores > 0);
            let jobs = targets.iter().map(|(id, _)| (*id, has_cores(id))).collect();
            let mut done =
                cancel_jobs(&mut connection, jobs, states.into_iter().flatten().collect(), is_named)?;
            cancel_array_tasks(&mut connection, arrays, &mut done)?;
            done
        }
        Some(signal) => {
            for (job, tasks) in arrays {
                targets.extend(tasks.indices().map(|index| (job, Some(SubtaskId(index)))));
            }
            signal_targets(&mut connection, targets, &rows, (signal, !cli.full))?
        }
    };
    done.success_lines.iter().try_for_each(|line| printer.print_line(line))?;
    done.failures.iter().try_for_each(|(why, jobs)| printer.print_error(&why.message(jobs)))?;
    if done.success_lines.is_empty() && done.failures.is_empty() {
        printer.print_error("no job matches: nothing was done; dcqueue lists the jobs")?;
        return Ok(EXIT_PARTIAL_FAILURE);
    }
    Ok(if done.failures.is_empty() { status } else { EXIT_PARTIAL_FAILURE })
}

/// A job or one of its subtasks, to be cancelled or signalled.
type CancelTarget = (u64, Option<SubtaskId>);

/// What the words on the command line name.
#[derive(Default)]
struct NamedTargets {
    given: Vec<CancelTarget>,
    arrays: Vec<(u64, Array)>,
    local: Vec<IdentifiedJob>,
}

/// Resolves all words before anything is done, so that one mistake leaves every job alone.
fn resolve_targets(cli: &DccancelCli, has_signal: bool) -> Result<NamedTargets, CliError> {
    let mut targets = NamedTargets::default();
    let mut resolver = cli.sched.resolver();
    for word in cli.jobs.iter().chain(&cli.listed_jobs).flat_map(|list| filter::split_comma_list(list)) {
        let named = resolver.resolve(word.as_ref(), Purpose::Control)?;
        // `7.12` is a subtask for a signal, and otherwise a step.
        let part = match &named {
            NamedJob::Numbered(NumberedJob { job, step: Some(part) }) if job.tasks.is_none() => {
                Some((job.id, *part))
            }
            _ => None,
        };
        if has_signal && let Some((job, subtask)) = part {
            targets.given.push((job, Some(SubtaskId(subtask))));
            continue;
        }
        match resolver.locate(named) {
            Ok(JobPlace::Scheduler(ScheduledJob { id, tasks: None })) => targets.given.push((id, None)),
            Ok(JobPlace::Scheduler(ScheduledJob { id, tasks: Some(tasks) })) => {
                targets.arrays.push((id, tasks))
            }
            Ok(JobPlace::OneMachine(job)) => targets.local.push(job),
            Err(error) if part.is_some() && error.is_missing_job() => {
                return Err(CliError::message(format!(
                    "{word} is no step, and a job of dcrun is cancelled as a whole; -s SIGNAL {word} reaches one subtask"
                )));
            }
            Err(error) => return Err(error.into()),
        }
    }
    Ok(targets)
}

/// Keeps those of the named tasks whose own state is one of `states`.
fn tasks_in_states(
    connection: &mut SchedulerConnection,
    arrays: Vec<(u64, Array)>,
    states: &BTreeSet<String>,
) -> Result<Vec<(u64, Array)>, CliError> {
    let mut selected = Vec::new();
    for (id, named) in arrays {
        let selection = JobDetailFilter { ids: vec![id], include_ended: true, ..JobDetailFilter::default() };
        let details = connection.job_details(selection)?;
        let Some(job) = details.first() else {
            // An unknown job is reported with the other failures.
            selected.push((id, named));
            continue;
        };
        let mut matching = BTreeSet::new();
        for run in &job.runs {
            if states.contains(run.state.word()) {
                let tasks = run.tasks.as_ref().unwrap_or(&named);
                matching.extend(tasks.indices());
            }
        }
        let indices: Vec<u32> = named.indices().filter(|index| matching.contains(index)).collect();
        if !indices.is_empty() {
            selected.push((id, Array::from_indices(indices)?));
        }
    }
    Ok(selected)
}

/// The dcrun that holds the lock of the job's directory.
fn pid_of_dcrun(job: &IdentifiedJob) -> Option<Pid> {
    let dir = OpenDir::open(job.directory.as_deref()?).ok()?;
    Some(Pid::from_raw(JobLock::holder_pid(&dir)?.try_into().ok()?))
}

/// Stops a job on one machine through its dcrun, and returns the exit status.
fn cancel_local_job(job: &IdentifiedJob, printer: &mut CommandPrinter<'_>) -> Result<u8, CliError> {
    let id = job.local_id();
    let status = job.logged.as_ref().and_then(|logged| logged.status);
    let why = match (pid_of_dcrun(job), status) {
        (Some(pid), _) => match kill(pid, Signal::SIGTERM) {
            Ok(()) => {
                printer.print_line(&format!("job {id} is being stopped"))?;
                return Ok(0);
            }
            Err(errno) => format!("job {id}: cannot signal its dcrun: {}", errno.desc()),
        },
        (None, Some(status)) => format!("job {id} has ended already, with status {status}"),
        (None, None) => format!("job {id} does not run on this host"),
    };
    printer.print_error(&why)?;
    Ok(EXIT_PARTIAL_FAILURE)
}

/// The result of `dccancel`: one line per success, and the failed jobs grouped by reason.
#[derive(Default)]
struct CancelReport {
    success_lines: Vec<String>,
    failures: BTreeMap<CancelFailure, Vec<u64>>,
}

/// Why a job was not cancelled or signalled.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum CancelFailure {
    UnknownJob,
    AlreadyEnded(u8),
    Refused(String),
}

impl CancelFailure {
    fn message(&self, jobs: &[u64]) -> String {
        let (numbers, is_one) = (number_ranges(jobs.iter().copied()), jobs.len() == 1);
        let s = if is_one { "" } else { "s" };
        match self {
            Self::UnknownJob => format!(
                "there {} no job{s} {numbers} in the queue: dcqueue lists them",
                if is_one { "is" } else { "are" }
            ),
            Self::AlreadyEnded(status) => {
                let have = if is_one { "has" } else { "have" };
                format!("job{s} {numbers} {have} ended already, with status {status}")
            }
            Self::Refused(text) => format!("job{s} {numbers}: {text}"),
        }
    }
}

/// Formats numbers as ranges, such as `1-3,7`.
pub fn number_ranges(numbers: impl IntoIterator<Item = u64>) -> String {
    let mut number_ranges: Vec<(u64, u64)> = Vec::new();
    for number in numbers {
        match number_ranges.last_mut().filter(|(_, last)| last.checked_add(1) == Some(number)) {
            Some((_, last)) => *last = number,
            None => number_ranges.push((number, number)),
        }
    }
    let shown = number_ranges.iter().map(|(first, last)| match first == last {
        true => first.to_string(),
        false => format!("{first}-{last}"),
    });
    shown.collect::<Vec<_>>().join(",")
}

/// Cancels jobs in an order that keeps any of them from starting because another has ended. `jobs` maps each job to
/// whether it has cores. Returns the acting user's uid and each job's outcome.
pub fn cancel_in_safe_order(
    connection: &mut SchedulerConnection,
    jobs: BTreeMap<u64, bool>,
    states: Vec<String>,
) -> Result<(u32, BTreeMap<u64, CancelOutcome>), ClusterError> {
    /// The maximum number of jobs in one cancel request. The scheduler needs some kilobytes for each job of a request,
    /// and serves no other command meanwhile.
    const JOBS_PER_REQUEST: usize = 1000;
    let mut order: Vec<u64> = jobs.keys().copied().collect();
    order.sort_by_key(|id| (jobs[id], std::cmp::Reverse(*id)));
    let (mut uid, mut outcomes) = (0, BTreeMap::new());
    for batch in order.chunks(JOBS_PER_REQUEST) {
        let (by, answers) = connection
            .cancel_jobs(BTreeSet::from_iter(batch).into_iter().copied().collect(), states.clone())?;
        uid = by;
        outcomes.extend(answers);
    }
    Ok((uid, outcomes))
}

fn cancel_jobs(
    connection: &mut SchedulerConnection,
    jobs: BTreeMap<u64, bool>,
    states: Vec<String>,
    is_named: bool,
) -> Result<CancelReport, ClusterError> {
    let mut done = CancelReport::default();
    let (uid, outcomes) = cancel_in_safe_order(connection, jobs, states)?;
    for (id, what) in outcomes {
        let why = match what {
            CancelOutcome::Stopping => {
                done.success_lines.push(format!("job {id} is being stopped"));
                continue;
            }
            CancelOutcome::Skipped => continue,
            // The job ended after it was listed, which is what the user wanted.
            CancelOutcome::AlreadyEnded(_) if !is_named => continue,
            CancelOutcome::AlreadyEnded(status) => CancelFailure::AlreadyEnded(status),
            CancelOutcome::NotOwner => CancelFailure::Refused(format!(
                "user {uid} may not stop this job: only its owner and operators may"
            )),
            CancelOutcome::UnknownJob => CancelFailure::UnknownJob,
        };
        done.failures.entry(why).or_default().push(id);
    }
    Ok(done)
}

fn cancel_array_tasks(
    connection: &mut SchedulerConnection,
    arrays: Vec<(u64, Array)>,
    done: &mut CancelReport,
) -> Result<(), CliError> {
    for (job, tasks) in arrays {
        match connection.request_text(|request| FromClient::CancelTasks { request, job, tasks }) {
            Err(ClusterError::Refused { text, .. }) => {
                done.failures.entry(CancelFailure::Refused(text)).or_default().push(job)
            }
            answer => done.success_lines.push(answer?),
        }
    }
    Ok(())
}

/// Sends a signal to each of the given jobs or subtasks, and collects the outcomes.
fn signal_targets(
    connection: &mut SchedulerConnection,
    targets: Vec<CancelTarget>,
    rows: &BTreeMap<u64, JobRow>,
    (signal, leaders_only): (u8, bool),
) -> Result<CancelReport, ClusterError> {
    let mut done = CancelReport::default();
    // A filter finds both an srun's placeholder and its step, and a second signal often aborts a save.
    let mut signalled = BTreeSet::new();
    for (id, subtask) in targets {
        let why = match rows.get(&id) {
            None => CancelFailure::UnknownJob,
            Some(JobRow { status: Some(status), .. }) => CancelFailure::AlreadyEnded(*status),
            Some(row) => {
                match signal_job_or_steps(connection, row, subtask, signal, leaders_only, &mut signalled) {
                    Ok(lines) => {
                        done.success_lines.extend(lines);
                        continue;
                    }
                    Err(ClusterError::Refused { text, .. }) => CancelFailure::Refused(text),
                    Err(error) => return Err(error),
                }
            }
        };
        done.failures.entry(why).or_default().push(id);
    }
    Ok(done)
}

/// Returns the scheduler's answers. Of an srun or salloc only the steps get the signal, which would end its placeholder.
fn signal_job_or_steps(
    connection: &mut SchedulerConnection,
    job: &JobRow,
    subtask: Option<SubtaskId>,
    signal: u8,
    leaders_only: bool,
    signalled: &mut BTreeSet<CancelTarget>,
) -> Result<Vec<String>, ClusterError> {
    let may_be_spared = job.subtasks == 1 && signal != Signal::SIGKILL as u8;
    let steps = if may_be_spared { connection.jobs_inside_interactive_job(job.id)? } else { None };
    let mut receivers = steps.unwrap_or_else(|| vec![job.id]);
    if receivers.is_empty() {
        return Ok(vec![format!("signal {signal} reaches no process: job {} runs no step", job.id)]);
    }
    receivers.retain(|id| signalled.insert((*id, subtask)));
    receivers.into_iter().map(|id| connection.signal_job(id, subtask, signal, leaders_only)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failure_message_groups_jobs_by_reason() {
        let refused = CancelFailure::Refused("no".to_owned());
        assert_eq!(refused.message(&[4]), "job 4: no");
        assert_eq!(refused.message(&[1, 2, 3, 7, 9, 10]), "jobs 1-3,7,9-10: no");
        assert_eq!(
            CancelFailure::UnknownJob.message(&[3]),
            "there is no job 3 in the queue: dcqueue lists them"
        );
        assert_eq!(
            CancelFailure::AlreadyEnded(7).message(&[3, 5]),
            "jobs 3,5 have ended already, with status 7"
        );
    }
}
