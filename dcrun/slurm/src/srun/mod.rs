//! `srun`: runs tasks as a step of the enclosing job, of a named job, or of a new one. See dc-srun(1).

mod devices;
mod job;
pub(super) mod job_options;
mod multi_prog;
pub(super) mod options;
mod plan;
mod step;
mod variables;

use super::allocation::HeldAllocation;
use super::command_line::{self, unsupported_error};
use super::sbatch::{bad_option_error, slurm_error};
use super::{allocation, outage};
use dc_cli::CliError;
use dc_client::{ALLOCATION_VARIABLE, ClusterError, SchedulerConnection, SchedulerTarget};
use dc_model::JobId;
use dc_model::cluster::RunId;
use dc_model::slurm::{DC_JOB_ID_VARIABLE, TASK_NUMBERS, job_id, split_job_id};
use dcrun_run::backend::cluster;
use dcrun_run::cli::container::inherited_container;
use dcrun_run::console::EventSink;
use dcrun_run::event_loop::DcrunSession;
use dcrun_run::messages;
use dcrun_run::process_env::ProcessEnv;
use dcrun_run::script_step::script_run::ScriptRun;
use dcrun_run::signals::SignalReceiver;
use dcrun_run::{pty, request};
use nix::libc::{SIGINT, SIGKILL};
use nix::sys::signal::Signal;
use options::SrunCli;
use std::ffi::OsStr;
use std::ffi::OsString;
use std::process::ExitCode;
use std::time::Instant;

const COMMAND_NAME: &str = "srun";
const ARRAY_VARIABLES: [&str; 2] = ["DC_ARRAY_JOB_ID", "DC_ARRAY_TASK_ID"];
const MPI_KINDS: [&str; 7] = ["none", "pmi2", "pmix", "pmix_v2", "pmix_v3", "pmix_v4", "pmix_v5"];

pub(crate) fn main() -> ExitCode {
    messages::set_command_name(COMMAND_NAME);
    let ended = run();
    pty::restore_terminal();
    command_line::finish_command(COMMAND_NAME, "Unable to allocate resources", ended)
}

