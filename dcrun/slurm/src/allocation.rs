//! The placeholder job that holds the allocation of salloc, or of an srun outside a job. Its script only waits, and
//! ends on a signal or when this process is gone.

use super::sbatch::{slurm_error, translate};
use dc_cli::{CliError, print_error_line};
use dc_client::environment::is_script_job_variable;
use dc_client::follow::{JobSubscription, SubscriptionUpdate};
use dc_client::{
    ALLOCATION_VARIABLE, ClusterError, InterruptSource, PRE_SUBMIT_RETRY_TIMEOUT, PreparedSubmission,
    SchedulerAddressSource, SchedulerConnection, SchedulerTarget,
};
use dc_model::cluster::client::JobRef;
use dc_model::cluster::query::detail::{
    JobDetailFilter, JobRunDetail, PREEMPTING_REASON_PREFIX, PROLOG_REASON,
};
use dc_model::cluster::{ANNOTATION_BYTES_MAX, FromClient, JobState, SchedulerQuery};
use dc_model::job::script::PLACEHOLDER_SCRIPT;
use dc_model::slurm::split_job_id;
use dc_model::syntax::shell::quoted;
use dc_model::{Outcome, Record, exit};
use dc_sys::mailbox::Mailbox;
use dcrun_commands::batch::options::BatchOptions;
use dcrun_commands::batch::record::SubmitContext;
use dcrun_commands::batch::request::BatchRequest;
use dcrun_commands::batch::script::BatchScript;
use dcrun_commands::batch::tmp_disk;
use dcrun_commands::{SchedulerArgs, filter};
use dcrun_run::process_env::ProcessEnv;
use dcrun_run::signals::{SignalReceiver, with_signals_unblocked};
use nix::libc::{SIGTERM, SIGURG, SIGWINCH};
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use std::ffi::OsString;
use std::os::fd::{AsFd, BorrowedFd};
use std::sync::Arc;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::{Duration, Instant};

const SIGNAL_RETRY_INTERVAL: Duration = Duration::from_millis(50);
/// How long the release of an allocation holds signals back.
const SIGNAL_DELAY: Duration = Duration::from_secs(2);
/// How long a job may wait for cores before the user is told that it is queued.
const QUEUED_NOTICE_DELAY: Duration = Duration::from_secs(1);
/// Environment variables that describe a batch script's own process. Commands that run in the allocation but outside
/// the script do not get them.
const SCRIPT_ONLY_VARIABLES: [&str; 5] =
    ["SLURM_PROCID", "SLURM_LOCALID", "SLURM_NODEID", "SLURM_GTIDS", "SLURM_CPUS_ON_NODE"];

pub(crate) type JobVariables = Vec<(OsString, OsString)>;

/// A placeholder job that has been granted its cores.
pub(crate) struct HeldAllocation {
    pub id: u64,
    pub variables: JobVariables,
    target: Arc<SchedulerTarget>,
    /// Tells the background thread to end the placeholder job, with the outcome of the command.
    outcome_mailbox: Mailbox<Outcome>,
    /// Receives the job's exit status.
    pub exit_status_mailbox: Mailbox<u8>,
    thread: std::thread::JoinHandle<()>,
}

/// A placeholder job that has been submitted and waits for cores.
pub(crate) struct PendingAllocation {
    pub id: u64,
    command_name: String,
    target: Arc<SchedulerTarget>,
    subscription: JobSubscription,
}

/// Finds the scheduler's address for a Slurm command that runs in `allocation`, or outside any allocation if that is
/// `None`.
pub(crate) fn find_scheduler_for_allocation(
    process_env: &ProcessEnv,
    allocation: Option<u64>,
) -> Result<SchedulerTarget, CliError> {
    let var = |name: &str| match allocation.filter(|_| name == ALLOCATION_VARIABLE) {
        Some(id) => Some(id.to_string().into()),
        None => process_env.var(name).map(ToOwned::to_owned),
    };
    let found = SchedulerTarget::find(
        SchedulerAddressSource::FromEnvOrConfig,
        &dc_config::UserDirs::from_variables(var),
        var,
        &process_env.cwd,
    )?;
    let target = match found {
        Some(target) => target,
        None => SchedulerArgs::default().scheduler_target()?,
    };
    Ok(SchedulerTarget { outage_wait: Some(super::outage::OUTAGE_TIMEOUT), ..target })
}

