//! Builds the job of an srun step from srun's options.

use super::super::command_line::unsupported;
use super::super::sbatch::error;
use super::job::Job;
use super::options::Cli;
use super::plan::Plan;
use super::{devices, programs};
use crate::commands::batch::KEPT;
use crate::run::prepare::cluster::ClusterJob;
use crate::run::prepare::step::NewStep;
use crate::run::prepare::{Surroundings, step};
use crate::run::pty;
use crate::run::request::{Verbosity, View};
use crate::run::ui::reporter::{OnFailure, StepView};
use crate::words;
use dc_cli::Failed;
use dc_client::environment::strip;
use dc_model::Bind;
use dc_model::cluster::{NodeRow, StepWants};
use dc_model::job::{FailurePolicy, InputFrom, JobOptions, NodeMpi, OutputTo, StreamOptions};
use dc_model::pattern::Pattern;
use dc_model::slurm::{counts, job_and_task};
use dc_sys::files::shown;
use nix::unistd::{getpgrp, tcgetpgrp};
use std::collections::BTreeMap;
use std::ffi::OsString;
use std::io::{self, IsTerminal};
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

const SECOND_NS: u64 = 1_000_000_000;
/// The daemons through which mpirun starts its ranks. They need all cores and GPUs of their node, shared with other
/// steps.
const MPI_DAEMONS: [&str; 5] = ["orted", "prted", "hydra_pmi_proxy", "hydra_bstrap_proxy", "pmi_proxy"];

/// Builds a step of the job with this `SLURM_JOB_ID`.
pub fn make(
    mut cli: Cli,
    id: u64,
    rows: &[NodeRow],
    view: &mut View,
    at: &Surroundings,
) -> Result<ClusterJob, Failed> {
    let program = Path::new(&cli.command[0]).file_name().unwrap_or_default().to_string_lossy().into_owned();
    cli.external_launcher |= MPI_DAEMONS.contains(&&*program);
    if cli.external_launcher {
        (cli.whole, cli.overlap, cli.label, cli.cpu_bind) = (true, true, false, None);
    }
    let job = Job::read(at, rows).map_err(Failed::own)?;
    devices::count_by_gpus(&mut cli, &job).map_err(Failed::own)?;
    let plan = Plan::of(&cli, &job)
        .map_err(|why| if why.starts_with("Only") { error(why) } else { Failed::own(why) })?;
    plan.warning.iter().filter(|_| !cli.quiet).for_each(|text| words::say(&format!("Warning: {text}")));
    let mut wants = StepWants {
        task: job_and_task(id).1,
        overlaps: cli.overlap,
        plane: plan.plane,
        ..StepWants::default()
    };
    let resources = devices::request(&cli, &job, &plan, &mut wants).map_err(Failed::own)?;
    let binding = plan.binding(cli.cpu_bind.as_deref()).map_err(error)?;
    let is_fixed = matches!(binding.bind, Bind::Fixed(_));
    let mut options = JobOptions {
        is_step: true,
        ranks: plan.tasks,
        cores: if is_fixed { 1 } else { plan.cores },
        resources,
        bind: Some(binding.bind),
        bind_verbose: binding.verbose,
        distribution: plan.distribution,
        oversubscribe: plan.shares_cores || is_fixed,
        streams: streams(&cli, id, at)?,
        failure: FailurePolicy { restarts: 0, ..FailurePolicy::default() },
        ..JobOptions::default()
    };
    let has_pmi = !cli.external_launcher && cli.mpi.as_deref() != Some("none");
    options.node.mpi = if has_pmi { NodeMpi::Step } else { NodeMpi::StepWithoutPmi };
    (options.node.open_mode, options.node.one_thread) =
        (cli.options.open_mode, cli.options.wants_one_thread());
    let cwd = at
        .cwd
        .join(cli.options.chdir.as_deref().unwrap_or_default())
        .components()
        .collect::<std::path::PathBuf>();
    let mut argv = cli.command.clone();
    if cli.multi_prog {
        let text = std::fs::read_to_string(&argv[0]).map_err(|why| why.to_string());
        let script = text.and_then(|text| programs::script(&text, plan.tasks));
        let script = script.map_err(|why| error(format!("{}: {why}", shown(&argv[0]))))?;
        argv.splice(..1, ["/bin/sh", "-c", &script, "srun"].map(OsString::from));
    }
    if cli.pty && io::stdin().is_terminal() {
        argv[0] = step::program(&argv[0], &cwd, at).into();
        pty::wrap(&mut argv, "[ $SLURM_PROCID = 0 ] || exec \"$@\" >/dev/null 2>&1; ")?;
        (options.streams.stdin, view.unbuffered, view.label) = (InputFrom::Own(0), true, false);
    } else if cli.pty {
        words::say("error: Not using a pseudo-terminal, disregarding --pty option");
    }
    view.apply(&mut options);
    view.verbosity = Verbosity::Quiet;
    view.step = Some(StepView {
        wants: wants.into(),
        job: id,
        on_failure: if cli.kill_on_bad_exit.unwrap_or(0) > 0 {
            OnFailure::Terminate
        } else {
            OnFailure::GoOn
        },
        wait_ns: cli.wait.filter(|seconds| *seconds > 0).map(|seconds| u64::from(seconds) * SECOND_NS),
        patience_ns: cli.immediate.map(|seconds| u64::from(seconds.max(1)) * SECOND_NS),
        is_quiet: cli.quiet,
        no_kill: cli.options.no_kill == Some(true),
    });
    let vars = variables(&cli, &plan, &cwd, rows, at);
    let name = cli.options.job_name.unwrap_or(program);
    Ok(step::new(NewStep { name, argv, cwd, vars, options, nodes: plan.nodes }, view, at)?)
}

