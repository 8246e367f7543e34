//! Recognises MPI kernels and chooses their launcher, or rejects them. A recognised kernel is never started as N
//! separate programs unless the user asks for that.

mod containers;
mod elf;
mod gang_fit;
pub(crate) mod gather;
mod launcher;
mod libraries;
mod programs;
mod recognise;
mod self_contained;
mod shell_variables;
mod subtask_lists;
mod use_of_dc;
mod wrapped;

use super::JobSetupError;
use crate::kernel;
use crate::kernel::container;
use crate::process_env::ProcessEnv;
use crate::request::{MpiLaunchMode, MpmdProgram, NewJobRequest, SubtaskSource, split_mpmd_programs};
use dc_model::format::{count_with_noun, format_count};
use dc_model::job::NodeMpiHint;
use dc_model::syntax::size;
use dc_model::{MpiFamily, exit};
pub(crate) use gang_fit::check_gang;
pub(crate) use programs::build_mpmd_subtasks;
use recognise::{DetectedMpi, recognise};
pub(crate) use self_contained::is_self_contained;
use std::ffi::{OsStr, OsString};
use std::path::{Path, PathBuf};
use std::time::Duration;
pub(crate) use subtask_lists::check_subtasks_are_run;
use thiserror::Error;

const PMIX_LIBRARY: &str = "libpmix.so.2";
/// Default time for all ranks to start; `DC_MPI_TIMEOUT` overrides it.
const DEFAULT_MPI_TIMEOUT: Duration = Duration::from_secs(60);
/// The longest `DC_MPI_TIMEOUT`, in seconds.
const TIMEOUT_S_MAX: u64 = 86_400;

