//! Builds the job of an srun step from srun's options.

use super::super::command_line::unsupported_error;
use super::super::sbatch::slurm_error;
use super::job::EnclosingJob;
use super::options::SrunCli;
use super::plan::SrunStepPlan;
use super::variables::task_environment;
use super::{devices, multi_prog};
use dc_cli::CliError;
use dc_model::CpuBind;
use dc_model::cluster::{NodeRow, StepLayout, StepRequest};
use dc_model::job::{FailurePolicy, JobOptions, NodeMpiHint, OutputTarget, StdinOption, StreamOptions};
use dc_model::syntax::pattern::FilePattern;
use dc_sys::files::escaped;
use dcrun_run::cli::container::inherited_container;
use dcrun_run::messages;
use dcrun_run::prepare::cluster::PreparedClusterJob;
use dcrun_run::prepare::step;
use dcrun_run::prepare::step::SrunStepRequest;
use dcrun_run::process_env::ProcessEnv;
use dcrun_run::pty;
use dcrun_run::request::srun_step::{CtrlCPolicy, SrunStepOptions, TaskFailurePolicy};
use dcrun_run::request::{RunOptions, Verbosity};
use nix::unistd::{getpgrp, tcgetpgrp};
use std::ffi::OsString;
use std::io::{self, IsTerminal};
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

const SECOND_NS: u64 = 1_000_000_000;
/// The daemons through which mpirun starts its ranks. They need all cores and GPUs of their node, shared with other
/// steps.
const MPI_DAEMONS: [&str; 5] = ["orted", "prted", "hydra_pmi_proxy", "hydra_bstrap_proxy", "pmi_proxy"];

