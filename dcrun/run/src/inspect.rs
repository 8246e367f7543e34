//! The dcrun options that print information and run no job: `--plan`, `--report`, `--list` and `--mpi=list`.

use super::backend::cluster;
use super::prepare::{ClusterOffer, JobSetupError, LocalMachine};
use super::request::{RunOptions, SchedulerChoice, Verbosity};
use super::ui::show;
use super::{cli, export, history, own_descriptor, prepare, request, slurm_job};
use crate::console;
use crate::error::DcrunError;
use crate::messages;
use crate::process_env::ProcessEnv;
use dc_model::exit;
use std::ffi::OsStr;
use std::io::{BufWriter, Write};
use std::path::Path;

pub(crate) fn print_job_plan(
    job: &request::NewJobRequest,
    format: Option<cli::PlanFormat>,
    sched: &SchedulerChoice,
    run_options: &RunOptions,
    at: &ProcessEnv,
    machine: &mut LocalMachine,
) -> Result<u8, DcrunError> {
    // Export formats and described machines cover a single host, so do not ask the cluster.
    let asks_cluster = format.is_none() && machine.require_real_machine().is_ok();
    let found = if asks_cluster { find_cluster_offer(job, sched, run_options, at) } else { None };
    let (offer, is_private) = match found {
        Some((offer, is_private)) => (Some(offer), is_private),
        None => (None, false),
    };
    let is_resumable = run_options.continues || !is_private;
    let planned = prepare::plan_without_running(job, offer.as_ref(), run_options, at, machine)?;
    if let Some(format) = format {
        return exit_status_of_write(export::export_plan(format, job, &planned, at)?);
    }
    let prepare::PlannedJob { record, plan, machine: found, .. } = planned;
    let options = &record.options;
    let ranks_min = options.ranks_min.unwrap_or(options.ranks);
    // Only the scheduler decides whether an MPI job fits its nodes, so the plan can merely warn.
    if offer.is_some() && options.mpi.is_some() && !options.oversubscribe && plan.slots < ranks_min {
        messages::print_message(&format!(
            "the nodes seem to have room for {} of the {ranks_min} MPI ranks, so the job may be refused: lower -n, or ask for less for each",
            plan.slots
        ));
    }
    if run_options.json.is_some() {
        return write_output_with(run_options, at, |out| {
            show::plan::write_plan_events(&record, &plan, &found, out)
        });
    }
    let canvas = show::canvas::TextCanvas::for_terminal(|name| at.var(name));
    let late = plan.forecast.as_ref().and_then(|forecast| {
        show::late::overrun_warning(
            forecast.makespan_ns,
            run_options.time_limit,
            slurm_job::query_time_left(),
            is_resumable,
        )
    });
    late.iter()
        .filter(|_| run_options.verbosity > Verbosity::Quiet)
        .for_each(|text| messages::print_message(text));
    write_output_with(run_options, at, |out| show::plan::write_plan_page(&record, &plan, &found, canvas, out))
}

/// Asks the scheduler which nodes the job would run on. Also returns whether their daemons end with the job. `None`
/// means that the job would run on this machine.
fn find_cluster_offer(
    job: &request::NewJobRequest,
    sched: &SchedulerChoice,
    run_options: &RunOptions,
    at: &ProcessEnv,
) -> Option<(ClusterOffer, bool)> {
    let target = crate::scheduler::find_scheduler(sched, at).map_err(DcrunError::from);
    let ask = |target| {
        cluster::query_cluster_offer(&target, job, run_options).map(|offer| (offer, target.is_private))
    };
    let offer = target.and_then(|target| target.map(ask).transpose());
    offer.unwrap_or_else(|error| {
        messages::print_message(&format!("{error}; the plan is for this machine"));
        None
    })
}

pub(crate) fn print_job_list(run_options: &RunOptions, at: &ProcessEnv) -> Result<u8, DcrunError> {
    let jobs = history::list_jobs(at);
    let out = match &run_options.json {
        Some(_) => show::jobs::job_list_events(&jobs),
        None => show::jobs::job_list_table(&jobs, &dc_cli::times::ListingTime::now_local()).into_bytes(),
    };
    write_output(&out, run_options, at)
}

pub(crate) fn print_mpi_list(kernel: Option<&OsStr>, at: &ProcessEnv) -> Result<u8, DcrunError> {
    exit_status_of_write(console::write_stdout(
        (prepare::list_mpi_installations(kernel, at)?.join("\n") + "\n").as_bytes(),
    ))
}

pub(crate) fn print_job_report(
    named: Option<&Path>,
    sched: &SchedulerChoice,
    run_options: &RunOptions,
    at: &ProcessEnv,
) -> Result<u8, DcrunError> {
    let report = super::job_report::find_report(named, sched, at)?;
    let out = if run_options.json.is_some() {
        report.json_line
    } else {
        (report.lines.join("\n") + "\n").into_bytes()
    };
    write_output(&out, run_options, at)
}

/// Writes to standard output, or to the file of `--json`.
fn write_output(bytes: &[u8], run_options: &RunOptions, at: &ProcessEnv) -> Result<u8, DcrunError> {
    write_output_with(run_options, at, |out| out.write_all(bytes))
}

/// Like [`write_output`], but streams the output through a callback.
fn write_output_with(
    run_options: &RunOptions,
    at: &ProcessEnv,
    write: impl FnOnce(&mut dyn Write) -> std::io::Result<()>,
) -> Result<u8, DcrunError> {
    if let Some(Some(file)) = &run_options.json {
        let path = at.cwd.join(file);
        let written = own_descriptor::open_for_writing(&path).and_then(|file| {
            let mut out = BufWriter::new(file);
            write(&mut out)?;
            out.flush()
        });
        written.map_err(|source| JobSetupError::Events { path, source })?;
        return Ok(exit::OK);
    }
    let mut out = console::RawStdout::buffered();
    exit_status_of_write(write(&mut out).and_then(|()| out.flush()))
}

/// Maps the result of writing to stdout to an exit status.
fn exit_status_of_write(result: std::io::Result<()>) -> Result<u8, DcrunError> {
    match result {
        Ok(()) => Ok(exit::OK),
        Err(e) if e.kind() == std::io::ErrorKind::BrokenPipe => Ok(exit::BROKEN_PIPE),
        Err(e) => Err(JobSetupError::system("write standard output")(e).into()),
    }
}