/// Why an MPI kernel cannot be run.
#[derive(Clone, PartialEq, Eq, Debug, Error)]
pub enum MpiSetupError {
    /// The MPI's launcher is not on PATH.
    #[error(
        "{kernel} is an MPI program ({by}: {}), and its launcher {} is not on PATH: install {}, or add it to PATH; \
         --mpi=none starts N programs that know nothing of each other",
        family.display_name(), launcher_description(*family), debian_package(*family)
    )]
    NoLauncher {
        /// The kernel's path, escaped for display.
        kernel: String,
        by: String,
        family: MpiFamily,
    },
    #[error(
        "--mpi=exec: neither mpirun.openmpi nor mpiexec.hydra nor an mpirun of these is on PATH: install {} or {}",
        debian_package(MpiFamily::OpenMpi),
        debian_package(MpiFamily::Mpich)
    )]
    NoLauncherInstalled,
    /// An MPI that dc cannot launch.
    #[error(
        "{kernel} is an MPI program ({by}), of an MPI that dc does not know: --mpi=native works if it speaks PMI-1 or PMIx, \
         --mpi=exec:openmpi or --mpi=exec:mpich if that launcher starts it; --mpi=none starts N programs that know nothing \
         of each other"
    )]
    UnknownMpi {
        /// The kernel's path, escaped for display.
        kernel: String,
        by: String,
    },
    /// The ranks need more cores than can be used at once.
    #[error(
        "an MPI job of {}{} needs {} cores at once, but this process may use \
         {allowed}; ask for fewer with -n or -c, or let ranks share cores with --oversubscribe",
        count_with_noun(u64::from(*ranks), "rank", "ranks"),
        cores.map_or(String::new(), |cores| format!(" with {} each", count_with_noun(u64::from(cores), "core", "cores"))),
        format_count(*needed)
    )]
    Cores {
        ranks: u32,
        /// Cores per rank, if equal for all.
        cores: Option<u32>,
        needed: u64,
        allowed: usize,
    },
    /// The programs of one job are linked with different MPI libraries.
    #[error(
        "{first} is a program of {}, and {other} of {}: one job cannot mix MPI libraries; build both with the same",
        families[0].display_name(), families[1].display_name()
    )]
    MixedLibraries {
        /// The paths of two programs with different MPIs, escaped for display.
        first: String,
        other: String,
        families: [MpiFamily; 2],
    },
    #[error("--domain {path}: the domain of a program after `:` must be a regular file; write it into one")]
    ProgramDomainNotFile { path: String },
    #[error(
        "-N {nodes}: {ranks} ranks do not fit on so many nodes like this machine, with work for each; change -N or -n"
    )]
    Nodes { nodes: u32, ranks: u32 },
    /// The ranks together need more memory than the node has.
    #[error(
        "the {ranks} ranks of an MPI job run at once, and with {} of memory do not fit together on a node \
         that has {}; ask for less with --mem, or for fewer with -n",
        size::format_size(*requested_bytes), size::format_size(*node >> 20 << 20)
    )]
    Memory {
        ranks: u32,
        /// Total memory requested, in bytes.
        requested_bytes: u64,
        /// Memory available, in bytes.
        node: u64,
    },
    /// The CPUs that `--bind` lists by number do not suffice for all ranks.
    #[error(
        "the {ranks} ranks of an MPI job run at once: --bind must give each of them CPUs of its own; name more, or let \
         ranks share them with --oversubscribe"
    )]
    Bind { ranks: u32 },
    #[error(
        "an MPI job of {ranks} ranks has only {} with cells: each rank needs one; give -n {subtasks}",
        count_with_noun(*subtasks as u64, "subtask", "subtasks")
    )]
    IdleRanks { ranks: u32, subtasks: usize },
    #[error(
        "the container's program is an MPI program, and {0} hides the variables by which its ranks find each other: \
         leave it out; --mpi=none starts N programs that know nothing of each other"
    )]
    CleanEnvironment(String),
    #[error(
        "the {rows} rows would share one run of an MPI program: --mpi=none runs each on one rank, and an array of \
         dcbatch gives each an MPI job; for a program that takes its rows through dc, see dc-mpi(7)"
    )]
    Sweep { rows: usize },
    #[error(
        "an MPI job of {} has {blocks} blocks, and its program does not take them through dc: give each rank one \
         block, call dc_select(), or start independent ranks with --mpi=none",
        count_with_noun(u64::from(*ranks), "rank", "ranks")
    )]
    UnreadBlocks { blocks: usize, ranks: u32 },
    #[error(
        "{0} is an MPI program, and the command uses DC_SUBTASK: --mpi=none gives each subtask a run of its own, \
         --mpi=native starts the ranks as one MPI job"
    )]
    Ambiguous(String),
    /// `DC_MPI_TIMEOUT` is not a valid number.
    #[error("DC_MPI_TIMEOUT={}: not a number of seconds from 1 to {TIMEOUT_S_MAX}", given.escape_debug())]
    Timeout { given: String },
}

impl MpiSetupError {
    #[must_use]
    pub(crate) fn exit_status(&self) -> u8 {
        match self {
            Self::NoLauncher { .. } | Self::NoLauncherInstalled => exit::NOT_FOUND,
            _ => exit::DC_ERROR,
        }
    }
}

fn launcher_description(family: MpiFamily) -> &'static str {
    match family {
        MpiFamily::OpenMpi => "mpirun.openmpi (or an mpirun of Open MPI)",
        _ => "mpiexec.hydra (or an mpiexec of MPICH)",
    }
}

/// The Debian package of this MPI.
fn debian_package(family: MpiFamily) -> &'static str {
    match family {
        MpiFamily::OpenMpi => "openmpi-bin",
        _ => "mpich",
    }
}

/// How an MPI job's ranks are launched.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct MpiLauncher {
    pub family: MpiFamily,
    /// The path of the MPI's launcher. If dc launches the ranks itself, this is the path of their MPI's libpmix, or
    /// empty.
    pub path: PathBuf,
    /// Time allowed for all ranks to start.
    pub timeout: Duration,
}

/// How a kernel is launched, with or without MPI.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub(crate) struct MpiLaunchDecision {
    /// The MPI launcher; `None` for an ordinary program.
    pub launcher: Option<MpiLauncher>,
    /// A warning for the user.
    pub warning: Option<String>,
    /// Whether the kernel is known not to call MPI_Comm_spawn.
    cannot_spawn: bool,
    /// Whether the ranks are one MPI job that shows no sign of using dc.
    pub is_unaware_of_dc: bool,
    /// For a job with `--merge concat:`, whether its program seems to commit results.
    pub commits_results: bool,
    pub contained: containers::ContainedProgram,
}