/// Fetches the environment variables for a command in the running job with this `SLURM_JOB_ID`.
pub(crate) fn fetch_job_variables(
    target: &SchedulerTarget,
    id: u64,
    signals: &SignalReceiver,
) -> Result<JobVariables, ClusterError> {
    let (job, task) = split_job_id(id);
    let ask = |connection: &mut SchedulerConnection| {
        connection.request_text(|request| FromClient::Query {
            request,
            query: SchedulerQuery::Variables { job, task },
        })
    };
    let (_, text) =
        SchedulerConnection::retry_until_answered(None, target, PRE_SUBMIT_RETRY_TIMEOUT, signals, ask)?;
    let all = text.split('\0').filter_map(|entry| entry.split_once('='));
    Ok(all
        .filter(|(name, _)| !SCRIPT_ONLY_VARIABLES.contains(name))
        .map(|(name, value)| (name.into(), value.into()))
        .collect())
}

/// Replaces the enclosing job's environment variables in `process_env` with `variables`.
pub(crate) fn enter_job_environment(process_env: &mut ProcessEnv, variables: &JobVariables) {
    let is_old = |name: &OsString| {
        is_script_job_variable(name)
            || ["SLURM_NTASKS", "SLURM_NPROCS"].iter().chain(&SCRIPT_ONLY_VARIABLES).any(|old| name == old)
            || variables.iter().any(|(new, _)| new == name)
    };
    process_env.vars.retain(|(name, _)| !is_old(name));
    process_env.vars.extend(variables.iter().cloned());
}

/// The placeholder script, with the user's command where lists and reports look for a script's path.
fn placeholder_for(command: &[OsString]) -> BatchScript {
    let words: Vec<String> = command.iter().map(quoted).collect();
    let mut script = BatchScript::from_wrap_command(PLACEHOLDER_SCRIPT.as_ref());
    script.path = words.join(" ");
    if script.path.len() > ANNOTATION_BYTES_MAX {
        script.path.clear();
    }
    script
}

fn connect_without_wait(target: &SchedulerTarget) -> Option<SchedulerConnection> {
    SchedulerConnection::connect(&SchedulerTarget { outage_wait: None, is_in_job: false, ..target.clone() })
        .ok()
}

fn cancel_job(target: &SchedulerTarget, id: u64) -> Result<(), ClusterError> {
    let job = JobRef::Id(id);
    SchedulerConnection::connect(target)?.request_text(|request| FromClient::Stop {
        request,
        job,
        reason: 3,
        signal: SIGTERM as u8,
    })?;
    Ok(())
}

