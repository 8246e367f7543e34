//! Prepares the job for an srun step. Unlike dcrun's kernels, its program is neither hashed nor required to exist on
//! this host.

use super::cluster::PreparedClusterJob;
use super::files::outputs::submission_time_ns;
use super::files::stdin;
use super::mpi::{self, MpiLauncher};
use super::{JobSetupError, PreparedJob, RunPrediction, build_run_inputs, draft};
use crate::kernel;
use crate::process_env::ProcessEnv;
use crate::request::RunOptions;
use crate::reuse::StdoutKind;
use dc_client::JobBuilder;
use dc_client::report::JobReportBuilder;
use dc_model::MpiFamily;
use dc_model::cluster::NodeRequest;
use dc_model::job::{JobOptions, JobSubtasks, NodeMpiHint, OutputOpenMode, StdinSource};
use dc_model::wire::StarterHello;
use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt;
use std::path::{Path, PathBuf};

pub struct SrunStepRequest {
    pub name: String,
    pub argv: Vec<OsString>,
    pub cwd: PathBuf,
    pub vars: Vec<(OsString, OsString)>,
    pub limits: dc_model::ProcessLimits,
    /// The job options, including ranks, cores and streams.
    pub options: JobOptions,
    pub nodes: NodeRequest,
    /// Whether the user has given `--mpi`.
    pub has_mpi_option: bool,
}

/// Finds the executable of an srun task. A name without a directory is looked for in PATH, then in the working
/// directory.
#[must_use]
pub fn find_task_program(name: &OsString, cwd: &Path, at: &ProcessEnv) -> PathBuf {
    kernel::find_executable(name, at.var("PATH"), cwd).unwrap_or_else(|_| cwd.join(name))
}

/// The terminal of the tasks has no keys, so a pager would drop all output after its first page.
fn disable_pagers(vars: &mut Vec<(OsString, OsString)>) {
    for name in ["PAGER", "GIT_PAGER"] {
        vars.retain(|(other, _)| other != name);
        vars.push((name.into(), "cat".into()));
    }
}

/// # Errors
/// If the step's input cannot be read.
pub fn prepare_step(
    step: SrunStepRequest,
    run_options: &RunOptions,
    at: &ProcessEnv,
) -> Result<PreparedClusterJob, JobSetupError> {
    let SrunStepRequest { name, argv, cwd, mut vars, limits, mut options, nodes, has_mpi_option } = step;
    let path =
        if options.has_container { PathBuf::from(&argv[0]) } else { find_task_program(&argv[0], &cwd, at) };
    options.node.output_is_data = !run_options.unbuffered && StdoutKind::of_this_process() != StdoutKind::Log;
    if !options.node.output_is_data && !crate::pty::is_pty_enabled() {
        disable_pagers(&mut vars);
    }
    let without_pmix =
        MpiLauncher { family: MpiFamily::Pmi, path: PathBuf::new(), timeout: mpi::parse_mpi_timeout(None)? };
    let (launcher, is_mpi) = match options.node.mpi {
        NodeMpiHint::StepWithoutPmi => (without_pmix, false),
        // This host's program of that name tells nothing about the image's.
        _ if options.has_container => mpi::launcher_for_step(&argv, Path::new(""), at, &cwd)?,
        _ if !has_mpi_option && mpi::is_self_contained(&path, &vars) => {
            // Tasks with PMIx get a terminal, so that their lines appear at once. These need it as much.
            options.node.output_is_terminal |= !options.node.output_is_data;
            (without_pmix, false)
        }
        _ => mpi::launcher_for_step(&argv, &path, at, &cwd)?,
    };

    options.mpi = Some(launcher.family);
    // The other ranks of an MPI program would wait for one that has failed.
    options.failure.keep_going = !is_mpi;
    options.streams.original_stdin = stdin::detect_original_stdin(&options);
    let subtasks = JobSubtasks::uniform(options.ranks, 1, options.cores).unwrap_or_default();
    let argv = argv.into_iter().map(OsStringExt::into_vec).collect();
    let record =
        JobBuilder::new(draft::generate_job_uuid()?, dc_sys::hash::identify_bytes(&path, &[]), argv, cwd)
            .name(Some(name))
            .environment_and_limits(&vars, limits)
            .options(options)
            .subtasks_and_domain(subtasks, None)
            .build();
    super::check_overwrites(&record, super::CommandFiles::default())?;
    let input = match stdin::rank_stdin_source(&record, false)? {
        // As in Slurm, srun consumes a file on its standard input.
        StdinSource::FileAt { only, .. } => StdinSource::Relay { only },
        other => other,
    };
    let mut inputs = build_run_inputs(&record, run_options, Some(&launcher), input);
    if record.options.node.open_mode != Some(OutputOpenMode::Append) {
        let streams = StarterHello::from_record(&record, Path::new(""), &inputs).streams;
        inputs.since_ns = submission_time_ns(&streams, &record.cwd, Default::default());
    }
    let prepared = PreparedJob {
        recording: None,
        account: JobReportBuilder::for_job(&record),
        record,
        inputs,
        domain: None,
        prediction: RunPrediction::default(),
        has_costs: false,
        stdin_buffer_bytes: stdin::DEFAULT_STDIN_BUFFER_BYTES,
        warnings: Vec::new(),
    };
    Ok(PreparedClusterJob { prepared, node_request: nodes, state: Vec::new(), home: None, files: Vec::new() })
}
