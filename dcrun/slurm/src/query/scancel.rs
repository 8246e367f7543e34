//! `scancel`: cancels or signals jobs, array tasks and steps.

use super::ids::SlurmJobIdFilter;
use super::job::{self, SlurmJobRow};
use super::state::{PENDING, SlurmJobState};
use super::{
    SLURM_EXIT_ERROR, SlurmQueryArgs, default_from_env, failed_call_message, print_unprefixed_error,
    report_outage,
};
use crate::outage::{LONG_OUTAGE_TIMEOUT, OUTAGE_TIMEOUT};
use clap::Parser;
use dc_cli::CliError;
use dc_client::{ClusterError, SchedulerConnection};
use dc_model::SubtaskId;
use dc_model::cluster::client::JobRef;
use dc_model::cluster::query::detail::JobDetailFilter;
use dc_model::cluster::{CancelOutcome, FromClient};
use dc_model::job::Array;
use dc_model::syntax::escape::{escape_controls, escaped};
use dcrun_commands::{CommandPrinter, cancel, filter};
use std::collections::{BTreeMap, BTreeSet};

const SIGKILL: u8 = 9;
const PERMISSION_DENIED_MESSAGE: &str = "Access/permission denied";
const INVALID_JOB_ID_MESSAGE: &str = "Invalid job id specified";

#[derive(Parser, Debug)]
#[command(name = "scancel", about = "Cancels or signals jobs of a dc cluster, as Slurm's scancel does")]
pub(crate) struct ScancelCli {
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
    /// Ask before each job
    #[arg(short, long)]
    interactive: bool,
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
    common: SlurmQueryArgs,
}

/// Jobs that were not cancelled or signalled, each with the reason.
type ScancelErrors = Vec<(String, String)>;

pub(crate) fn run(mut cli: ScancelCli, printer: &mut CommandPrinter<'_>) -> Result<u8, CliError> {
    cli.apply_env_defaults();
    let ended = cancel_selected_jobs(&cli, printer);
    report_outage(ended, printer, |outage| {
        if !cli.has_only_job_ids() {
            return failed_call_message("slurm_load_jobs error")(outage);
        }
        let words =
            cli.jobs.iter().flat_map(|list| list.split_whitespace()).flat_map(filter::split_comma_list);
        let line = |id| format!("scancel: error: Kill job error on job id {}: {outage}\n", escaped(id));
        (words.map(line).collect(), outage.exit_status())
    })
}