impl MpiLaunchDecision {
    #[must_use]
    pub(crate) fn node_mpi_mode(&self, job: &NewJobRequest, ranks: u32) -> NodeMpiHint {
        match self.launcher {
            Some(_) if self.cannot_spawn && job.other_programs.is_empty() => NodeMpiHint::WithoutSpawn,
            Some(_) if job.options.oversubscribe => NodeMpiHint::Oversubscribed,
            None if job.mpi == MpiLaunchMode::Auto && self.warning.is_none() && ranks > 1 => {
                NodeMpiHint::Unexpected
            }
            _ => NodeMpiHint::Unspecified,
        }
    }
}

/// Decides whether and how a job's kernel is launched with MPI. `behind` is the script or program that the kernel runs,
/// and `cwd` the ranks' working directory.
pub(crate) fn decide_job_launch(
    job: &NewJobRequest,
    program: &Path,
    behind: Option<&Path>,
    at: &ProcessEnv,
    cwd: &Path,
) -> Result<MpiLaunchDecision, MpiSetupError> {
    let mut decision = decide_command_launch(job, program, at, cwd)?;
    let nodes = &job.nodes.node_request;
    let ranks = job.ranks.unwrap_or(nodes.nodes_min.max(nodes.ranks_per_node));
    let is_alone = job.work == SubtaskSource::Plain && ranks <= 1 && !job.has_colon;
    let library_path = at.var("LD_LIBRARY_PATH").unwrap_or_default().to_string_lossy();
    let paths = wrapped::ProgramSearchPaths {
        path: at.var("PATH"),
        library_path: &library_path,
        cwd,
        vars: &at.vars,
    };
    let own = job.kernel.first().filter(|name| !container::is_in_image(job, name, at)).map(|_| program);
    let scripts: Vec<&Path> = [own, behind].into_iter().flatten().collect();
    if decision.launcher.is_none()
        && job.mpi == MpiLaunchMode::Auto
        && !is_alone
        && let Some(wrapped) = wrapped::find_wrapped_mpi_program(&job.kernel, &scripts, paths)
    {
        // Independent runs, such as the members of an ensemble, tell themselves apart by their subtask.
        if wrapped::mentions(&job.kernel, &scripts, "DC_SUBTASK") {
            return Err(MpiSetupError::Ambiguous(dc_sys::files::escaped(&wrapped.file).to_string()));
        }
        // This host's libraries tell nothing about those in a container.
        let (asked, file) = match wrapped.is_python || job.options.has_container {
            true => (MpiLaunchMode::Native, Path::new("")),
            false => (MpiLaunchMode::Auto, &*wrapped.file),
        };
        decision.launcher = decide_program_launch(asked, file, at)?.launcher;
    }
    decision.is_unaware_of_dc =
        decision.launcher.is_some() && use_of_dc::is_unaware_of_dc(job, &scripts, paths);
    let has_concat = job.options.merges.iter().any(|merge| merge.kind == dc_model::job::MergeKind::Concat);
    decision.commits_results = has_concat && use_of_dc::commits_results(job, &scripts, paths);
    Ok(decision)
}

/// Finds the programs of an MPMD job: as in mpirun, `:` starts another one. For a non-MPI kernel `:` is an argument. A
/// plan accepts programs that do not exist yet.
pub(crate) fn find_mpmd_programs(
    job: &mut NewJobRequest,
    at: &ProcessEnv,
    is_plan: bool,
) -> Result<(), JobSetupError> {
    let Some(first) = job.kernel.first().filter(|_| job.has_colon) else { return Ok(()) };
    let typed = job.clone();
    let find = |name: &OsString| container::find_program(&typed, name, at);
    // A kernel that is missing or cannot be run is reported later.
    let first = find(first).unwrap_or_default();
    let decided = decide_job_launch(job, &first, None, at, &at.cwd);
    if !decided.is_ok_and(|decision| decision.launcher.is_some()) {
        return Ok(());
    }
    split_mpmd_programs(job)?;
    for part in &mut job.other_programs {
        if let SubtaskSource::Domain { file, .. } = &mut part.work {
            *file = at.cwd.join(&file);
            if file.metadata().is_ok_and(|meta| !meta.is_file()) {
                let path = file.to_string_lossy().escape_debug().to_string();
                return Err(MpiSetupError::ProgramDomainNotFile { path }.into());
            }
        }
        let name = &part.kernel[0];
        kernel::check_arguments(&part.kernel[1..])?;
        part.file = match find(name) {
            Err(_) if is_plan => at.cwd.join(name),
            found => found?,
        };
    }
    check_same_mpi(&first, &job.other_programs, at)?;
    Ok(())
}

