//! `srun`: runs tasks as a step of the enclosing job, of a named job, or of a new one. See dc-srun(1).

mod devices;
mod job;
mod options;
mod plan;
mod programs;
mod step;

use super::command_line::{self, unsupported};
use super::holder::{self, Holder};
use super::outage;
use super::sbatch::{error, wrong_option};
use crate::run::backend::cluster;
use crate::run::event_loop::Session;
use crate::run::prepare::Surroundings;
use crate::run::ui::console::Events;
use crate::run::{pty, request};
use crate::signals::Signals;
use crate::words;
use dc_cli::Failed;
use dc_client::{ALLOCATION_VARIABLE, ClusterError, Connection, Target};
use dc_model::slurm::{OWN_JOB, job_and_task, job_id};
use options::Cli;
use std::os::unix::process::CommandExt;
use std::process::ExitCode;
use std::time::Instant;

const NAME: &str = "srun";
const MPI_KINDS: [&str; 7] = ["none", "pmi2", "pmix", "pmix_v2", "pmix_v3", "pmix_v4", "pmix_v5"];

pub fn main() -> ExitCode {
    words::speak_as(NAME);
    let ended = run();
    pty::restore();
    command_line::end(NAME, "Unable to allocate resources", ended)
}

fn run() -> Result<u8, Failed> {
    // Inside a job of a real Slurm, hand over to that Slurm's srun.
    if let Some(real) = dc_cli::slurm::is_in_real_job().then(|| dc_cli::slurm::find(NAME)).flatten() {
        let why = std::process::Command::new(&real).args(std::env::args_os().skip(1)).exec();
        return Err(error(format!("{}: {why}", real.display())));
    }
    let Some((mut cli, warnings)) =
        options::read(std::env::args_os().skip(1), |name| std::env::var(name).ok())?
    else {
        return Ok(0);
    };
    match cli.mpi.as_deref() {
        Some("list") => {
            return Ok(0).inspect(|_| println!("MPI plugin types are...\n\tnone\n\tpmi2\n\tpmix"));
        }
        Some(kind) if !MPI_KINDS.contains(&kind) => {
            return Err(unsupported(&format!("--mpi={}", kind.escape_debug())));
        }
        _ if cli.command.is_empty() => {
            return Err(Failed::Status(1, "fatal: No command given to execute.".to_owned()));
        }
        _ if cli.command.iter().any(|word| word == ":") => {
            return Err(unsupported("a heterogeneous step (:)"));
        }
        _ => {}
    }
    warnings.iter().filter(|_| !cli.quiet).for_each(|text| words::say(&format!("Warning: {text}")));
    let (signals, mut at) = (Signals::take_over()?, Surroundings::now()?);
    let own =
        at.var(OWN_JOB).filter(|_| dc_cli::slurm::is_in_dc_job()).and_then(|id| id.to_str()?.parse().ok());
    let Some(id) = named_job(&cli, &at)?.or(own) else {
        if at.var(ALLOCATION_VARIABLE).is_some() && at.var(OWN_JOB).is_none() {
            return Err(error("this script has no SLURM_JOB_ID: submit it again, to an upgraded scheduler"));
        }
        let holder =
            Holder::acquire(&job_options(&mut cli), &at, NAME, cli.quiet, cli.immediate.take(), &signals)?;
        holder::enter(&mut at, &holder.variables);
        let ended = run_step(cli, holder.id, &at, signals);
        holder.release(matches!(ended, Ok(0)));
        return ended;
    };
    let options = &cli.options;
    if options.dependency.is_some() || options.begin.is_some() || options.hold {
        return Err(unsupported("-d, --begin or --hold for a step"));
    }
    // Programs such as Snakemake remove most of Slurm's variables before they call srun.
    let is_described = job::NEEDED.iter().all(|name| at.var(name).is_some());
    if Some(id) != own || !is_described {
        let variables = holder::variables(&holder::target(&at, None)?, id, &signals).map_err(|why| {
            error(format!("Unable to confirm allocation for job {id}: {}", outage::reason(&why.into())))
        })?;
        if Some(id) == own {
            at.vars.retain(|(name, _)| !job::NEEDED.iter().any(|it| name == it));
            at.vars.extend(variables.into_iter().filter(|(name, _)| job::NEEDED.iter().any(|it| name == it)));
        } else {
            holder::enter(&mut at, &variables);
        }
    }
    run_step(cli, id, &at, signals)
}

