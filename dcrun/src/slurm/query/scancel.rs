//! `scancel`: cancels or signals jobs, array tasks and steps.

use super::ids::Ids;
use super::job::{self, Job};
use super::state::{PENDING, State};
use super::{Common, ERROR, bare_error, default_from, failed_call, in_outage};
use crate::commands::{Said, cancel, filter};
use crate::slurm::outage::{LONG_WAIT, WAIT};
use clap::Parser;
use dc_cli::Failed;
use dc_client::{ClusterError, Connection};
use dc_model::SubtaskId;
use dc_model::cluster::client::WhichJob;
use dc_model::cluster::detail::Selection;
use dc_model::cluster::{Cancelled, FromClient};
use dc_model::job::Array;
use dc_model::shown::shown;
use std::collections::{BTreeMap, BTreeSet};

const SIGKILL: u8 = 9;
const DENIED: &str = "Access/permission denied";
const INVALID: &str = "Invalid job id specified";

#[derive(Parser, Debug)]
#[command(name = "scancel", about = "Cancels or signals jobs of a dc cluster, as Slurm's scancel does")]
pub struct Cli {
    /// Jobs, tasks such as 12_3 or 12_[3-9], and steps such as 12.0
    #[arg(value_name = "JOB")]
    jobs: Vec<String>,
    /// Only jobs of this account
    #[arg(short = 'A', long, value_name = "ACCOUNT")]
    account: Option<String>,
    /// Signal the script's shell instead of the steps
    #[arg(short, long)]
    batch: bool,
    #[arg(long, hide = true)]
    ctld: bool,
    /// Signal the script with its children, and the steps
    #[arg(short, long)]
    full: bool,
    /// Only your own jobs
    #[arg(long)]
    me: bool,
    /// Only jobs of this name
    #[arg(short, long, alias = "jobname", value_name = "NAME")]
    name: Option<String>,
    /// Only jobs that run on one of these nodes
    #[arg(short = 'w', long, value_name = "NODES")]
    nodelist: Option<String>,
    /// Only jobs in this partition
    #[arg(short, long, value_name = "PARTITION")]
    partition: Option<String>,
    /// Only jobs with this QOS
    #[arg(short, long, value_name = "QOS")]
    qos: Option<String>,
    /// No message about jobs that have ended
    #[arg(short = 'Q', long)]
    quiet: bool,
    /// Only jobs in this reservation
    #[arg(short = 'R', long, value_name = "NAME")]
    reservation: Option<String>,
    /// Send this signal instead of cancelling
    #[arg(short, long, value_name = "SIGNAL")]
    signal: Option<String>,
    /// Only jobs in this state
    #[arg(short = 't', long, value_name = "STATE")]
    state: Option<String>,
    /// Only jobs of this user
    #[arg(short, long, value_name = "USER")]
    user: Option<String>,
    /// Name each job
    #[arg(short, long, action = clap::ArgAction::Count)]
    verbose: u8,
    /// Only jobs with this wckey
    #[arg(long, value_name = "KEY")]
    wckey: Option<String>,
    #[command(flatten)]
    common: Common,
}

/// Jobs that were not cancelled or signalled, each with the reason.
type Errors = Vec<(String, String)>;

pub fn run(mut cli: Cli, said: &mut Said<'_>) -> Result<u8, Failed> {
    cli.read_variables();
    let ended = cancel_selected(&cli, said);
    in_outage(ended, said, |outage| {
        if !cli.names_jobs_only() {
            return failed_call("slurm_load_jobs error")(outage);
        }
        let words = cli.jobs.iter().flat_map(|list| list.split_whitespace()).flat_map(filter::items);
        let line = |id| format!("scancel: error: Kill job error on job id {}: {outage}\n", shown(id));
        (words.map(line).collect(), outage.code())
    })
}

