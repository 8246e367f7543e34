//! `dccancel`: cancels jobs, or sends signals to their ranks.

use super::queue::{state, states};
use super::{Failed, NOT_ALL, Said, SchedArgs, filter};
use clap::Parser;
use dc_client::{ClusterError, Connection};
use dc_model::SubtaskId;
use dc_model::cluster::{Cancelled, FromClient, JobRow};
use dc_model::job::Array;
use dc_sys::files::shown;
use std::collections::{BTreeMap, BTreeSet};

#[derive(Parser, Debug)]
#[command(
    name = "dccancel",
    version,
    about = "Stops jobs of a cluster, or sends signals to their ranks",
    after_help = "See dccancel(1)."
)]
pub struct Cli {
    /// Jobs, by their numbers; tasks of an array, as 7_3 or 7_[3-9]; with -s also one subtask, as 7.12
    #[arg(value_name = "JOB")]
    jobs: Vec<String>,
    /// Only jobs of these users
    #[arg(short, long, value_name = "USERS")]
    user: Option<String>,
    /// Only your own jobs
    #[arg(long)]
    me: bool,
    /// Only jobs of this name
    #[arg(short, long, value_name = "NAME")]
    name: Option<String>,
    /// Only jobs in these states: waiting, running, stopping, merging
    #[arg(short = 't', long, value_name = "STATES")]
    state: Option<String>,
    /// Send this signal to the first process of each rank, and let the jobs go on
    #[arg(short, long, value_name = "SIGNAL")]
    signal: Option<String>,
    /// With -s: to all processes of each rank
    #[arg(short, long, requires = "signal")]
    full: bool,
    #[command(flatten)]
    sched: SchedArgs,
}

/// Runs `dccancel` and returns its exit status.
///
/// # Errors
/// Fails if no job could be cancelled or signalled.
pub fn run(cli: Cli, said: &mut Said<'_>) -> Result<u8, Failed> {
    let (mut given, mut arrays) = (Vec::new(), Vec::new());
    for word in cli.jobs.iter().flat_map(|list| filter::items(list)) {
        match filter::tasks(word)? {
            None => given.push(target(word)?),
            Some(tasks) => arrays.push(tasks),
        }
    }
    let numbers: Vec<u64> =
        given.iter().map(|(job, _)| *job).chain(arrays.iter().map(|(job, _)| *job)).collect();
    let users = filter::users(cli.user.as_deref(), cli.me)?;
    let states = cli.state.as_deref().map(states).transpose()?;
    let signal = match cli.signal.as_deref() {
        None => None,
        Some(given) => Some(
            dc_client::signal::parse(given)
                .ok_or_else(|| Failed::own(format!("-s {}: there is no such signal", shown(given))))?,
        ),
    };
    if let (Some((job, Some(subtask))), None) = (given.iter().find(|(_, subtask)| subtask.is_some()), signal)
    {
        return Err(Failed::own(format!(
            "{job}.{subtask}: a job is cancelled as a whole; -s SIGNAL {job}.{subtask} reaches that subtask alone"
        )));
    }
    if numbers.is_empty() && users.is_none() && cli.name.is_none() && states.is_none() {
        return Err(Failed::own(
            "say which jobs: their numbers, or --me, -u USER, -n NAME or -t STATE (dcqueue lists them)"
                .to_owned(),
        ));
    }
    let mut connection = cli.sched.dial()?;
    crate::signals::outlive_own_stop();
    let rows = connection.jobs(numbers.clone(), !numbers.is_empty(), &())?;
    let rows: BTreeMap<u64, JobRow> = rows.into_iter().map(|row| (row.id, row)).collect();
    let is_wanted = |row: &JobRow| {
        users.as_ref().is_none_or(|users| users.contains(&row.uid))
            && cli.name.as_ref().is_none_or(|name| *name == row.name)
            && states.as_ref().is_none_or(|states| states.contains(state(row)))
    };
    let is_named = !numbers.is_empty();
    let mut targets = if is_named { given } else { rows.keys().map(|id| (*id, None)).collect() };
    targets.retain(|(id, _)| rows.get(id).is_none_or(is_wanted));
    arrays.retain(|(id, _)| rows.get(id).is_none_or(is_wanted));
    let done = match signal {
        None => {
            let has_cores = |id: &u64| rows.get(id).is_some_and(|row| row.cores > 0);
            let jobs = targets.iter().map(|(id, _)| (*id, has_cores(id))).collect();
            let mut done = cancel(&mut connection, jobs, states.into_iter().flatten().collect(), is_named)?;
            cancel_tasks(&mut connection, arrays, &mut done)?;
            done
        }
        Some(signal) => {
            for (job, tasks) in arrays {
                targets.extend(tasks.indices().map(|index| (job, Some(SubtaskId(index)))));
            }
            send(&mut connection, targets, &rows, (signal, !cli.full))?
        }
    };
    done.lines.iter().try_for_each(|line| said.line(line))?;
    done.not.iter().try_for_each(|(why, jobs)| said.complain(&why.line(jobs)))?;
    if done.lines.is_empty() && done.not.is_empty() {
        said.complain("no job matches: nothing was done")?;
        return Ok(NOT_ALL);
    }
    Ok(if done.not.is_empty() { 0 } else { NOT_ALL })
}