/// Checks that all programs of an MPMD job use the same MPI. Programs of MPICH and of Open MPI would wait for each
/// other forever.
fn check_same_mpi(first: &Path, parts: &[MpmdProgram], at: &ProcessEnv) -> Result<(), MpiSetupError> {
    let library_path = at.var("LD_LIBRARY_PATH").unwrap_or_default().to_string_lossy();
    let files = std::iter::once(first).chain(parts.iter().map(|part| &*part.file));
    let known = files.filter_map(|file| match recognise(file, &library_path) {
        DetectedMpi::Mpi { family: family @ (MpiFamily::Mpich | MpiFamily::OpenMpi), .. } => {
            Some((file, family))
        }
        _ => None,
    });
    let known: Vec<_> = known.collect();
    let shown = |file: &Path| file.to_string_lossy().escape_debug().to_string();
    match known.windows(2).find(|pair| pair[0].1 != pair[1].1) {
        Some(pair) => Err(MpiSetupError::MixedLibraries {
            first: shown(pair[0].0),
            other: shown(pair[1].0),
            families: [pair[0].1, pair[1].1],
        }),
        None => Ok(()),
    }
}

/// Decides how a command is launched, by the MPI that the kernel's file is linked with. If the kernel is a known
/// wrapper such as `nice`, the wrapped program decides.
fn decide_command_launch(
    job: &NewJobRequest,
    kernel: &Path,
    at: &ProcessEnv,
    cwd: &Path,
) -> Result<MpiLaunchDecision, MpiSetupError> {
    let (argv, program) = wrapped::strip_wrappers(&job.kernel, kernel, at.var("PATH"), cwd);
    let is_auto = job.mpi == MpiLaunchMode::Auto;
    if is_auto && let Some(contained) = containers::examine(job, (argv, &program), at, cwd) {
        return decide_contained_launch(contained, at);
    }
    let program = match job.kernel.first() {
        Some(name) if container::is_in_image(job, name, at) => PathBuf::new(),
        _ => program,
    };
    let asked = if is_auto && wrapped::runs_mpi4py(argv) { MpiLaunchMode::Native } else { job.mpi };
    decide_program_launch(asked, &program, at)
}

/// The ranks of an MPI program in a container get both PMI and PMIx, whatever MPI this host has.
fn decide_contained_launch(
    mut contained: containers::ContainedProgram,
    at: &ProcessEnv,
) -> Result<MpiLaunchDecision, MpiSetupError> {
    if !contained.is_mpi {
        contained.settings.clear();
        return Ok(MpiLaunchDecision { contained, ..MpiLaunchDecision::default() });
    }
    if let Some(option) = contained.cleaning_option {
        return Err(MpiSetupError::CleanEnvironment(option));
    }
    Ok(MpiLaunchDecision { contained, ..decide_program_launch(MpiLaunchMode::Native, Path::new(""), at)? })
}

