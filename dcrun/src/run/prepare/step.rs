//! Prepares the job for an srun step. Unlike dcrun's kernels, its program is neither hashed nor required to exist on
//! this host.

use super::cluster::ClusterJob;
use super::mpi::{self, Launcher};
use super::{Outlook, Prepared, SetupError, Surroundings, begin_outputs, draft, inputs, kernel, stdin};
use crate::run::request::View;
use dc_client::JobBuilder;
use dc_client::report::Account;
use dc_model::MpiFamily;
use dc_model::cluster::NodeWants;
use dc_model::job::{JobOptions, NodeMpi, OpenMode, Subtasks};
use dc_model::wire::Hello;
use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt;
use std::path::{Path, PathBuf};

pub struct NewStep {
    pub name: String,
    pub argv: Vec<OsString>,
    pub cwd: PathBuf,
    pub vars: Vec<(OsString, OsString)>,
    /// The job options, including ranks, cores and streams.
    pub options: JobOptions,
    pub nodes: NodeWants,
}

/// The file of a task's program. A name without a directory is looked for in PATH, then in the working directory.
#[must_use]
pub fn program(name: &OsString, cwd: &Path, at: &Surroundings) -> PathBuf {
    kernel::find(name, at.var("PATH"), cwd).unwrap_or_else(|_| cwd.join(name))
}

/// # Errors
/// If the step's input cannot be read.
pub fn new(step: NewStep, view: &View, at: &Surroundings) -> Result<ClusterJob, SetupError> {
    let NewStep { name, argv, cwd, vars, mut options, nodes } = step;
    let path = program(&argv[0], &cwd, at);
    let (launcher, is_mpi) = match options.node.mpi {
        NodeMpi::StepWithoutPmi => (
            Launcher { family: MpiFamily::Pmi, path: PathBuf::new(), timeout: mpi::timeout_of(None)? },
            false,
        ),
        _ => mpi::of_step(&argv, &path, at, &cwd)?,
    };
    options.mpi = Some(launcher.family);
    // The other ranks of an MPI program would wait for one that has failed.
    options.failure.keep_going = !is_mpi;
    options.streams.found = stdin::found(&options);
    let subtasks = Subtasks::plain(options.ranks, 1, options.cores).unwrap_or_default();
    let argv = argv.into_iter().map(OsStringExt::into_vec).collect();
    let record = JobBuilder::new(draft::uuid()?, dc_sys::hash::identify_bytes(&path, &[]), argv, cwd)
        .name(Some(name))
        .process(&vars, at.limits.clone())
        .options(options)
        .work(subtasks, None)
        .build();
    let mut inputs = inputs(&record, view, Some(&launcher), stdin::relayed(stdin::source(&record, false)?)?);
    if record.options.node.open_mode != Some(OpenMode::Append) {
        inputs.since_ns = begin_outputs(&Hello::of(&record, Path::new(""), &inputs).streams, &record.cwd);
    }
    let prepared = Prepared {
        account: Account::of(&record),
        record,
        inputs,
        domain: None,
        outlook: Outlook::default(),
        has_costs: false,
        stdin_kept_bytes: stdin::KEPT_BYTES,
        warnings: Vec::new(),
    };
    Ok(ClusterJob { prepared, wants: nodes, state: Vec::new(), home: None, files: Vec::new() })
}