fn cancel_selected(cli: &Cli, said: &mut Said<'_>) -> Result<u8, Failed> {
    let ids = Ids::parse(&cli.jobs).map_err(|word| Failed::own(format!("Invalid job id {}", shown(word))))?;
    let signal =
        match cli.signal.as_deref().map(|given| dc_client::signal::parse(given).ok_or(given)).transpose() {
            Ok(signal) => signal,
            Err(given) => return bare_error(said, &format!("Unknown job signal: {given}")),
        };
    let states = match cli.state.as_deref().map(State::list).transpose() {
        Ok(states) => states,
        Err(given) => return bare_error(said, &format!("Invalid job state specified: {given}")),
    };
    let uids = filter::users(cli.user.as_deref(), cli.me);
    let uids = uids.map_err(|why| Failed::own(format!("Invalid user name: {why}")))?;
    let nodes = filter::hosts(&cli.nodelist)?;
    let filters = [
        (&cli.account, 'a'),
        (&cli.partition, 'P'),
        (&cli.qos, 'q'),
        (&cli.reservation, 'v'),
        (&cli.wckey, 'w'),
    ];
    let has_filter = cli.has_filter();
    let is_named = !ids.is_empty();
    // `scancel --me "$UNSET"` must not cancel everything.
    if !is_named && (!has_filter || !cli.jobs.is_empty()) {
        return Err(Failed::own("No job identification provided"));
    }
    let (mut connection, setup) =
        cli.common.dial_within(Some(if cli.names_jobs_only() { WAIT } else { LONG_WAIT }))?;
    crate::signals::outlive_own_stop();
    let is_cancel = signal.is_none_or(|signal| signal == SIGKILL && !cli.batch);
    let (mut errors, mut found) = (Errors::new(), BTreeSet::new());
    for (ids, are_steps) in ids.split().iter().zip([false, true]) {
        if ids.is_empty() && (is_named || are_steps) {
            continue;
        }
        let selection = Selection { names: cli.name.iter().cloned().collect(), ..Selection::default() };
        let mut jobs = job::list(&mut connection, setup.clone(), selection, ids)?;
        found.extend(jobs.iter().map(|job| job.detail.id));
        jobs.retain(|job| {
            uids.as_ref().is_none_or(|uids| uids.contains(&job.detail.uid))
                && states.as_ref().is_none_or(|states| states.contains(&job.state))
                && (cli.nodelist.is_none() || job.run.nodes.iter().any(|node| nodes.contains(node)))
                && filters.iter().all(|(given, letter)| job.passes(given.as_deref(), *letter))
        });
        if cli.verbose > 0 {
            let verb = signal.map_or("Terminating".to_owned(), |signal| format!("Signal {signal} to"));
            jobs.iter().try_for_each(|job| said.complain(&format!("{verb} job {}", job.id())))?;
        }
        errors.extend(match is_cancel && !are_steps {
            true => cancel_jobs(&mut connection, &jobs, ids, states.as_deref(), cli.nodelist.is_some())?,
            false => cli.send(&mut connection, &jobs, ids, signal)?,
        });
    }
    // Slurm reports no error for other users' jobs that are selected only by a filter.
    errors.retain(|(_, why)| is_named || uids.is_some() || why != DENIED);
    let mut status = if errors.is_empty() { 0 } else { ERROR };
    if !cli.quiet && !has_filter && (!is_cancel || cli.verbose > 0) {
        let missing = ids.jobs().into_iter().filter(|id| !found.contains(id));
        errors.extend(missing.map(|id| (id.to_string(), INVALID.to_owned())));
        status = if is_cancel || errors.is_empty() { status } else { ERROR };
    }
    for (id, why) in errors {
        said.complain(&format!("error: Kill job error on job id {id}: {why}"))?;
    }
    Ok(status)
}

fn note<T>(errors: &mut Errors, id: String, answer: Result<T, ClusterError>) -> Result<(), ClusterError> {
    match answer {
        Err(ClusterError::Refused { text, .. }) if text.contains(" may not ") => {
            errors.push((id, DENIED.to_owned()))
        }
        Err(ClusterError::Refused { text, .. }) => errors.push((id, text)),
        answer => drop(answer?),
    }
    Ok(())
}

/// Cancels jobs. If an array is selected by state or node, only its listed tasks are cancelled.
fn cancel_jobs(
    connection: &mut Connection,
    jobs: &[Job],
    ids: &Ids,
    states: Option<&[State]>,
    by_nodes: bool,
) -> Result<Errors, Failed> {
    let (mut whole, mut arrays, mut errors) =
        (BTreeMap::new(), BTreeMap::<u64, Vec<u32>>::new(), Errors::new());
    for job in jobs {
        let id = job.detail.id;
        match &job.run.tasks {
            Some(tasks) if states.is_some() || by_nodes || ids.names_tasks(id) => {
                arrays.entry(id).or_default().extend(tasks.indices());
            }
            _ => *whole.entry(id).or_default() |= job.state != PENDING,
        }
    }
    // A job that has started since it was listed as waiting is spared.
    let words = if states == Some(&[PENDING]) { vec!["waiting".to_owned()] } else { Vec::new() };
    for (id, outcome) in cancel::together(connection, whole, words)?.1 {
        errors.extend((outcome == Cancelled::NotYours).then(|| (id.to_string(), DENIED.to_owned())));
    }
    for (job, indices) in arrays {
        let tasks = Array::of(indices)?;
        note(
            &mut errors,
            job.to_string(),
            connection.order(|request| FromClient::CancelTasks { request, job, tasks }),
        )?;
    }
    // A task that ended after it was listed is not an error.
    errors.retain(|(_, why)| why == DENIED);
    Ok(errors)
}