/// Decides how a program is launched, from the `--mpi` mode and the MPI that its file is linked with.
///
/// # Errors
/// If the kernel is an MPI program but cannot be launched as one.
fn decide_program_launch(
    asked: MpiLaunchMode,
    program: &Path,
    at: &ProcessEnv,
) -> Result<MpiLaunchDecision, MpiSetupError> {
    let kernel = || program.to_string_lossy().escape_debug().to_string();
    let kind = recognise(program, &at.var("LD_LIBRARY_PATH").unwrap_or_default().to_string_lossy());
    let places = launcher::LauncherSearchPath { library: None, path: at.var("PATH"), cwd: &at.cwd };
    let find = |family, by: String| {
        let path = launcher::find_launcher(
            family,
            launcher::LauncherSearchPath { library: kind.library(family), ..places },
        );
        path.map(|path| (family, path)).ok_or_else(|| MpiSetupError::NoLauncher {
            kernel: kernel(),
            by,
            family,
        })
    };
    let pmix = || find_pmix_library(program, &kind, at);
    let (family, path) = match (asked, kind.clone()) {
        (MpiLaunchMode::Auto, DetectedMpi::NotMpi) => return Ok(MpiLaunchDecision::default()),
        (MpiLaunchMode::None, DetectedMpi::NotMpi) => return Ok(MpiLaunchDecision::default()),
        (MpiLaunchMode::None, DetectedMpi::Mpi { by, .. } | DetectedMpi::Foreign { by }) => {
            let warning = format!(
                "{} is an MPI program ({by}): with --mpi=none its ranks know nothing of each other",
                kernel()
            );
            return Ok(MpiLaunchDecision { warning: Some(warning), ..MpiLaunchDecision::default() });
        }
        (MpiLaunchMode::Native | MpiLaunchMode::Auto, DetectedMpi::Mpi { family: MpiFamily::Mpich, .. }) => {
            (MpiFamily::Pmi, PathBuf::new())
        }
        (MpiLaunchMode::Torch, _) => (MpiFamily::Pmi, PathBuf::new()),
        (MpiLaunchMode::Native, _)
        | (MpiLaunchMode::Auto, DetectedMpi::Mpi { family: MpiFamily::Pmix, .. }) => {
            (MpiFamily::Pmix, pmix().unwrap_or_default())
        }
        (MpiLaunchMode::Auto, DetectedMpi::Mpi { family: MpiFamily::OpenMpi, .. })
            if pmix().is_some() || libraries::is_installed(PMIX_LIBRARY) =>
        {
            (MpiFamily::Pmix, pmix().unwrap_or_default())
        }
        (
            MpiLaunchMode::Exec(None),
            DetectedMpi::NotMpi | DetectedMpi::Mpi { family: MpiFamily::Pmix, .. },
        ) => launcher::find_default_launcher(places).ok_or(MpiSetupError::NoLauncherInstalled)?,
        (MpiLaunchMode::Auto | MpiLaunchMode::Exec(None), DetectedMpi::Mpi { family, by, .. }) => {
            find(family, by)?
        }
        (MpiLaunchMode::Auto | MpiLaunchMode::Exec(None), DetectedMpi::Foreign { by }) => {
            return Err(MpiSetupError::UnknownMpi { kernel: kernel(), by });
        }
        (MpiLaunchMode::Exec(Some(family)), _) => find(family, format!("--mpi=exec:{}", family.keyword()))?,
    };
    let cannot_spawn =
        asked == MpiLaunchMode::Torch || asked == MpiLaunchMode::Auto && recognise::cannot_spawn(program);
    Ok(MpiLaunchDecision {
        launcher: Some(MpiLauncher { family, path, timeout: mpi_timeout_from_env(at)? }),
        cannot_spawn,
        ..MpiLaunchDecision::default()
    })
}

/// Chooses how the tasks of an srun step find each other (PMI or PMIx). Also returns whether their program is known to
/// use MPI.
pub(crate) fn launcher_for_step(
    argv: &[OsString],
    kernel: &Path,
    at: &ProcessEnv,
    cwd: &Path,
) -> Result<(MpiLauncher, bool), MpiSetupError> {
    let (argv, program) = wrapped::strip_wrappers(argv, kernel, at.var("PATH"), cwd);
    let kind = recognise(&program, &at.var("LD_LIBRARY_PATH").unwrap_or_default().to_string_lossy());
    let (family, path) = match kind {
        DetectedMpi::Mpi { family: MpiFamily::Mpich, .. } => (MpiFamily::Pmi, None),
        _ => (MpiFamily::Pmix, find_pmix_library(&program, &kind, at)),
    };
    let is_mpi = !matches!(kind, DetectedMpi::NotMpi) || wrapped::runs_mpi4py(argv);
    Ok((MpiLauncher { family, path: path.unwrap_or_default(), timeout: mpi_timeout_from_env(at)? }, is_mpi))
}

