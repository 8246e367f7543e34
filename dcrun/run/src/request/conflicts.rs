//! Options that a resume, a report or `--attach` refuses.

use super::RequestError;
use crate::cli::DcrunArgs;

/// Rejects options about running a job, which have no meaning for `--report` or `--list`.
pub(super) fn check_report_options(cli: &DcrunArgs, what: &'static str) -> Result<(), RequestError> {
    let others = [
        ("--list", cli.list && cli.report.is_some()),
        ("--spool", cli.spool.is_some()),
        ("--keep", cli.keep),
        ("--reduce", cli.map_options.reduce.is_some()),
        ("--partial", cli.partial && cli.list),
        ("-l", cli.label),
    ];
    match run_only_options(cli).chain(others).chain(start_only_options(cli)).find(|(_, given)| *given) {
        Some((option, _)) => Err(RequestError::MeaninglessWithReport { option, what }),
        None => Ok(()),
    }
}

/// Rejects, with `--attach`, options about how a job runs. The dcrun that submitted the job has decided that.
pub(super) fn check_attach_options(cli: &DcrunArgs) -> Result<(), RequestError> {
    let others =
        [("--report", cli.report.is_some()), ("--local", cli.local), ("--signal", cli.signal.is_some())];
    match run_only_options(cli).chain(others).chain(start_only_options(cli)).find(|(_, given)| *given) {
        Some((option, _)) => Err(RequestError::MeaninglessWithAttach { option }),
        None => Ok(()),
    }
}

/// Rejects, with `--resume`, options that were fixed when the job was started.
pub(super) fn check_resume_options(cli: &DcrunArgs) -> Result<(), RequestError> {
    if !cli.kernel.is_empty() {
        return Err(RequestError::KernelWithResume);
    }
    if cli.plan.is_some() {
        return Err(RequestError::PlanWithResume);
    }
    // Only the job can tell whether it takes another -n.
    match start_only_options(cli).find(|(option, given)| *given && *option != "-n") {
        Some((option, _)) => Err(RequestError::FixedAtStart { option }),
        None => Ok(()),
    }
}

/// Options valid only while dcrun runs the job, each with whether it is set.
fn run_only_options(cli: &DcrunArgs) -> impl Iterator<Item = (&'static str, bool)> {
    [
        ("KERNEL", !cli.kernel.is_empty()),
        ("--resume", cli.resume.is_some()),
        ("--plan", cli.plan.is_some()),
        ("--merge", !cli.merge.is_empty()),
        ("--fill", cli.fill.is_some()),
        ("-t", cli.time.is_some()),
        ("--time-min", cli.time_min.is_some()),
        ("-p", cli.queue.is_some()),
        ("-A", cli.account.is_some()),
        ("--constraint", cli.constraint.is_some()),
        ("--nice", cli.nice.is_some()),
        ("--qos", cli.qos.is_some()),
        ("--reservation", cli.reservation.is_some()),
        ("--licenses", cli.licenses.is_some()),
        ("--subtask-time", cli.subtask_time.is_some()),
    ]
    .into_iter()
}

/// Options that are fixed at a job's start, each with whether it is set.
pub(super) fn start_only_options(cli: &DcrunArgs) -> impl Iterator<Item = (&'static str, bool)> {
    [
        ("-n", cli.ntasks.is_some()),
        ("-c", cli.cores.is_some()),
        ("--domain", cli.domain.is_some()),
        ("--split", cli.split.is_some()),
        ("--halo", cli.halo.is_some()),
        ("--subtasks", cli.subtasks.is_some()),
        ("--weights", cli.weights.is_some()),
        ("--columns", cli.columns.is_some()),
        ("--commands", cli.commands.is_some()),
        ("--map", cli.map_options.map.is_some()),
        ("--items", cli.items.is_some()),
        ("-o", cli.output.is_some()),
        ("-e", cli.error.is_some()),
        ("-i", cli.input.is_some()),
        ("--result", cli.result.is_some()),
        ("-J", cli.job_name.is_some()),
        ("-D", cli.chdir.is_some()),
        ("--restarts", cli.restarts.is_some()),
        ("--restart-on", cli.restart_on.is_some()),
        (cli.restart_files.first_given().unwrap_or_default(), cli.restart_files.first_given().is_some()),
        ("--stall", cli.stall.seconds().is_some()),
        ("--recipe", cli.recipe.is_some()),
        ("--skip-if-done", cli.skip_if_done),
        ("--container", cli.container.is_given()),
        ("--retry-mem", cli.retry_mem.is_some()),
        ("--retry-time", cli.retry_time.is_some()),
        ("--keep-going", cli.keep_going),
        ("-K", cli.kill_on_bad_exit.is_some()),
        ("--bind", cli.bind.is_some()),
        ("-m", cli.distribution.is_some()),
        ("--mem", cli.mem.is_some()),
        ("--mem-per-cpu", cli.mem_per_cpu.is_some()),
        ("--gpus", cli.gpus.is_some()),
        ("--gres", cli.gres.is_some()),
        ("--oversubscribe", cli.oversubscribe),
        ("--compat-env", cli.compat_env),
        ("--mpi", cli.mpi.is_some()),
        ("-N", cli.nodes.is_some()),
        ("--ntasks-per-node", cli.ntasks_per_node.is_some()),
        ("-w", cli.nodelist.is_some()),
        ("-x", cli.exclude.is_some()),
        ("--exclusive", cli.exclusive),
        ("-d", cli.dependency.is_some()),
        ("--bcast", !cli.bcast.is_empty()),
        ("--detach", cli.detach),
    ]
    .into_iter()
}
