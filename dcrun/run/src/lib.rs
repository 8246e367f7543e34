//! The command dcrun itself, and the messages and signal handling that the other commands share with it. This file
//! parses the command line and chooses a back end.

mod abort;
mod arrays;
pub mod backend;
pub mod cli;
pub mod console;
pub mod error;
pub mod event_loop;
mod events;
pub mod exit_status;
mod export;
pub mod history;
mod hostfile;
mod input;
mod inspect;
mod items;
mod job_description;
mod job_report;
mod kernel;
pub mod launcher_options;
pub mod map;
mod measured_run;
mod merge;
pub mod messages;
mod mpiexec;
mod named_task;
pub mod naming;
mod notify;
mod own_descriptor;
mod parent;
mod picture;
pub mod prepare;
pub mod process_env;
pub mod pty;
pub mod recipe;
pub mod request;
pub mod rerun;
pub mod rerun_store;
pub mod reuse;
pub mod scheduler;
pub mod script_step;
pub mod signals;
mod slurm_job;
mod starter;
mod trace;
mod ui;
mod usage_recorder;
mod web;
pub mod x11;

use clap::CommandFactory;
use cli::DcrunArgs;
use console::EventSink;
use dc_cli::CliError;
use dc_model::exit;
use error::DcrunError;
use event_loop::{DcrunSession, open_event_stream};
use named_task::ResumedJob;
use prepare::{JobSetupError, LocalMachine, ResumeOutcome, ResumeOverrides};
use process_env::ProcessEnv;
use request::{DcrunRequest, DcrunTask, MpmdError, RequestError, RunOptions, SchedulerChoice, Verbosity};
use script_step::ScriptStep;
use script_step::skip::{self, SkipDecision};
use signals::SignalReceiver;
use std::ffi::OsString;
use std::process::ExitCode;
use std::time::Instant;

/// The function that runs `dcrun --overlap` and returns its exit status. That option works on a running job, as the
/// queue commands do.
pub type OverlapHandler = fn(DcrunArgs, &SignalReceiver) -> u8;

pub fn main(overlap: OverlapHandler) -> ExitCode {
    abort::install_abort_handler();
    let started_at = Instant::now();
    let ended = try_main(started_at, overlap);
    pty::restore_terminal();
    let status = match ended {
        Ok(status) => status,
        Err(DcrunError::Usage(error) | DcrunError::Setup(JobSetupError::Mpmd(MpmdError::Usage(error)))) => {
            print_usage_error(&error, &std::env::args_os().collect::<Vec<_>>())
        }
        Err(error) => {
            messages::print_message(&error.to_string());
            exit_status::map_exit_status(error.exit_status())
        }
    };
    scheduler::allocation::leave_allocation();
    // `exit` runs no destructors: waiting threads and open files end with the process.
    std::process::exit(i32::from(status));
}