/// A job, or one subtask of it.
type Target = (u64, Option<SubtaskId>);

/// Parses a job (`7`) or a subtask of a job (`7.12`).
fn target(given: &str) -> Result<Target, Failed> {
    let Some((job, subtask)) = given.split_once('.') else { return Ok((filter::job(given)?, None)) };
    let subtask = subtask.parse().map_err(|_| Failed::own(format!("{} is not a subtask", shown(given))))?;
    Ok((filter::job(job)?, Some(SubtaskId(subtask))))
}

/// The result of `dccancel`: one line per success, and the failed jobs grouped by reason.
#[derive(Default)]
struct Done {
    lines: Vec<String>,
    not: BTreeMap<Why, Vec<u64>>,
}

/// Why a job was not cancelled or signalled.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Why {
    Unknown,
    Ended(u8),
    Refused(String),
}

impl Why {
    fn line(&self, jobs: &[u64]) -> String {
        let (numbers, is_one) = (ranges(jobs.iter().copied()), jobs.len() == 1);
        let s = if is_one { "" } else { "s" };
        match self {
            Self::Unknown => format!("there {} no job{s} {numbers}", if is_one { "is" } else { "are" }),
            Self::Ended(status) => {
                let have = if is_one { "has" } else { "have" };
                format!("job{s} {numbers} {have} ended already, with status {status}")
            }
            Self::Refused(text) => format!("job{s} {numbers}: {text}"),
        }
    }
}

/// Formats numbers as ranges, such as `1-3,7`.
pub(crate) fn ranges(numbers: impl IntoIterator<Item = u64>) -> String {
    let mut ranges: Vec<(u64, u64)> = Vec::new();
    for number in numbers {
        match ranges.last_mut().filter(|(_, last)| last.checked_add(1) == Some(number)) {
            Some((_, last)) => *last = number,
            None => ranges.push((number, number)),
        }
    }
    let shown = ranges.iter().map(|(first, last)| match first == last {
        true => first.to_string(),
        false => format!("{first}-{last}"),
    });
    shown.collect::<Vec<_>>().join(",")
}