fn cancel_selected_jobs(cli: &ScancelCli, printer: &mut CommandPrinter<'_>) -> Result<u8, CliError> {
    let ids = SlurmJobIdFilter::parse(&cli.jobs)
        .map_err(|word| CliError::message(format!("Invalid job id {}", escaped(word))))?;
    if ids.job_ids().contains(&0) {
        return Err(CliError::message("Invalid job id 0"));
    }
    let signal = match cli
        .signal
        .as_deref()
        .map(|given| dc_client::signal::parse_signal(given).ok_or(given))
        .transpose()
    {
        Ok(signal) => signal,
        Err(given) => return print_unprefixed_error(printer, &format!("Unknown job signal: {given}")),
    };
    let states = match cli.state.as_deref().map(SlurmJobState::parse_filter).transpose() {
        Ok(states) => states,
        Err(given) => {
            return print_unprefixed_error(printer, &format!("Invalid job state specified: {given}"));
        }
    };
    let uids = filter::parse_users(cli.user.as_deref(), cli.me);
    let uids = uids.map_err(|why| CliError::message(format!("Invalid user name: {why}")))?;
    let nodes = filter::expand_hosts(&cli.nodelist)?;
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
        return Err(CliError::message("No job identification provided"));
    }
    let (mut connection, setup) = cli.common.connect_within(Some(if cli.has_only_job_ids() {
        OUTAGE_TIMEOUT
    } else {
        LONG_OUTAGE_TIMEOUT
    }))?;
    let mut ids = ids.resolved(&mut connection)?;
    dcrun_run::signals::block_sigterm_inside_job();
    let is_cancel = match signal {
        Some(signal) => signal == SIGKILL && !cli.batch,
        None => true,
    };
    let mut errors = ScancelErrors::new();
    let mut found = BTreeSet::new();
    let mut has_match = false;
    for array in ids.narrow_steps_of_arrays(&mut connection)? {
        found.insert(array);
        errors.push((array.to_string(), INVALID_JOB_ID_MESSAGE.to_owned()));
    }
    let [job_ids, step_ids] = ids.split_off_steps();
    // `--interactive` asks about each step.
    let step_ids = if cli.interactive { step_ids.split_by_id() } else { vec![step_ids] };
    for (ids, are_steps) in [(&job_ids, false)].into_iter().chain(step_ids.iter().map(|ids| (ids, true))) {
        if ids.is_empty() && (is_named || are_steps) {
            continue;
        }
        let selection =
            JobDetailFilter { names: cli.name.iter().cloned().collect(), ..JobDetailFilter::default() };
        let mut jobs = job::fetch_job_rows(&mut connection, setup.clone(), selection, ids)?;
        // Slurm does not ask about a job that is ending.
        jobs.retain(|job| !cli.interactive || job.state != super::state::COMPLETING);
        found.extend(jobs.iter().map(|job| job.detail.id));
        jobs.retain(|job| {
            uids.as_ref().is_none_or(|uids| uids.contains(&job.detail.uid))
                && states.as_ref().is_none_or(|states| states.contains(&job.state))
                && (cli.nodelist.is_none() || job.run.nodes.iter().any(|node| nodes.contains(node)))
                && filters.iter().all(|(given, letter)| job.matches_filter(given.as_deref(), *letter))
        });
        has_match |= !jobs.is_empty();
        if cli.interactive {
            jobs = confirmed_jobs(jobs, ids, printer)?;
        }
        if cli.verbose > 0 {
            let verb = match signal {
                Some(signal) => format!("Signal {signal} to"),
                None => "Terminating".to_owned(),
            };
            jobs.iter()
                .try_for_each(|job| printer.print_error(&format!("{verb} job {}", job.display_id())))?;
        }
        errors.extend(match is_cancel && !are_steps {
            true => {
                let is_by_task = cli.nodelist.is_some() || cli.interactive;
                cancel_jobs(&mut connection, &jobs, ids, states.as_deref(), is_by_task)?
            }
            false => cli.signal_jobs(&mut connection, &jobs, ids, signal)?,
        });
    }
    // Slurm reports no error for other users' jobs that are selected only by a filter.
    errors.retain(|(_, why)| is_named || uids.is_some() || why != PERMISSION_DENIED_MESSAGE);
    let mut status = if errors.is_empty() { 0 } else { SLURM_EXIT_ERROR };
    if has_filter && !has_match && cli.verbose > 0 {
        printer.print_error("error: No active jobs match ALL job filters")?;
    }
    let needs_active_job = !is_cancel || cli.interactive;
    if !cli.quiet && !has_filter && (needs_active_job || cli.verbose > 0) {
        let missing = ids.job_ids().into_iter().filter(|id| !found.contains(id));
        errors.extend(missing.map(|id| (id.to_string(), INVALID_JOB_ID_MESSAGE.to_owned())));
        if needs_active_job && !errors.is_empty() {
            status = SLURM_EXIT_ERROR;
        }
    }
    for (id, why) in errors {
        printer.print_error(&format!("error: Kill job error on job id {id}: {why}"))?;
    }
    Ok(status)
}

/// Asks about each job, or about its step that `ids` names, and returns those for which the answer is yes.
fn confirmed_jobs(
    jobs: Vec<SlurmJobRow>,
    ids: &SlurmJobIdFilter,
    printer: &mut CommandPrinter<'_>,
) -> Result<Vec<SlurmJobRow>, CliError> {
    let mut confirmed = Vec::new();
    for job in jobs {
        let id = job.display_id();
        let subject = match ids.job_specs().find_map(|spec| spec.step.as_ref()) {
            Some(step) => format!("step_id={id}.{step}"),
            None => format!("job_id={id}"),
        };
        let question =
            format!("Cancel {subject} name={} partition={} [y/n]? ", job.detail.name, job.partition());
        if is_answered_yes(&escape_controls(&question), printer)? {
            confirmed.push(job);
        }
    }
    Ok(confirmed)
}