/// Finds the libpmix that belongs to a program's MPI. Open MPI 4 loads it through a plugin, so no file names it as a
/// dependency.
fn find_pmix_library(program: &Path, kind: &DetectedMpi, at: &ProcessEnv) -> Option<PathBuf> {
    let DetectedMpi::Mpi { library, .. } = kind else { return None };
    let beside =
        library.as_ref().map(|library| library.with_file_name(PMIX_LIBRARY)).filter(|file| file.exists());
    let library_path = at.var("LD_LIBRARY_PATH").unwrap_or_default().to_string_lossy();
    beside
        .or_else(|| recognise::find_needed_library(program, PMIX_LIBRARY, &library_path))
        .map(|file| at.cwd.join(file))
}

/// The launcher of a resumed job.
pub(crate) fn launcher_for_resume(
    family: MpiFamily,
    program: &Path,
    at: &ProcessEnv,
) -> Result<MpiLauncher, MpiSetupError> {
    if family.is_native() {
        let path = decide_program_launch(MpiLaunchMode::Native, program, at)?
            .launcher
            .map(|launcher| launcher.path)
            .unwrap_or_default();
        return Ok(MpiLauncher { family, path, timeout: mpi_timeout_from_env(at)? });
    }
    decide_program_launch(MpiLaunchMode::Exec(Some(family)), program, at)?
        .launcher
        .ok_or(MpiSetupError::NoLauncherInstalled)
}

fn mpi_timeout_from_env(at: &ProcessEnv) -> Result<Duration, MpiSetupError> {
    parse_mpi_timeout(at.var("DC_MPI_TIMEOUT"))
}

/// Parses a value of `DC_MPI_TIMEOUT`.
pub(crate) fn parse_mpi_timeout(given: Option<&OsStr>) -> Result<Duration, MpiSetupError> {
    let Some(given) = given.filter(|given| !given.is_empty()) else { return Ok(DEFAULT_MPI_TIMEOUT) };
    let seconds = given.to_str().and_then(|text| text.parse().ok());
    match seconds.filter(|seconds| (1..=TIMEOUT_S_MAX).contains(seconds)) {
        Some(seconds) => Ok(Duration::from_secs(seconds)),
        None => Err(MpiSetupError::Timeout { given: given.to_string_lossy().into_owned() }),
    }
}

/// The lines of `--mpi=list`: the MPIs on this machine, and what the kernel was recognised as.
#[must_use]
pub(crate) fn describe_installed_mpis(program: Option<&Path>, at: &ProcessEnv) -> Vec<String> {
    let library_path = at.var("LD_LIBRARY_PATH").unwrap_or_default().to_string_lossy();
    let kind = program.map(|program| recognise(program, &library_path));
    let mut lines: Vec<String> = MpiFamily::WITH_LAUNCHER
        .into_iter()
        .map(|family| {
            let library = kind.as_ref().and_then(|kind| kind.library(family));
            let path = launcher::find_launcher(
                family,
                launcher::LauncherSearchPath { library, path: at.var("PATH"), cwd: &at.cwd },
            );
            let found = match path {
                Some(path) => path.to_string_lossy().escape_debug().to_string(),
                None => format!("not found (install {})", debian_package(family)),
            };
            format!("exec:{}  {}: {found}", family.keyword(), family.display_name())
        })
        .collect();
    lines.insert(0, "native  dc itself".to_owned());
    lines.push("torch  dc itself, with the variables of torchrun".to_owned());
    lines.push("none  every rank a program of its own".to_owned());
    if let (Some(program), Some(kind)) = (program, kind) {
        let shown = program.to_string_lossy().escape_debug().to_string();
        lines.push(match kind {
            DetectedMpi::NotMpi => format!("{shown} is not recognised as an MPI program"),
            DetectedMpi::Mpi { family, by, .. } => {
                format!("{shown} is an MPI program ({by}: {})", family.display_name())
            }
            DetectedMpi::Foreign { by } => format!("{shown} is an MPI program ({by}) that dc cannot launch"),
        });
    }
    lines
}