/// Cancels jobs in an order that keeps any of them from starting because another has ended. `jobs` maps each job to
/// whether it has cores. Returns the acting user's uid and each job's outcome.
pub(crate) fn together(
    connection: &mut Connection,
    jobs: BTreeMap<u64, bool>,
    states: Vec<String>,
) -> Result<(u32, BTreeMap<u64, Cancelled>), ClusterError> {
    /// The scheduler needs some kilobytes for each job of a request, and serves no other command meanwhile.
    const BATCH_JOBS: usize = 1000;
    let mut order: Vec<u64> = jobs.keys().copied().collect();
    order.sort_by_key(|id| (jobs[id], std::cmp::Reverse(*id)));
    let (mut uid, mut outcomes) = (0, BTreeMap::new());
    for batch in order.chunks(BATCH_JOBS) {
        let (by, answers) =
            connection.cancel(BTreeSet::from_iter(batch).into_iter().copied().collect(), states.clone())?;
        uid = by;
        outcomes.extend(answers);
    }
    Ok((uid, outcomes))
}

fn cancel(
    connection: &mut Connection,
    jobs: BTreeMap<u64, bool>,
    states: Vec<String>,
    is_named: bool,
) -> Result<Done, ClusterError> {
    let mut done = Done::default();
    let (uid, outcomes) = together(connection, jobs, states)?;
    for (id, what) in outcomes {
        let why = match what {
            Cancelled::Stopping => {
                done.lines.push(format!("job {id} is being stopped"));
                continue;
            }
            Cancelled::Passed => continue,
            // The job ended after it was listed, which is what the user wanted.
            Cancelled::Ended(_) if !is_named => continue,
            Cancelled::Ended(status) => Why::Ended(status),
            Cancelled::NotYours => Why::Refused(format!("user {uid} may not stop this job")),
            Cancelled::Unknown => Why::Unknown,
        };
        done.not.entry(why).or_default().push(id);
    }
    Ok(done)
}

fn cancel_tasks(
    connection: &mut Connection,
    arrays: Vec<(u64, Array)>,
    done: &mut Done,
) -> Result<(), Failed> {
    for (job, tasks) in arrays {
        connection.check_release()?;
        match connection.order(|request| FromClient::CancelTasks { request, job, tasks }) {
            Err(ClusterError::Refused { text, .. }) => {
                done.not.entry(Why::Refused(text)).or_default().push(job)
            }
            answer => done.lines.push(answer?),
        }
    }
    Ok(())
}

/// Sends a signal to each target.
fn send(
    connection: &mut Connection,
    targets: Vec<Target>,
    rows: &BTreeMap<u64, JobRow>,
    (signal, leaders_only): (u8, bool),
) -> Result<Done, ClusterError> {
    let mut done = Done::default();
    for (id, subtask) in targets {
        let why = match rows.get(&id) {
            None => Why::Unknown,
            Some(JobRow { status: Some(status), .. }) => Why::Ended(*status),
            Some(_) => match connection.signal(id, subtask, signal, leaders_only) {
                Ok(text) => {
                    done.lines.push(text);
                    continue;
                }
                Err(ClusterError::Refused { text, .. }) => Why::Refused(text),
                Err(error) => return Err(error),
            },
        };
        done.not.entry(why).or_default().push(id);
    }
    Ok(done)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reason_is_told_once() {
        let refused = Why::Refused("no".to_owned());
        assert_eq!(refused.line(&[4]), "job 4: no");
        assert_eq!(refused.line(&[1, 2, 3, 7, 9, 10]), "jobs 1-3,7,9-10: no");
        assert_eq!(Why::Unknown.line(&[3]), "there is no job 3");
        assert_eq!(Why::Ended(7).line(&[3, 5]), "jobs 3,5 have ended already, with status 7");
    }

    #[test]
    fn jobs_and_subtasks_are_read() {
        let read = |given: &str| target(given).ok();
        assert_eq!(read("7"), Some((7, None)));
        assert_eq!(read("7.12"), Some((7, Some(SubtaskId(12)))));
        for bad in ["", "7.", ".3", "7.x", "7.1.2", "7.-1", "x"] {
            assert_eq!(read(bad), None, "{bad}");
        }
    }
}