fn run() -> Result<u8, CliError> {
    command_line::hand_over_to_real_slurm(COMMAND_NAME)?;
    let Some((mut cli, warnings)) =
        options::parse_srun_options(std::env::args_os().skip(1), |name| std::env::var(name).ok())?
    else {
        return Ok(0);
    };
    match cli.mpi.as_deref() {
        Some("list") => {
            return Ok(0).inspect(|_| println!("MPI plugin types are...\n\tnone\n\tpmi2\n\tpmix"));
        }
        Some(kind) if !MPI_KINDS.contains(&kind) => {
            return Err(unsupported_error(&format!("--mpi={}", kind.escape_debug())));
        }
        _ if cli.command.is_empty() => {
            return Err(CliError::WithStatus(1, "fatal: No command given to execute.".to_owned()));
        }
        _ if cli.command.iter().any(|word| word == ":") => {
            return Err(unsupported_error("a heterogeneous step (:)"));
        }
        _ => {}
    }
    cli.given.print_if_verbose(COMMAND_NAME);
    command_line::check_cluster_name(&cli.given)?;
    warnings
        .iter()
        .filter(|_| !cli.quiet)
        .for_each(|text| messages::print_message(&format!("Warning: {text}")));
    let (signals, mut process_env) = (SignalReceiver::install()?, ProcessEnv::capture()?);
    if cli.x11_nodes.is_some() {
        super::x11::check_display(&process_env)?;
    }
    // Streams and container are checked before the wait for an allocation.
    step::check_streams(&cli, &process_env)?;
    cli.options.container.resolve(inherited_container(), &process_env.cwd).map_err(slurm_error)?;
    let own = number_in(&process_env, DC_JOB_ID_VARIABLE).filter(|_| dc_cli::slurm::is_in_dc_job());
    let Some(mut id) = explicit_job_id(&cli, &process_env)?.or(own) else {
        if process_env.var(ALLOCATION_VARIABLE).is_some() && process_env.var(DC_JOB_ID_VARIABLE).is_none() {
            return Err(slurm_error("this script has no SLURM_JOB_ID: submit it again"));
        }
        let allocation = HeldAllocation::acquire(
            &split_off_job_options(&mut cli),
            &cli.command,
            &process_env,
            COMMAND_NAME,
            cli.quiet,
            cli.immediate.take(),
            &signals,
        )?;
        allocation::enter_job_environment(&mut process_env, &allocation.variables);
        let stops_on_ctrl_c = cli.quit_on_interrupt || !cli.disable_status;
        let ended = run_step(cli, allocation.id, &process_env, signals);
        let exited = dc_model::Outcome::Exited(*ended.as_ref().unwrap_or(&1));
        let is_stopped = matches!(exited.signal().map(i32::from), Some(SIGINT | SIGKILL));
        if is_stopped && stops_on_ctrl_c && dcrun_run::signals::has_received(Signal::SIGINT) {
            allocation.cancel();
        }
        // srun passes on the signal that has killed a task as a shell does.
        allocation.release(exited.signal().map_or(exited, dc_model::Outcome::Signalled));
        return ended;
    };
    let options = &cli.options;
    if options.dependency.is_some() || options.begin.is_some() || options.hold {
        return Err(unsupported_error("-d, --begin or --hold for a step"));
    }
    // Programs such as Snakemake remove most of Slurm's variables before they call srun.
    let is_described = job::JOB_NODE_VARIABLES.iter().all(|name| process_env.var(name).is_some())
        && !TASK_NUMBERS.contains(&script_of(id, &process_env).job.0);
    if Some(id) != own || !is_described {
        let variables = allocation::fetch_job_variables(
            &allocation::find_scheduler_for_allocation(&process_env, None)?,
            id,
            &signals,
        )
        .map_err(|why| {
            slurm_error(format!(
                "Unable to confirm allocation for job {id}: {}",
                outage::failure_message(&why.into())
            ))
        })?;
        if Some(id) == own {
            let is_needed = |name: &OsString| {
                job::JOB_NODE_VARIABLES.iter().chain(&ARRAY_VARIABLES).any(|needed| name == needed)
            };
            process_env.vars.retain(|(name, _)| !is_needed(name));
            process_env.vars.extend(variables.into_iter().filter(|(name, _)| is_needed(name)));
        } else {
            allocation::enter_job_environment(&mut process_env, &variables);
            id = number_in(&process_env, DC_JOB_ID_VARIABLE).unwrap_or(id);
        }
    }
    allocation::refuse_restart_files(&cli.options)?;
    let job_variable = |name: &str| Some(process_env.var(name)?.to_str()?.to_owned());
    if let Some(text) = job_options::job_options_warning(&cli.given, job_variable).filter(|_| !cli.quiet) {
        messages::print_message(&format!("Warning: {text}"));
    }
    run_step(cli, id, &process_env, signals)
}

fn number_in<T: std::str::FromStr>(process_env: &ProcessEnv, variable: &str) -> Option<T> {
    process_env.var(variable)?.to_str()?.parse().ok()
}

/// The script or task whose `SLURM_JOB_ID` is `id`, and whose variables `process_env` has.
fn script_of(id: u64, process_env: &ProcessEnv) -> RunId {
    let (job, task) = split_job_id(id);
    let [array_variable, index_variable] = ARRAY_VARIABLES;
    match number_in(process_env, array_variable) {
        Some(array) if array == id || TASK_NUMBERS.contains(&id) => {
            RunId::new(JobId(array), number_in(process_env, index_variable))
        }
        _ => RunId::new(JobId(job), task),
    }
}

/// Returns the job id from `--jobid`, or from a `SLURM_JOB_ID` that the user has set.
fn explicit_job_id(cli: &SrunCli, process_env: &ProcessEnv) -> Result<Option<u64>, CliError> {
    let Some(given) = cli.jobid.as_deref().or_else(|| process_env.var("SLURM_JOB_ID")?.to_str()) else {
        return Ok(None);
    };
    let id = match given.split_once('_') {
        Some((job, task)) => {
            job.parse().ok().zip(task.parse().ok()).map(|(job, task)| job_id(job, Some(task)))
        }
        None => given.parse().ok(),
    };
    id.map(Some).ok_or_else(|| bad_option_error(format!("Invalid job id {}", given.escape_debug())))
}