/// Repeats a question until it is answered. The end of the input is a no.
fn is_answered_yes(question: &str, printer: &mut CommandPrinter<'_>) -> Result<bool, CliError> {
    loop {
        printer.print_raw(question)?;
        let Some(Ok(answer)) = std::io::stdin().lines().next() else { return Ok(false) };
        match answer.trim_start().chars().next() {
            Some('y' | 'Y') => return Ok(true),
            Some('n' | 'N') => return Ok(false),
            _ => {}
        }
    }
}

fn record_refusal<T>(
    errors: &mut ScancelErrors,
    id: String,
    answer: Result<T, ClusterError>,
) -> Result<(), ClusterError> {
    match answer {
        Err(ClusterError::Refused { text, .. }) if text.contains(" may not ") => {
            errors.push((id, PERMISSION_DENIED_MESSAGE.to_owned()))
        }
        Err(ClusterError::Refused { text, .. }) => errors.push((id, text)),
        answer => drop(answer?),
    }
    Ok(())
}

/// Cancels jobs. If an array is selected by state or `is_by_task`, only its listed tasks are cancelled.
fn cancel_jobs(
    connection: &mut SchedulerConnection,
    jobs: &[SlurmJobRow],
    ids: &SlurmJobIdFilter,
    states: Option<&[SlurmJobState]>,
    is_by_task: bool,
) -> Result<ScancelErrors, CliError> {
    let mut whole = BTreeMap::new();
    let mut arrays = BTreeMap::<u64, Vec<u32>>::new();
    let mut errors = ScancelErrors::new();
    for job in jobs {
        let id = job.detail.id;
        match &job.run.tasks {
            Some(tasks) if states.is_some() || is_by_task || ids.selects_only_some_tasks(id) => {
                arrays.entry(id).or_default().extend(tasks.indices());
            }
            _ => *whole.entry(id).or_default() |= job.state != PENDING,
        }
    }
    // A job that has started since it was listed as waiting is spared.
    let words = if states == Some(&[PENDING]) { vec!["waiting".to_owned()] } else { Vec::new() };
    for (id, outcome) in cancel::cancel_in_safe_order(connection, whole, words)?.1 {
        if outcome == CancelOutcome::NotOwner {
            errors.push((id.to_string(), PERMISSION_DENIED_MESSAGE.to_owned()));
        }
    }
    for (job, indices) in arrays {
        let tasks = Array::from_indices(indices)?;
        record_refusal(
            &mut errors,
            job.to_string(),
            connection.request_text(|request| FromClient::CancelTasks { request, job, tasks }),
        )?;
    }
    // A task that ended after it was listed is not an error.
    errors.retain(|(_, why)| why == PERMISSION_DENIED_MESSAGE);
    Ok(errors)
}

impl ScancelCli {
    fn has_filter(&self) -> bool {
        let Self { account, partition, qos, reservation, wckey, name, state, nodelist, user, .. } = self;
        self.me
            || [account, partition, qos, reservation, wckey, name, state, nodelist, user]
                .iter()
                .any(|it| it.is_some())
    }

    /// Whether the command line has only job ids (no filter, signal or step), so that Slurm's scancel would cancel
    /// without listing the jobs first.
    fn has_only_job_ids(&self) -> bool {
        !self.has_filter() && self.signal.is_none() && self.jobs.iter().all(|list| !list.contains('.'))
    }

    fn apply_env_defaults(&mut self) {
        default_from_env(&mut self.account, "SCANCEL_ACCOUNT");
        default_from_env(&mut self.name, "SCANCEL_NAME");
        default_from_env(&mut self.partition, "SCANCEL_PARTITION");
        default_from_env(&mut self.qos, "SCANCEL_QOS");
        default_from_env(&mut self.state, "SCANCEL_STATE");
        default_from_env(&mut self.user, "SCANCEL_USER");
        default_from_env(&mut self.wckey, "SCANCEL_WCKEY");
        let is_set =
            |name| std::env::var(name).is_ok_and(|it| ["1", "t", "true"].contains(&&*it.to_lowercase()));
        self.batch |= is_set("SCANCEL_BATCH");
        self.interactive |= is_set("SCANCEL_INTERACTIVE");
        self.full |= is_set("SCANCEL_FULL");
    }