fn try_main(started_at: Instant, overlap: OverlapHandler) -> Result<u8, DcrunError> {
    // Environment and signals must be set up before the first thread starts, and that should be soon.
    let mut at = ProcessEnv::capture();
    let source = dc_host::topology::prepare_hwloc_environment();
    let signals =
        SignalReceiver::install().map_err(|e| JobSetupError::system("set up signal handling")(e.into()))?;
    let mut machine =
        LocalMachine::start_discovery(source, prepare::cache_directory(|name| std::env::var_os(name)))?;

    let args: Vec<_> = std::env::args_os().collect();
    let (mut cli, rank_map) = match &mut at {
        Ok(at) if cli::mpiexec::is_invoked_as_mpiexec(&args) => {
            mpiexec::parse_mpiexec_args(args, at, &mut machine)?
        }
        _ => {
            let command = <DcrunArgs as clap::CommandFactory>::command();
            let args = launcher_options::translate_options_with(&command, args, |_, _| Ok(false))?;
            (DcrunArgs::parse_args(command, args)?, None)
        }
    };
    if let Some(word) = cli.rerun.take() {
        if cli.json == Some(None) {
            messages::switch_messages_to_json();
        }
        restore_signals(signals)?;
        let sched =
            request::parse_scheduler_choice(&DcrunArgs { sched: cli.sched.clone(), ..Default::default() })?;
        rerun::rerun_job(&word, cli, &sched, &at?)?;
        return Ok(exit::OK);
    }
    if let Some(order) = rerun::RerunOrder::current() {
        order.apply(&mut cli);
        if cli.detach
            && let Ok(at) = &mut at
        {
            rerun::leave_enclosing_job(at);
        }
    }
    request::option_table::check_command_line(&cli).map_err(RequestError::from)?;
    if cli.overlap.is_some() {
        return Ok(overlap(cli, &signals));
    }
    let mut cli = pty::expand_pty_option(cli)?;
    trace::init_logging_from_env();
    let at = scheduler::pbs::without_pbs_threads(at?);
    if let Some(list) = &cli.dependency {
        let sched = request::parse_scheduler_choice(&cli)?;
        cli.dependency =
            Some(naming::with_job_numbers(list, || naming::JobResolver::for_dcrun(&sched, &at))?);
    }
    let kernel_to_skip = if cli.skip_if_done { Some(cli.kernel.clone()) } else { None };
    let DcrunRequest { mut run_options, sched, mut task } =
        DcrunRequest::from_args(cli, at.var("DC_GRACE"), at.var(exit_status::EXIT_ERROR_VAR))?;
    run_options.rank_map = rank_map;
    let is_plan = matches!(task, DcrunTask::Plan { .. });
    if let DcrunTask::Plan { job, .. } | DcrunTask::Run { job, .. } = &mut task {
        prepare::find_mpmd_programs(job, &at, is_plan)?;
    }
    match &task {
        DcrunTask::Plan { job, format } => {
            restore_signals(signals)?;
            return inspect::print_job_plan(job, *format, &sched, &run_options, &at, &mut machine);
        }
        DcrunTask::Report { spool } if run_options.partial => {
            restore_signals(signals)?;
            let word = spool.as_deref().unwrap_or(naming::LAST.as_ref());
            rerun::write_partial_tables(word.as_os_str(), &sched, &at)?;
            return Ok(exit::OK);
        }
        DcrunTask::Report { spool } => {
            return restore_signals(signals)
                .and_then(|()| inspect::print_job_report(spool.as_deref(), &sched, &run_options, &at));
        }
        DcrunTask::List => {
            return restore_signals(signals).and_then(|()| inspect::print_job_list(&run_options, &at));
        }
        DcrunTask::MpiList { kernel } => return inspect::print_mpi_list(kernel.as_deref(), &at),
        _ => {}
    }
    if run_options.json == Some(None) {
        messages::switch_messages_to_json();
    }
    if run_options.dies_with_parent
        || run_options.json.is_some()
        || run_options.verbosity == Verbosity::Verbose
    {
        parent::watch_parent(run_options.dies_with_parent);
    }
    // A step that is skipped keeps its position among the script's steps too.
    let step = match &task {
        DcrunTask::Run { job, spool: None } => ScriptStep::begin(job, &at),
        _ => None,
    };
    let decide = |kernel, job: Option<&request::NewJobRequest>| {
        let rows = job.map(|job| prepare::work::peek_rows(job, &at.cwd)).unwrap_or_default();
        skip::decide(kernel, job, &rows, &run_options, &at)
    };
    let decision = match (kernel_to_skip.as_deref(), &task) {
        (Some(kernel), DcrunTask::Run { job, .. }) => decide(kernel, Some(job))?,
        (Some(kernel), DcrunTask::Resume { typed, .. }) => decide(kernel, typed.as_deref())?,
        (Some(kernel), DcrunTask::ResumeNamed { .. } | DcrunTask::ResumeLatest { .. }) => {
            decide(kernel, None)?
        }
        _ => SkipDecision::Run,
    };
    if matches!(decision, SkipDecision::Skip) {
        return Ok(exit::OK);
    }
    let continues = run_options.continues;
    let session = DcrunSession { run_options, events: EventSink::None, at: &at, signals, started_at };
    let ended = run_task(task, step.as_ref(), &sched, session, &mut machine);
    if let (Ok(exit::OK), SkipDecision::RunAndRecord(skippable)) = (&ended, decision) {
        skippable.on_succeeded(&at);
    }
    ended.or_else(|error| map_already_running(error, continues))
}