fn streams(cli: &Cli, id: u64, at: &Surroundings) -> Result<StreamOptions, Failed> {
    let (options, (job, task)) = (&cli.options, job_and_task(id));
    let of_job = at.var("SLURM_JOB_NAME").unwrap_or_default().to_string_lossy();
    let name = options.job_name.as_deref().unwrap_or(&of_job);
    let file = |option: &str, given: &str| {
        // As in Slurm, a backslash turns the placeholders off.
        let text =
            if given.contains('\\') { given.replace('\\', "").replace('%', "%%") } else { given.to_owned() };
        let pattern = Pattern::parse(text.as_bytes())
            .map_err(|why| error(format!("{option} {}: {why}", shown(given))))?;
        Ok::<_, Failed>(pattern.in_script(job, task, name))
    };
    let output = |option: &str, given: &str| match given {
        "all" | "-" => Ok(None),
        "none" | "/dev/null" => Ok(Some(OutputTo::Nowhere)),
        _ if given.parse::<u32>().is_ok() => Err(unsupported(&format!("{option} with the number of a task"))),
        _ => file(option, given).map(|pattern| Some(OutputTo::File(pattern))),
    };
    let stdout = output("-o", options.output.as_deref().unwrap_or("all"))?;
    let stderr = options.error.as_deref().map_or(Ok(stdout.clone()), |given| output("-e", given))?;
    // Reading its terminal would stop a background process.
    let is_background = || tcgetpgrp(io::stdin()).is_ok_and(|group| group != getpgrp());
    let stdin = match options.input.as_deref().unwrap_or("all") {
        "none" | "/dev/null" => InputFrom::Nowhere,
        "all" | "-" if is_background() => InputFrom::Nowhere,
        "all" | "-" => InputFrom::OwnForAll,
        given => given.parse().map(InputFrom::Own).or_else(|_| file("-i", given).map(InputFrom::File))?,
    };
    Ok(StreamOptions { stdout, stderr, stdin, ..StreamOptions::default() })
}

/// Builds the tasks' environment. The scheduler adds the variables that depend on their nodes.
fn variables(
    cli: &Cli,
    plan: &Plan,
    cwd: &Path,
    rows: &[NodeRow],
    at: &Surroundings,
) -> Vec<(OsString, OsString)> {
    let mut vars: BTreeMap<OsString, OsString> = strip(at.vars.iter().cloned()).vars.into_iter().collect();
    let items = super::super::sbatch::export::items(cli.options.export.as_deref().unwrap_or("ALL"));
    if !items.iter().any(|item| item.eq_ignore_ascii_case("all")) {
        let is_jobs = |name: &OsString| {
            [&b"SLURM"[..], b"DC_", b"TMPDIR"].iter().any(|it| name.as_bytes().starts_with(it))
        };
        vars.retain(|name, _| is_jobs(name) || KEPT.iter().chain(&items).any(|kept| name == kept));
    }
    vars.extend(
        items.iter().filter_map(|item| item.split_once('=')).map(|(name, value)| (name.into(), value.into())),
    );
    vars.remove(std::ffi::OsStr::new("SLURM_GPUS_ON_NODE"));
    let (options, each) = (&cli.options, counts(plan.tasks_of_nodes()));
    let (tasks, nodes) = (plan.tasks.to_string(), plan.nodes.nodes_min.to_string());
    let or_kept = |name: &'static str, own: &String| {
        let kept = at.var(name).filter(|_| cli.preserve_env).map(|it| it.to_string_lossy().into_owned());
        (name, Some(kept.unwrap_or_else(|| own.clone())))
    };
    let here = at.var("SLURMD_NODENAME").and_then(|name| rows.iter().find(|row| *row.name == *name));
    let address =
        here.and_then(|row| row.address.parse::<std::net::SocketAddr>().ok()).map(|it| it.ip().to_string());
    let set = [
        or_kept("SLURM_NTASKS", &tasks),
        or_kept("SLURM_NPROCS", &tasks),
        or_kept("SLURM_NNODES", &nodes),
        or_kept("SLURM_TASKS_PER_NODE", &each),
        ("SLURM_STEP_NUM_TASKS", Some(tasks)),
        ("SLURM_STEP_NUM_NODES", Some(nodes)),
        ("SLURM_STEP_TASKS_PER_NODE", Some(each)),
        ("SLURM_LAUNCH_NODE_IPADDR", address.clone()),
        ("SLURM_SRUN_COMM_HOST", address),
        ("SLURM_NTASKS_PER_NODE", options.ntasks_per_node.clone()),
        ("SLURM_CPUS_PER_TASK", options.cpus_per_task.clone()),
        ("SLURM_GPUS_PER_TASK", options.gpus_per_task.clone()),
        ("SLURM_JOB_NAME", options.job_name.clone()),
        ("PWD", options.chdir.as_ref().map(|_| cwd.to_string_lossy().into_owned())),
    ];
    vars.extend(set.into_iter().filter_map(|(name, value)| Some((name.into(), value?.into()))));
    vars.into_iter().collect()
}