impl PendingAllocation {
    /// Submits the placeholder job for an allocation. With `is_detached`, the job
    /// stays until it is cancelled.
    pub(crate) fn submit(
        options: &BatchOptions,
        command: &[OsString],
        process_env: &ProcessEnv,
        name: &str,
        is_detached: bool,
        signals: &SignalReceiver,
    ) -> Result<Self, CliError> {
        refuse_restart_files(options)?;
        let mut options =
            BatchOptions { error: None, input: None, export: None, no_requeue: true, ..options.clone() };
        (options.output, options.chdir) = (Some("/dev/null".to_owned()), Some("/".to_owned()));
        if options.signal.take_if(|warning| warning.leaders_only).is_some() {
            print_error_line(name, "Warning: without effect outside a batch script: --signal with B:");
        }
        // The container is for the steps.
        options.container = Default::default();
        translate::translate_sbatch_options(&mut options, name)?
            .iter()
            .for_each(|text| print_error_line(name, &format!("Warning: {text}")));
        let (scheduling, policy) = options
            .policy
            .resolve(options.queue.as_deref(), options.account.as_deref())
            .map_err(slurm_error)?;
        let (target, named) = (
            find_scheduler_for_allocation(process_env, None)?,
            filter::expand_hosts(options.nodelist.iter().chain(&options.exclude))?,
        );
        let nodes = |connection: &mut SchedulerConnection| {
            let nodes = connection.queue_nodes(&scheduling, policy.as_deref(), &named, signals)?;
            Ok((nodes, tmp_disk::scheduled_bytes(&options, connection)?))
        };
        let (mut connection, (nodes, tmp_bytes)) = SchedulerConnection::retry_until_answered(
            None,
            &target,
            PRE_SUBMIT_RETRY_TIMEOUT,
            signals,
            nodes,
        )?;
        let vars = process_env.vars.iter().filter(|(name, _)| name == "PATH").cloned().collect();
        let from = SubmitContext { cwd: process_env.cwd.clone(), vars, scheduler: None, config: None };
        let BatchRequest { record, mut resource_request, .. } =
            BatchRequest::new(&placeholder_for(command), &[], &options, &nodes, from)?;
        resource_request.detached = is_detached;
        resource_request.tmp_bytes = tmp_bytes;
        let of_partition = dcrun_commands::batch::policy::partition_warning(&options, &mut connection);
        for text in tmp_disk::warning(&options, tmp_bytes).into_iter().chain(of_partition) {
            print_error_line(name, &format!("Warning: {text}"));
        }
        let (connection, accepted, attached) = PreparedSubmission::new(&record, resource_request)?
            .send_and_attach(connection, &target, signals)?;
        dcrun_run::naming::record_submission(record.uuid, accepted.id);
        accepted.warning.iter().for_each(|text| print_error_line(name, &format!("Warning: {text}")));
        let target = Arc::new(target);

        let subscription = JobSubscription::new(connection, Arc::clone(&target), record.uuid, attached)?;
        Ok(Self { id: accepted.id, command_name: name.to_owned(), target, subscription })
    }