/// Returns the job id from `--jobid`, or from a `SLURM_JOB_ID` that the user has set.
fn named_job(cli: &Cli, at: &Surroundings) -> Result<Option<u64>, Failed> {
    let Some(given) = cli.jobid.as_deref().or_else(|| at.var("SLURM_JOB_ID")?.to_str()) else {
        return Ok(None);
    };
    let id = match given.split_once('_') {
        Some((job, task)) => {
            job.parse().ok().zip(task.parse().ok()).map(|(job, task)| job_id(job, Some(task)))
        }
        None => given.parse().ok(),
    };
    id.map(Some).ok_or_else(|| wrong_option(format!("Invalid job id {}", given.escape_debug())))
}

/// Returns the options of the job that srun creates for its step, and removes the job-only ones from the step's.
fn job_options(cli: &mut Cli) -> crate::commands::batch::options::Options {
    let mut job = cli.options.clone();
    let program = std::path::Path::new(&cli.command[0]).file_name().unwrap_or_default();
    job.job_name.get_or_insert_with(|| program.to_string_lossy().into_owned());
    if cli.overcommit {
        (job.ntasks, job.ntasks_per_node) = (None, None);
    }
    (cli.options.exclusive, cli.options.time, cli.options.nodes) = (false, None, None);
    (cli.options.nodelist, cli.options.exclude, cli.options.policy) = Default::default();
    if job.ntasks.is_some() {
        cli.options.ntasks_per_node = None;
    }
    job
}

fn run_step(mut cli: Cli, id: u64, at: &Surroundings, signals: Signals) -> Result<u8, Failed> {
    let target = holder::target(at, Some(job_and_task(id).0))?;
    exclude_unlike(&mut cli, &target, at, &signals)?;
    let (label, unbuffered, time) = (cli.label, cli.unbuffered, cli.options.time.clone());
    let view = request::view(
        &crate::run::cli::Cli { label, unbuffered, time, ..Default::default() },
        at.var("DC_GRACE"),
    );
    let mut view = view.map_err(|why| error(why.to_string()))?;
    view.warning = cli.options.signal.filter(|_| view.time_limit.is_some());
    let session = Session { view, events: Events::None, at, signals, began: Instant::now() };
    cluster::submit_step(session, target, |rows, view| step::make(cli, id, rows, view, at)).map_err(
        |failed| {
            match failed {
                Failed::Own(_) => {
                    // A scheduler without steps does not know their section of the job record.
                    let why = match outage::cluster_error(&failed) {
                        Some(ClusterError::Signal(signal) | ClusterError::SignalAfterSending(signal)) => {
                            format!("srun was stopped by signal {signal}")
                        }
                        _ => outage::reason(&failed),
                    };
                    let why = if why.contains("record cannot be read") {
                        "the scheduler must be upgraded for srun"
                    } else {
                        &why
                    };
                    error(format!("Unable to create step for job {id}: {why}"))
                }
                other => other,
            }
        },
    )
}

/// Implements `-C` for a step by excluding the job's nodes that lack the features.
fn exclude_unlike(
    cli: &mut Cli,
    target: &Target,
    at: &Surroundings,
    signals: &Signals,
) -> Result<(), Failed> {
    let Some(constraint) = cli.options.policy.constraint.clone() else { return Ok(()) };
    let asked =
        crate::commands::batch::policy::PolicyOptions { constraint: Some(constraint), ..Default::default() };
    let queue = at.var("SLURM_JOB_PARTITION").and_then(|it| it.to_str());
    let (ticket, policy) =
        asked.read(queue, at.var("SLURM_JOB_ACCOUNT").and_then(|it| it.to_str())).map_err(error)?;
    let ask = |connection: &mut Connection| connection.queue_nodes(&ticket, policy.as_deref(), &[], signals);
    let (_, like) = Connection::until_answered(None, target, dc_client::PATIENCE_BEFORE, signals, ask)?;
    let all = job::Job::read(at, &[]).map_err(error)?.nodes.into_iter().map(|(name, _)| name);
    let unlike = all.filter(|name| like.iter().all(|row| row.name != *name));
    let excluded: Vec<String> = cli.options.exclude.take().into_iter().chain(unlike).collect();
    cli.options.exclude = Some(excluded.join(",")).filter(|list| !list.is_empty());
    Ok(())
}