impl Cli {
    fn has_filter(&self) -> bool {
        let Self { account, partition, qos, reservation, wckey, name, state, nodelist, user, .. } = self;
        self.me
            || [account, partition, qos, reservation, wckey, name, state, nodelist, user]
                .iter()
                .any(|it| it.is_some())
    }

    /// Whether Slurm's scancel would cancel without listing the jobs first.
    fn names_jobs_only(&self) -> bool {
        !self.has_filter() && self.signal.is_none() && self.jobs.iter().all(|list| !list.contains('.'))
    }

    fn read_variables(&mut self) {
        default_from(&mut self.account, "SCANCEL_ACCOUNT");
        default_from(&mut self.name, "SCANCEL_NAME");
        default_from(&mut self.partition, "SCANCEL_PARTITION");
        default_from(&mut self.qos, "SCANCEL_QOS");
        default_from(&mut self.state, "SCANCEL_STATE");
        default_from(&mut self.user, "SCANCEL_USER");
        default_from(&mut self.wckey, "SCANCEL_WCKEY");
        let is_set =
            |name| std::env::var(name).is_ok_and(|it| ["1", "t", "true"].contains(&&*it.to_lowercase()));
        self.batch |= is_set("SCANCEL_BATCH");
        self.full |= is_set("SCANCEL_FULL");
    }

    /// Signals scripts and steps. Without a signal, cancels the steps.
    fn send(
        &self,
        connection: &mut Connection,
        jobs: &[Job],
        ids: &Ids,
        signal: Option<u8>,
    ) -> Result<Errors, Failed> {
        let mut errors = Errors::new();
        if jobs.is_empty() {
            return Ok(errors);
        }
        let mut steps = BTreeMap::<_, Vec<_>>::new();
        for step in job::steps(connection, ids.jobs())? {
            if ids.has_step(step.job, step.task, &step.label) && (self.full || !self.batch) {
                steps.entry((step.job, step.task)).or_default().push(step.detail.id);
            }
        }
        for job in jobs {
            let (id, task) = (job.detail.id, job.task());
            if job.state == PENDING {
                let is_named =
                    ids.all().any(|it| it.job == id && (it.tasks.is_some() || !job.detail.is_array));
                errors.extend(is_named.then(|| (job.id(), "Job is pending execution".to_owned())));
                continue;
            }
            let is_whole = ids.has_step(id, task, "");
            let has_script = super::job_fields::is_script(job);
            let mut own = steps.remove(&(id, task)).unwrap_or_default();
            if !ids.names_tasks(id) {
                own.extend(steps.remove(&(id, None)).unwrap_or_default());
            }
            let to_script = if is_whole {
                self.batch || self.full || !has_script
            } else {
                ids.has_step(id, task, "batch")
            };
            if to_script {
                let leaders_only = self.batch && !self.full;
                let sent =
                    connection.signal(id, task.map(SubtaskId), signal.unwrap_or(SIGKILL), leaders_only);
                note(&mut errors, job.id(), sent)?;
            } else if let Some((task, signal)) = task.zip(signal).filter(|_| is_whole) {
                // The dcruns of a task may run inside its starter; this combination of flags reaches their ranks.
                let sent = connection.order(|request| FromClient::Signal {
                    request,
                    job: WhichJob::Id(id),
                    signal,
                    subtask: Some(SubtaskId(task)),
                    leaders_only: false,
                    wants_checkpoint: true,
                });
                note(&mut errors, job.id(), sent)?;
            } else if !is_whole && own.is_empty() {
                errors.push((job.id(), INVALID.to_owned()));
            }
            for step in own {
                match signal {
                    Some(signal) => {
                        note(&mut errors, job.id(), connection.signal(step, None, signal, false))?
                    }
                    None if connection.cancel(vec![step], Vec::new())?.1 == [(step, Cancelled::NotYours)] => {
                        errors.push((job.id(), DENIED.to_owned()));
                    }
                    None => {}
                }
            }
        }
        Ok(errors)
    }
}