    /// Waits until the placeholder job runs, and returns its environment variables. Calls `notify` once the wait has
    /// lasted `QUEUED_NOTICE_DELAY`, with the state of a partition that starts no jobs.
    pub(crate) fn wait_until_running(
        &mut self,
        mut timeout_s: Option<u32>,
        signals: &SignalReceiver,
        notify: impl FnOnce(Option<&str>),
    ) -> Result<JobVariables, CliError> {
        let (started_at, id, mut notify) = (Instant::now(), self.id, Some(notify));
        let revoked = format!("Job allocation {id} has been revoked");
        let failed = 'waiting: loop {
            for update in self.subscription.pump() {
                match update {
                    SubscriptionUpdate::Record(_, Record::Launched { .. })
                    | SubscriptionUpdate::State(..) => {
                        // The job may have been stopped meanwhile; then its end is the next update.
                        match fetch_job_variables(&self.target, id, signals) {
                            Err(ClusterError::Refused { .. }) => {}
                            Err(ClusterError::Signal(_)) => break 'waiting CliError::WithStatus(1, revoked),
                            found => return Ok(found?),
                        }
                    }
                    SubscriptionUpdate::Ended(_) => return Err(CliError::WithStatus(1, revoked)),
                    SubscriptionUpdate::Failed(why) => return Err(CliError::message(why.to_string())),
                    _ => {}
                }
            }
            if signals.interrupted().is_some() {
                break CliError::WithStatus(1, revoked);
            }
            if timeout_s.is_some_and(|seconds| started_at.elapsed().as_secs() >= seconds.max(1).into()) {
                if !self.is_preempting() {
                    break CliError::message("Requested nodes are busy");
                }
                // To give up would have cost the victims their work for nothing.
                timeout_s = None;
            }
            if let Some(notify) = notify.take_if(|_| started_at.elapsed() >= QUEUED_NOTICE_DELAY) {
                notify(self.partition_notice());
            }
            self.poll_once(signals.as_fd(), QUEUED_NOTICE_DELAY / 4);
        };
        cancel_job(&self.target, id)?;
        Err(failed)
    }

    /// Waits until the prologs of the job's nodes have ended, and returns whether any ran. Calls `notify` before it waits.
    pub(crate) fn wait_for_prologs(
        &mut self,
        signals: &SignalReceiver,
        notify: impl FnOnce(),
    ) -> Result<bool, CliError> {
        if !matches!(self.current_run(), Some(run) if run.cause == PROLOG_REASON) {
            return Ok(false);
        }
        notify();
        let revoked = CliError::WithStatus(1, format!("Job allocation {} has been revoked", self.id));
        while signals.interrupted().is_none() {
            self.poll_once(signals.as_fd(), QUEUED_NOTICE_DELAY / 4);
            for update in self.subscription.pump() {
                match update {
                    SubscriptionUpdate::Ended(_) => return Err(revoked),
                    SubscriptionUpdate::Failed(why) => return Err(CliError::message(why.to_string())),
                    _ => {}
                }
            }
            if matches!(self.current_run(), Some(run) if run.state == JobState::Running && run.cause != PROLOG_REASON)
            {
                return Ok(true);
            }
        }
        cancel_job(&self.target, self.id)?;
        Err(revoked)
    }

    fn current_run(&self) -> Option<JobRunDetail> {
        let filter = JobDetailFilter { ids: vec![self.id], ..JobDetailFilter::default() };
        let jobs = self.connect_at_once()?.job_details(filter).ok()?;
        jobs.first()?.runs.first().cloned()
    }

    /// A second connection for a question, unless the scheduler is away.
    fn connect_at_once(&self) -> Option<SchedulerConnection> {
        if !self.subscription.is_connected() {
            return None;
        }
        connect_without_wait(&self.target)
    }

    fn is_preempting(&self) -> bool {
        let Some(mut connection) = self.connect_at_once() else { return false };
        let rows = connection.list_jobs(vec![self.id], false, &()).unwrap_or_default();
        rows.iter().any(|row| row.reason.starts_with(PREEMPTING_REASON_PREFIX))
    }

    /// Slurm's line for a job that waits because its partition starts none.
    fn partition_notice(&self) -> Option<&'static str> {
        match self.current_run()?.cause.as_str() {
            "PartitionDown" => Some("Partition in DOWN state"),
            "PartitionInactive" => Some("Partition in INACTIVE state"),
            _ => None,
        }
    }

    fn poll_once(&mut self, wake_fd: BorrowedFd<'_>, most: Duration) {
        self.subscription.flush();
        let (connection, timeout) = self.subscription.poll_interest();
        let timeout = PollTimeout::try_from(timeout.min(most)).unwrap_or(PollTimeout::MAX);
        // Errors such as EINTR are ignored: the caller checks all inputs next.
        let _ = poll(&mut [connection, PollFd::new(wake_fd, PollFlags::POLLIN)], timeout);
    }

    /// Follows the placeholder job until it ends, and returns its exit status. A message in `outcome_mailbox` ends the
    /// job.
    fn follow_until_ended(mut self, outcome_mailbox: &Mailbox<Outcome>) -> u8 {
        let (mut end_requests, mut sent) = (Vec::new(), None::<Instant>);
        loop {
            for update in self.subscription.pump() {
                match update {
                    SubscriptionUpdate::Ended(status) => return status,
                    SubscriptionUpdate::Failed(why) => {
                        print_error_line(
                            &self.command_name,
                            &format!("error: cannot follow job {}: {why}", self.id),
                        );
                        return exit::DC_ERROR;
                    }
                    _ => {}
                }
            }
            outcome_mailbox.drain(&mut end_requests);
            let is_due = self.subscription.is_connected()
                && sent.is_none_or(|sent| sent.elapsed() >= SIGNAL_RETRY_INTERVAL);
            if let Some(&outcome) = end_requests.first().filter(|_| is_due) {
                if outcome.is_success() {
                    self.subscription.end_placeholder(SIGURG as u8, None);
                } else {
                    self.subscription.end_placeholder(SIGWINCH as u8, Some(outcome));
                }
                sent = Some(Instant::now());
            }
            if !end_requests.is_empty() {
                self.subscription.limit_reconnect_time();
            }
            self.poll_once(
                outcome_mailbox.as_fd(),
                if end_requests.is_empty() { Duration::MAX } else { SIGNAL_RETRY_INTERVAL },
            );
        }
    }

    /// Starts a thread that follows the running placeholder job, so that the allocation stays held.
    pub(crate) fn hold_in_background(self, variables: JobVariables) -> Result<HeldAllocation, CliError> {
        let no_thread = |why| CliError::message(format!("cannot follow the job: {why}"));
        let (id, outcome_mailbox, exit_status_mailbox) =
            (self.id, Mailbox::new().map_err(no_thread)?, Mailbox::new().map_err(no_thread)?);
        let (theirs, status_sender) = (outcome_mailbox.clone(), exit_status_mailbox.clone());
        let target = Arc::clone(&self.target);
        let thread = std::thread::Builder::new()
            .spawn(move || status_sender.push(self.follow_until_ended(&theirs)))
            .map_err(no_thread)?;
        Ok(HeldAllocation { id, variables, target, outcome_mailbox, exit_status_mailbox, thread })
    }
}