/// Builds the dc job that runs an srun step inside the job whose `SLURM_JOB_ID` is `id`.
pub(crate) fn build_step_job(
    mut cli: SrunCli,
    id: u64,
    rows: &[NodeRow],
    run_options: &mut RunOptions,
    process_env: &ProcessEnv,
) -> Result<PreparedClusterJob, CliError> {
    let program = Path::new(&cli.command[0]).file_name().unwrap_or_default().to_string_lossy().into_owned();
    cli.external_launcher |= MPI_DAEMONS.contains(&&*program);
    if cli.external_launcher {
        (cli.whole, cli.overlap, cli.label, cli.cpu_bind) = (true, true, false, None);
    }
    let job = EnclosingJob::from_env(process_env, rows).map_err(CliError::message)?;
    let is_verbose = cli.given.has("verbose");
    if is_verbose {
        messages::print_message(&format!("jobid {id}: {}", job.describe_nodes()));
    }
    devices::apply_per_gpu_counts(&mut cli, &job).map_err(CliError::message)?;
    devices::inherit_gpu_request(&mut cli, &job).map_err(CliError::message)?;
    let plan = SrunStepPlan::new(&cli, &job)
        .map_err(|why| if why.starts_with("Only") { slurm_error(why) } else { CliError::message(why) })?;
    plan.warning
        .iter()
        .filter(|_| !cli.quiet)
        .for_each(|text| messages::print_message(&format!("Warning: {text}")));
    let mut step_request = StepRequest {
        task: super::script_of(id, process_env).task,
        overlaps: cli.overlap,
        plane: plan.plane,
        ..StepRequest::default()
    };
    let resources =
        devices::fill_step_request(&cli, &job, &plan, &mut step_request).map_err(CliError::message)?;
    let mut by_node = devices::resources_by_node(&cli, &job, &plan).map_err(CliError::message)?;
    by_node.retain(|_| step_request.resources.is_some());
    let binding = plan.parse_cpu_binding(cli.cpu_bind.as_deref()).map_err(slurm_error)?;
    let is_fixed = matches!(binding.bind, CpuBind::Fixed(_));
    let depends_on_counts = is_fixed
        || plan.shares_cores
        || step_request.resources.is_some()
        || !step_request.gpu_masks.is_empty()
        || cli.options.is_distribution_arbitrary()
        || cli.options.ntasks_per_node.is_some()
        || cli.options.mem_per_cpu.is_some()
        || cli.options.mem_per_gpu.is_some();
    let layout = StepLayout {
        task_runs: plan.runs.clone(),
        resources: by_node,
        takes_all_cores: plan.takes_all_cores,
        may_shift_tasks: !plan.takes_all_cores && !depends_on_counts,
        divides_gpus: !step_request.gpu_masks.is_empty()
            && cli.options.gpu_bind.as_ref().is_some_and(|it| it.ends_with("closest")),
    };
    let mut options = JobOptions {
        is_step: true,
        ranks: plan.tasks,
        cores: if is_fixed { 1 } else { plan.cores_per_task },
        resources,
        bind: Some(binding.bind),
        bind_verbose: binding.verbose,
        distribution: plan.distribution,
        oversubscribe: plan.shares_cores || is_fixed,
        streams: stream_options(&cli, id, process_env)?,
        failure: FailurePolicy { restarts: 0, ..FailurePolicy::default() },
        ..JobOptions::default()
    };
    let nodes = job.nodes.iter().map(|it| &it.name);
    let x11 = super::super::x11::step_forwarding(cli.x11_nodes, id, nodes, process_env)?;
    options.node.x11_node = x11.as_ref().map(|it| it.node.clone().unwrap_or_default());
    let container = cli.options.container.resolve(inherited_container(), &process_env.cwd);
    options.set_container(container.map_err(slurm_error)?);
    let has_pmi = !cli.external_launcher && cli.mpi.as_deref() != Some("none");
    options.node.mpi = if has_pmi { NodeMpiHint::Step } else { NodeMpiHint::StepWithoutPmi };
    (options.node.open_mode, options.node.one_thread) =
        (cli.options.open_mode, cli.options.uses_one_thread_per_core());
    let cwd = process_env
        .cwd
        .join(cli.options.chdir.as_deref().unwrap_or_default())
        .components()
        .collect::<std::path::PathBuf>();
    let mut argv = cli.command.clone();
    if cli.multi_prog {
        let text = dc_sys::files::read_input_text(&argv[0]).map_err(|why| why.to_string());
        let script = text.and_then(|text| multi_prog::build_multi_prog_script(&text, plan.tasks));
        let script = script.map_err(|why| slurm_error(format!("{}: {why}", escaped(&argv[0]))))?;
        argv.splice(..1, ["/bin/sh", "-c", &script, "srun"].map(OsString::from));
    }
    if cli.pty && io::stdin().is_terminal() {
        if !options.has_container {
            argv[0] = step::find_task_program(&argv[0], &cwd, process_env).into();
        }
        pty::wrap_in_pty(&mut argv, "[ $SLURM_PROCID = 0 ] || exec \"$@\" >/dev/null 2>&1; ")?;
        (options.streams.stdin, run_options.unbuffered, run_options.label) =
            (StdinOption::Own(0), true, false);
    } else if cli.pty {
        messages::print_message("error: Not using a pseudo-terminal, disregarding --pty option");
    }
    run_options.apply_to_job(&mut options);
    run_options.verbosity = Verbosity::Quiet;
    run_options.step = Some(SrunStepOptions {
        request: step_request.into(),
        layout: layout.into(),
        job_id: id,
        on_failure: if cli.kill_on_bad_exit.unwrap_or(0) > 0 {
            TaskFailurePolicy::Terminate
        } else {
            TaskFailurePolicy::Continue
        },
        oom_kill_step: cli.options.slurm_only.oom_kill_step == Some(true),
        wait_ns: cli.wait.filter(|seconds| *seconds > 0).map(|seconds| u64::from(seconds) * SECOND_NS),
        immediate_ns: cli.immediate.map(|seconds| u64::from(seconds.max(1)) * SECOND_NS),
        is_quiet: cli.quiet,
        is_verbose,
        on_ctrl_c: if cli.quit_on_interrupt {
            CtrlCPolicy::Stop
        } else if cli.disable_status {
            CtrlCPolicy::Forward
        } else {
            CtrlCPolicy::PrintStatus
        },
        no_kill: cli.options.no_kill == Some(true),
        x11,
    });
    let mut vars = task_environment(&cli, &plan, &cwd, rows, process_env);
    if let Some(variable) = cli.x11_nodes.map(|nodes| nodes.variable(id)) {
        vars.retain(|(name, _)| *name != variable.0);
        vars.push(variable);
    }
    let name = cli.options.job_name.unwrap_or(program);
    let mut limits = process_env.limits.clone();
    if let Some(chosen) = cli.options.slurm_only.propagate {
        limits.choose(chosen);
    }
    Ok(step::prepare_step(
        SrunStepRequest {
            name,
            argv,
            cwd,
            vars,
            limits,
            options,
            nodes: plan.nodes,
            has_mpi_option: cli.mpi.is_some(),
        },
        run_options,
        process_env,
    )?)
}