fn restore_signals(signals: SignalReceiver) -> Result<(), DcrunError> {
    Ok(signals.unblock().map_err(|errno| JobSetupError::system("restore signal handling")(errno.into()))?)
}

/// Chooses the back end (this machine or a scheduler) and runs the task that the command line asks for on it.
fn run_task(
    task: DcrunTask,
    step: Option<&ScriptStep>,
    sched: &SchedulerChoice,
    session: DcrunSession<'_>,
    machine: &mut LocalMachine,
) -> Result<u8, DcrunError> {
    let at = session.at;
    let require_scheduler = |option| {
        Ok::<_, DcrunError>(
            naming::scheduler_of_named_job(sched, at)?.ok_or(RequestError::NeedsScheduler { option })?,
        )
    };
    match task {
        DcrunTask::Run { mut job, spool } => {
            if let Some(target) = scheduler::find_scheduler_for_job(&job, sched, &session.run_options, at)? {
                return backend::cluster::submit(session, target, &job, spool.as_deref(), step);
            }
            request::adapt_to_single_machine(&mut job, &process_env::local_host_name())?;
            let mut session = prepare_local_session(session, machine)?;
            if session.run_options.may_use_idle_cores {
                prepare::share_idle_cores(&mut job, at, machine)?;
            }
            let uuid = step.map(ScriptStep::uuid);
            let ready = match step.and_then(|step| resume_local_step(step, &mut session, machine)) {
                Some(resumed) => resumed,
                None => prepare::new(uuid, &job, spool.as_deref(), &session.run_options, at, machine)?,
            };
            backend::local::run_local_job(open_event_stream(session)?, ready)
        }
        DcrunTask::ResumeLatest { force, merges, detach } => {
            let found = signals::with_signals_unblocked(|| named_task::latest_job_to_resume(sched, at))?;
            let past = found.ok_or_else(|| JobSetupError::NoJobHere { dir: at.cwd.clone() })?;
            let task = match past.id {
                Some(id) if matches!(sched, SchedulerChoice::Hostfile(_)) => {
                    return Err(RequestError::ResumeOnHosts { id }.into());
                }
                Some(id) => DcrunTask::ResumeJob { id, force, merges, detach },
                None if detach => return Err(RequestError::DetachedDirectory.into()),
                None => DcrunTask::Resume {
                    spool: past.spool,
                    force,
                    merges,
                    nodes: Default::default(),
                    typed: None,
                },
            };
            run_task(task, step, sched, session, machine)
        }
        DcrunTask::Resume { spool, force, merges, nodes, typed } => {
            typed.iter().try_for_each(|typed| prepare::check_same_job(&spool, typed, at, machine))?;
            let changes = ResumeOverrides { force, merges: &merges, files: &nodes.bcast };
            let is_anywhere = session.run_options.continues
                || items::is_items_job(&at.cwd.join(&spool))
                || map::inputs::is_marked_as_shared(&at.cwd.join(&spool));
            let find =
                if is_anywhere { scheduler::find_scheduler } else { scheduler::find_scheduler_for_resume };
            if let Some(target) = find(sched, at)? {
                return backend::cluster::resume_directory(
                    session,
                    target,
                    &spool,
                    changes,
                    &nodes.node_request,
                );
            }
            let mut session = prepare_local_session(session, machine)?;
            match prepare::resume(&spool, changes, &mut session.run_options, at, machine)? {
                ResumeOutcome::Ready(ready) => {
                    backend::local::run_local_job(open_event_stream(session)?, ready)
                }
                ResumeOutcome::Succeeded { name } => {
                    Ok(backend::print_already_succeeded(&name, &session.run_options))
                }
            }
        }
        DcrunTask::ResumeJob { id, force, merges, detach } => {
            let (target, changes) =
                (require_scheduler("--resume JOB")?, ResumeOverrides { force, merges: &merges, files: &[] });
            backend::cluster::resume_job(session, target, id, changes, detach)
        }
        DcrunTask::ResumeNamed { word, force, merges, detach } => {
            let found =
                signals::with_signals_unblocked(|| named_task::job_to_resume(&word, detach, sched, at))?;
            let task = match found {
                ResumedJob::Number(id) => DcrunTask::ResumeJob { id, force, merges, detach },
                ResumedJob::Directory(spool) => {
                    DcrunTask::Resume { spool, force, merges, nodes: Default::default(), typed: None }
                }
            };
            run_task(task, step, sched, session, machine)
        }
        DcrunTask::Attach(_) if !backend::cluster::node_merge::sees_directories(at) => {
            Ok(dc_model::notify::MERGE_DECLINED_STATUS)
        }
        DcrunTask::Attach(word) => {
            let target = require_scheduler("--attach")?;
            let which = signals::with_signals_unblocked(|| named_task::job_to_attach(&word, &target))?;
            backend::cluster::attach_to_job(session, target, which)
        }
        DcrunTask::Plan { .. } | DcrunTask::Report { .. } | DcrunTask::List | DcrunTask::MpiList { .. } => {
            Ok(exit::OK)
        }
    }
}