impl HeldAllocation {
    /// Submits a placeholder job and waits until it has its allocation, printing srun's progress messages.
    pub(crate) fn acquire(
        options: &BatchOptions,
        command: &[OsString],
        process_env: &ProcessEnv,
        name: &str,
        is_quiet: bool,
        timeout_s: Option<u32>,
        signals: &SignalReceiver,
    ) -> Result<Self, CliError> {
        let mut pending = PendingAllocation::submit(options, command, process_env, name, false, signals)?;
        let id = pending.id;
        let notify = |text: &str| {
            if !is_quiet {
                print_error_line(name, &format!("job {id} {text}"));
            }
        };
        let mut has_waited = false;
        let variables = pending.wait_until_running(timeout_s, signals, |reason| {
            if let Some(reason) = reason
                && !is_quiet
            {
                print_error_line(name, reason);
            }
            notify("queued and waiting for resources");
            has_waited = true;
        })?;
        if has_waited {
            notify("has been allocated resources");
        }
        pending.hold_in_background(variables)
    }

    /// How many steps the end of the allocation would kill or never start. None is known while the scheduler is away.
    pub(crate) fn unfinished_steps(&self) -> usize {
        let Some(mut connection) = connect_without_wait(&self.target) else { return 0 };
        let filter =
            JobDetailFilter { ids: vec![self.id], include_steps: true, ..JobDetailFilter::default() };
        let jobs = connection.job_details(filter).unwrap_or_default();
        let runs = jobs.iter().filter(|job| job.id != self.id).flat_map(|step| &step.runs);
        runs.filter(|run| matches!(run.state, JobState::Waiting | JobState::Running | JobState::Suspended))
            .count()
    }

    /// Has the job booked as cancelled. If that fails, [`Self::release`] still ends it.
    pub(crate) fn cancel(&self) {
        let _ = with_signals_delayed(|| cancel_job(&self.target, self.id));
    }

    /// Ends the placeholder job, and waits until it has ended.
    pub(crate) fn release(self, outcome: Outcome) {
        self.outcome_mailbox.push(outcome);
        let _ = with_signals_delayed(|| self.thread.join());
    }
}

/// Waits for the scheduler to end an allocation. A signal must not end the process before the request is sent, since
/// the cores would stay allocated. It takes effect after [`SIGNAL_DELAY`], in case the scheduler does not answer.
fn with_signals_delayed<T>(wait: impl FnOnce() -> T) -> T {
    let (_waiting, end_of_wait) = mpsc::channel::<()>();
    let timer = std::thread::Builder::new().spawn(move || {
        if end_of_wait.recv_timeout(SIGNAL_DELAY) == Err(RecvTimeoutError::Timeout) {
            let _ = with_signals_unblocked(|| end_of_wait.recv());
        }
    });
    match timer {
        Ok(_) => wait(),
        Err(_) => with_signals_unblocked(wait),
    }
}

/// Refuses the options for restart files, and `--stall`: neither a step nor an interactive job is ever restarted.
pub(crate) fn refuse_restart_files(options: &BatchOptions) -> Result<(), CliError> {
    let given = options.restart_files.first_given().or(options.stall.seconds().map(|_| "--stall"));
    match given {
        Some(name) => Err(slurm_error(format!("{name} is an option of sbatch and dcrun"))),
        None => Ok(()),
    }
}