/// Refuses a bad -o, -e or -i. The job's number plays no part in that.
pub(super) fn check_streams(cli: &SrunCli, process_env: &ProcessEnv) -> Result<(), CliError> {
    stream_options(cli, 0, process_env)?;
    Ok(())
}

fn stream_options(cli: &SrunCli, id: u64, process_env: &ProcessEnv) -> Result<StreamOptions, CliError> {
    let options = &cli.options;
    let script = super::script_of(id, process_env);
    // As in Slurm, `%x` is the name of the job, and not that of the step.
    let name = process_env.var("SLURM_JOB_NAME").unwrap_or_default().to_string_lossy();
    let file = |option: &str, given: &str| {
        // As in Slurm, a backslash turns the placeholders off.
        let text =
            if given.contains('\\') { given.replace('\\', "").replace('%', "%%") } else { given.to_owned() };
        let pattern = FilePattern::parse(text.as_bytes())
            .map_err(|why| slurm_error(format!("{option} {}: {why}", escaped(given))))?;
        let mut path = pattern.for_script_step(id, script, &name);
        if options.chdir.is_some() && !path.starts_with(b"/") && !is_in_task_directory(given) {
            path.splice(..0, directory_as_pattern(&process_env.cwd));
        }
        Ok::<_, CliError>(path)
    };
    let output = |option: &str, given: &str| match given {
        "all" | "-" => Ok(None),
        "/dev/null" => Ok(Some(OutputTarget::Nowhere)),
        _ if given.eq_ignore_ascii_case("none") => Ok(Some(OutputTarget::Nowhere)),
        _ if given.parse::<u32>().is_ok() => {
            Err(unsupported_error(&format!("{option} with the number of a task")))
        }
        _ => file(option, given).map(|pattern| Some(OutputTarget::File(pattern))),
    };
    let stdout = output("-o", options.output.as_deref().unwrap_or("all"))?;
    let stderr = match &options.error {
        Some(given) => output("-e", given)?,
        None => stdout.clone(),
    };
    // Reading its terminal would stop a background process.
    let is_background = || tcgetpgrp(io::stdin()).is_ok_and(|group| group != getpgrp());
    let stdin = match options.input.as_deref().unwrap_or("all") {
        "none" | "/dev/null" => StdinOption::Nowhere,
        "all" | "-" if is_background() => StdinOption::Nowhere,
        "all" | "-" => StdinOption::OwnForAll,
        given => given.parse().map(StdinOption::Own).or_else(|_| file("-i", given).map(StdinOption::File))?,
    };
    let mut streams = StreamOptions { stdout, stderr, stdin, ..StreamOptions::default() };
    dcrun_run::request::use_own_streams(&mut streams, &process_env.cwd)
        .map_err(|why| slurm_error(why.to_string()))?;
    Ok(streams)
}

/// Whether a file's name is relative to the directory of `-D`. In Slurm the nodes open such files, and srun opens the
/// others in its own directory. It looks only at the letter after each `%`, so `%%t` counts too.
fn is_in_task_directory(name: &str) -> bool {
    if name.contains('\\') {
        return false;
    }
    let mut after_percent_signs = name.split('%').skip(1);
    after_percent_signs.any(|rest| {
        let without_width = rest.trim_start_matches(|digit: char| digit.is_ascii_digit());
        without_width.starts_with(['t', 'n', 'N', 'u'])
    })
}

/// The beginning of a pattern for the files in a directory.
fn directory_as_pattern(directory: &Path) -> Vec<u8> {
    let mut pattern = Vec::new();
    for &byte in directory.join("").as_os_str().as_bytes() {
        if byte == b'%' {
            pattern.push(b'%');
        }
        pattern.push(byte);
    }
    pattern
}