/// Returns the options for the job that srun creates when it runs outside any job, and removes from `cli` those that
/// apply to that job but not to its step.
fn split_off_job_options(cli: &mut SrunCli) -> dcrun_commands::batch::options::BatchOptions {
    let mut job = cli.options.clone();
    let program = std::path::Path::new(&cli.command[0]).file_name().unwrap_or_default();
    job.job_name.get_or_insert_with(|| program.to_string_lossy().into_owned());
    if cli.overcommit {
        (job.ntasks, job.ntasks_per_node) = (None, None);
    }
    // Only a job of whole nodes has room for more.
    cli.is_one_task_per_node = !job.exclusive;
    (cli.options.exclusive, cli.options.time, cli.options.nodes) = (false, None, None);
    (cli.options.exclude, cli.options.policy) = Default::default();
    // The step gets the job's memory, which a submit filter may have changed.
    (cli.options.mem, cli.options.mem_per_cpu, cli.options.mem_per_gpu) = (None, None, None);
    cli.options.nodelist.take_if(|_| !job.is_distribution_arbitrary());
    // The step gets the job's CPUs, and its nodes may have unequally many of the GPUs.
    cli.options.cpus_per_gpu.take_if(|_| job.gpus.is_some());
    if job.ntasks.is_some() {
        cli.options.ntasks_per_node = None;
    }
    job
}

fn run_step(
    mut cli: SrunCli,
    id: u64,
    process_env: &ProcessEnv,
    signals: SignalReceiver,
) -> Result<u8, CliError> {
    let target =
        allocation::find_scheduler_for_allocation(process_env, Some(script_of(id, process_env).job.0))?;
    exclude_nodes_lacking_features(&mut cli, &target, process_env, &signals)?;
    let (label, unbuffered, time) = (cli.label, cli.unbuffered, cli.options.time.clone());
    let run_options = request::parse_run_options(
        &dcrun_run::cli::DcrunArgs { label, unbuffered, time, ..Default::default() },
        process_env.var("DC_GRACE"),
    );
    let mut run_options = run_options.map_err(|why| slurm_error(why.to_string()))?;
    let [output, error] =
        [&cli.options.output, &cli.options.error].map(|name| name.as_deref().map(OsStr::new));
    run_options.redirects = request::StreamRedirects::new(output, error, &process_env.cwd);
    run_options.warning = cli.options.signal.filter(|_| run_options.time_limit.is_some());
    let session = DcrunSession {
        run_options,
        events: EventSink::None,
        at: process_env,
        signals,
        started_at: Instant::now(),
    };
    cluster::submit_step(session, target, |rows, run_options| {
        step::build_step_job(cli, id, rows, run_options, process_env)
    })
    .inspect(|status| {
        if *status != dc_model::exit::OK
            && let Some(script) = ScriptRun::find(process_env)
        {
            script.wait_if_restarting();
        }
    })
    .map_err(|failed| match failed {
        CliError::Other(_) => {
            let why = match outage::as_cluster_error(&failed) {
                Some(ClusterError::Signal(signal) | ClusterError::SignalAfterSending(signal)) => {
                    format!("srun was stopped by signal {signal}")
                }
                _ => outage::failure_message(&failed),
            };

            slurm_error(format!("Unable to create step for job {id}: {why}"))
        }
        other => other,
    })
}

/// Implements `-C` for a step by excluding the job's nodes that lack the features.
fn exclude_nodes_lacking_features(
    cli: &mut SrunCli,
    target: &SchedulerTarget,
    process_env: &ProcessEnv,
    signals: &SignalReceiver,
) -> Result<(), CliError> {
    let Some(constraint) = cli.options.policy.constraint.clone() else { return Ok(()) };
    let asked =
        dcrun_commands::batch::policy::PolicyOptions { constraint: Some(constraint), ..Default::default() };
    let queue = process_env.var("SLURM_JOB_PARTITION").and_then(|it| it.to_str());
    let (scheduling, policy) = asked
        .resolve(queue, process_env.var("SLURM_JOB_ACCOUNT").and_then(|it| it.to_str()))
        .map_err(slurm_error)?;
    let ask = |connection: &mut SchedulerConnection| {
        connection.queue_nodes(&scheduling, policy.as_deref(), &[], signals)
    };
    let (_, matching) = SchedulerConnection::retry_until_answered(
        None,
        target,
        dc_client::PRE_SUBMIT_RETRY_TIMEOUT,
        signals,
        ask,
    )?;
    let all = job::EnclosingJob::from_env(process_env, &[])
        .map_err(slurm_error)?
        .nodes
        .into_iter()
        .map(|node| node.name);
    let lacking = all.filter(|name| matching.iter().all(|row| row.name != *name));
    let excluded: Vec<String> = cli.options.exclude.take().into_iter().chain(lacking).collect();
    cli.options.exclude = Some(excluded.join(",")).filter(|list| !list.is_empty());
    Ok(())
}