/// Prepares the job that a step on its script's own cores was in an earlier run of the script, if there is one.
fn resume_local_step(
    step: &ScriptStep,
    session: &mut DcrunSession<'_>,
    machine: &mut LocalMachine,
) -> Option<prepare::ReadyLocalJob> {
    let directory = step.find_earlier_directory(session.at)?;
    let mut run_options = RunOptions { continues_in_rerun: true, ..session.run_options.clone() };
    let changes = ResumeOverrides { force: false, merges: &[], files: &[] };
    let mut has_waited = false;
    let resumed = loop {
        match prepare::resume(&directory, changes, &mut run_options, session.at, machine) {
            // A lost node may only have paused the earlier run. A new start would overwrite its restart files.
            Err(error) if error.is_job_running() && step.has_restart_files => {
                if !std::mem::replace(&mut has_waited, true) {
                    messages::print_message(&format!("this step waits for its earlier run: {error}"));
                }
                signals::with_signals_unblocked(|| std::thread::sleep(std::time::Duration::from_secs(1)));
            }
            resumed => break resumed,
        }
    };
    match resumed {
        Ok(ResumeOutcome::Ready(ready)) => {
            if run_options.verbosity > Verbosity::Quiet {
                messages::print_message("this step goes on from the script's earlier run");
            }
            session.run_options = run_options;
            Some(ready)
        }
        Ok(ResumeOutcome::Succeeded { .. }) => None,
        Err(error) => {
            messages::print_message(&format!("this step starts anew: {error}"));
            None
        }
    }
}

/// Prepares this process to run ranks on this machine.
fn prepare_local_session<'a>(
    session: DcrunSession<'a>,
    machine: &LocalMachine,
) -> Result<DcrunSession<'a>, JobSetupError> {
    machine.require_real_machine()?;
    dc_host::sweep::become_subreaper().map_err(JobSetupError::system("become the parent of orphans"))?;
    Ok(session)
}

/// The definition of the command that this process was started as, for help and completion.
pub fn command_definition(args: &[OsString]) -> clap::Command {
    if cli::mpiexec::is_invoked_as_mpiexec(args) { mpiexec::command() } else { DcrunArgs::command() }
}

/// Prints the help, the version or the mistake that `error` stands for, and returns the exit status.
fn print_usage_error(error: &clap::Error, args: &[OsString]) -> u8 {
    match dc_cli::usage::answer(error, command_definition(args), args) {
        Ok(()) => exit::OK,
        Err(CliError::Output(error)) if error.kind() == std::io::ErrorKind::BrokenPipe => exit::BROKEN_PIPE,
        Err(error) => {
            messages::print_message(&error.to_string());
            exit_status::map_exit_status(exit::DC_ERROR)
        }
    }
}

/// With `--continue`, turns the error "the job is still running" into the exit status `ALREADY_RUNNING`.
fn map_already_running(error: DcrunError, continues: bool) -> Result<u8, DcrunError> {
    match &error {
        DcrunError::Setup(running) if continues && running.is_job_running() => {
            messages::print_message(&running.to_string());
            Ok(exit::ALREADY_RUNNING)
        }
        _ => Err(error),
    }
}