    /// Sends `signal` to the selected jobs' scripts and steps. Without a signal, cancels the steps.
    fn signal_jobs(
        &self,
        connection: &mut SchedulerConnection,
        jobs: &[SlurmJobRow],
        ids: &SlurmJobIdFilter,
        signal: Option<u8>,
    ) -> Result<ScancelErrors, CliError> {
        let mut errors = ScancelErrors::new();
        if jobs.is_empty() {
            return Ok(errors);
        }
        let mut steps = BTreeMap::<_, Vec<_>>::new();
        let mut dcrun_steps = BTreeSet::new();
        for step in job::fetch_job_steps(connection, ids.job_ids())? {
            if ids.accepts_step(step.job, step.task, &step.label) && (self.full || !self.batch) {
                steps.entry((step.job, step.task)).or_default().push(step.detail.id);
            }
            if step.detail.resource_request.step.is_none() {
                dcrun_steps.insert(step.detail.id);
            }
        }
        for job in jobs {
            let id = job.detail.id;
            let task = job.single_task_index();
            if job.state == PENDING {
                let is_named = ids
                    .job_specs()
                    .any(|spec| spec.job == id && (spec.tasks.is_some() || !job.detail.is_array));
                if is_named {
                    errors.push((job.display_id(), "Job is pending execution".to_owned()));
                }
                continue;
            }
            let is_whole = ids.accepts_step(id, task, "");
            let has_script = super::job_fields::is_batch_script(job);
            let mut own = steps.remove(&(id, task)).unwrap_or_default();
            if !ids.selects_only_some_tasks(id) {
                own.extend(steps.remove(&(id, None)).unwrap_or_default());
            }
            let to_script = if job.detail.resource_request.is_interactive() {
                if is_whole && self.batch && !self.full {
                    errors.push((job.display_id(), "Job script not specified".to_owned()));
                }
                // A signal to the placeholder script would end the allocation.
                false
            } else if is_whole {
                self.batch || self.full || !has_script
            } else {
                ids.accepts_step(id, task, "batch")
            };
            if to_script {
                let leaders_only = self.batch && !self.full;
                let sent =
                    connection.signal_job(id, task.map(SubtaskId), signal.unwrap_or(SIGKILL), leaders_only);
                record_refusal(&mut errors, job.display_id(), sent)?;
            } else if let Some((task, signal)) = task.zip(signal).filter(|_| is_whole) {
                // The dcruns of a task may run inside its starter; this combination of flags reaches their ranks.
                let sent = connection.request_text(|request| FromClient::Signal {
                    request,
                    job: JobRef::Id(id),
                    signal,
                    subtask: Some(SubtaskId(task)),
                    leaders_only: false,
                    wants_checkpoint: true,
                    command_outcome: None,
                });
                record_refusal(&mut errors, job.display_id(), sent)?;
            } else if !is_whole && own.is_empty() {
                errors.push((job.display_id(), INVALID_JOB_ID_MESSAGE.to_owned()));
            }
            // `--full` has reached the sruns of a script, which signal their steps. SIGCONT must reach all that SIGSTOP has.
            let is_forwarded = matches!(signal, Some(signal) if dcrun_run::signals::is_forwarded(signal));
            if self.full && is_whole && has_script && is_forwarded && signal != Some(nix::libc::SIGCONT as u8)
            {
                continue;
            }
            let stops_dcruns = matches!(signal, Some(signal) if dcrun_run::signals::is_terminating(signal));
            for step in own {
                match signal {
                    // Its dcrun stops this step too. Ranks that save and exit before that would count as done.
                    Some(signal) if self.full && is_whole && stops_dcruns && dcrun_steps.contains(&step) => {
                        let job_ref = JobRef::Id(step);
                        let stop = |request| FromClient::Stop { request, job: job_ref, reason: 3, signal };
                        record_refusal(&mut errors, job.display_id(), connection.request_text(stop))?;
                    }
                    Some(signal) => record_refusal(
                        &mut errors,
                        job.display_id(),
                        connection.signal_job(step, None, signal, false),
                    )?,
                    None if connection.cancel_jobs(vec![step], Vec::new())?.1
                        == [(step, CancelOutcome::NotOwner)] =>
                    {
                        errors.push((job.display_id(), PERMISSION_DENIED_MESSAGE.to_owned()));
                    }
                    None => {}
                }
            }
        }
        Ok(errors)
    }
}
