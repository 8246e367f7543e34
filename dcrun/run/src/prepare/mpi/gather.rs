//! The job that gathers another job's results: dcgather on each node, with that job's MPI and environment.

use super::recognise::{DetectedMpi, recognise};
use super::{MpiLauncher, decide_program_launch, wrapped};
use crate::process_env::ProcessEnv;
use crate::request::MpiLaunchMode;
use dc_client::{JobBuilder, new_uuid, run_inputs};
use dc_model::job::{GangLauncher, JobOptions, JobRecord, JobSubtasks, OutputTarget, RunInputs, StdinSource};
use dc_model::{CpuBind, MpiFamily};
use dc_sys::hash::identify_file;
use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::path::{Path, PathBuf};
use std::time::Duration;

/// The environment variable that names another gather program.
const GATHER_PROGRAM_VAR: &str = "DC_GATHER";
/// The names of libraries with MPICH's binary interface.
const MPICH_ABI_LIBRARIES: [&str; 3] = ["libmpi.so.12", "libmpich.so.12", "libmpi.so.0"];
/// Shell script that runs a command, appending its stderr to the file `$1` on the nodes that see it.
const STDERR_LOGGING_SCRIPT: &str = r#"[ ! -w "$1" ] || exec 2>>"$1"; shift; exec "$@""#;

/// A dcgather executable, and how it is started.
#[derive(Debug)]
pub(crate) struct GatherProgram {
    pub program: PathBuf,
    /// The directory, variables and limits of dcgather's ranks.
    at: ProcessEnv,
    /// The kernel's MPI library, to be preloaded into dcgather if dcgather was linked with it under another name.
    preloaded: Option<PathBuf>,
}

impl GatherProgram {
    /// Finds the dcgather for the kernel's MPI. With `takes_any`, falls back to one for another MPI.
    pub(crate) fn find(job: &JobRecord, takes_any: bool) -> Result<Self, String> {
        let with = |program| Self { program, at: job_env(job), preloaded: None };
        if let Some(named) = std::env::var_os(GATHER_PROGRAM_VAR).filter(|named| !named.is_empty()) {
            return Ok(with(std::path::absolute(named).map_err(|error| error.to_string())?));
        }
        let (own, library) = kernel_mpi(job).unzip();
        let mut families = [MpiFamily::Mpich, MpiFamily::OpenMpi].to_vec();
        families.retain(|family| takes_any || own.is_none_or(|own| own == *family));
        families.sort_by_key(|family| own != Some(*family));
        let mut why = None;
        for family in families {
            let Some(mut found) = find_installed_dcgather(family).map(with) else { continue };
            if let Some(Some(library)) = library.as_ref().filter(|_| own == Some(family)) {
                found.use_mpi_in(library.parent().unwrap_or(library), family);
            }
            if found.mpi_library_path(family).is_some() {
                return Ok(found);
            }
            why.get_or_insert(format!("the MPI library of dcgather-{} is not installed", family.keyword()));
        }
        let name = match own {
            Some(family) => format!("dcgather-{}", family.keyword()),
            None => "dcgather".to_owned(),
        };
        Err(why.unwrap_or(format!("{name} is not installed: make build builds it where it finds an mpicc")))
    }

    fn mpi_library_path(&self, family: MpiFamily) -> Option<PathBuf> {
        recognise(&self.program, &library_path(&self.at)).library(family).map(Path::to_owned)
    }

    /// Makes dcgather load the MPI library in this directory instead of the one that it was built with.
    fn use_mpi_in(&mut self, directory: &Path, family: MpiFamily) {
        let real = |directory: &Path| directory.canonicalize().ok();
        let loads_it = |this: &Self| {
            this.mpi_library_path(family).and_then(|file| real(file.parent()?)) == real(directory)
        };
        if loads_it(self) {
            return;
        }
        let mut path = directory.as_os_str().to_owned();
        if let Some(rest) = self.at.var("LD_LIBRARY_PATH").filter(|rest| !rest.is_empty()) {
            path.extend([OsStr::new(":"), rest]);
        }
        self.set_var("LD_LIBRARY_PATH", path);
        if family == MpiFamily::Mpich && !loads_it(self) {
            self.preloaded =
                MPICH_ABI_LIBRARIES.iter().map(|name| directory.join(name)).find(|file| file.exists());
        }
    }

    fn set_var(&mut self, name: &str, value: OsString) {
        self.at.vars.retain(|(other, _)| other != name);
        self.at.vars.push((name.into(), value));
    }

    /// Builds the gather job with this many ranks. `timeout` applies to their start and to each step of the transfer.
    pub(crate) fn build_job(
        mut self,
        arguments: &[&OsStr],
        ranks: u32,
        log: &Path,
        timeout: Duration,
    ) -> Result<(JobRecord, RunInputs), String> {
        self.set_var("DC_MPI_TIMEOUT", timeout.as_secs().to_string().into());
        let decided = decide_program_launch(MpiLaunchMode::Native, &self.program, &self.at)
            .map_err(|error| error.to_string())?;
        let MpiLauncher { family, path, .. } = decided.launcher.ok_or("dcgather cannot be launched")?;
        let mut argv: Vec<OsString> = ["sh", "-c", STDERR_LOGGING_SCRIPT, "dcgather"].map(Into::into).into();
        argv.push(log.into());
        if let Some(library) = &self.preloaded {
            argv.extend([
                "/usr/bin/env".into(),
                [OsStr::new("LD_PRELOAD"), library.as_ref()].join("=".as_ref()),
            ]);
        }
        argv.extend([self.program.as_os_str()].into_iter().chain(arguments.iter().copied()).map(Into::into));
        let mut options = JobOptions {
            ranks,
            mpi: Some(family),
            bind: Some(CpuBind::None),
            grace_ms: 0,
            ..JobOptions::default()
        };
        options.failure.restarts = 1;
        (options.streams.stdout, options.streams.stderr) =
            (Some(OutputTarget::Nowhere), Some(OutputTarget::Nowhere));
        let identity = |path: &Path| identify_file(path).map_err(|error| error.to_string());
        let uuid = new_uuid().map_err(|error| error.to_string())?;
        let argv = argv.into_iter().map(OsString::into_vec).collect();
        let record = JobBuilder::new(uuid, identity("/bin/sh".as_ref())?, argv, self.at.cwd)
            .name(Some("dcgather".to_owned()))
            .programs(vec![identity(&self.program)?])
            .environment_and_limits(&self.at.vars, self.at.limits)
            .options(options)
            .subtasks_and_domain(JobSubtasks::uniform(ranks, 1, 1).unwrap_or_default(), None)
            .build();
        let (path, timeout_ms) = (path.into_os_string().into_vec(), timeout.as_secs() * 1000);
        let launcher = Some(GangLauncher { family, path, timeout_ms, verbose: false });
        let inputs = RunInputs { launcher, ..run_inputs(&record, StdinSource::Null) };
        Ok((record, inputs))
    }
}

fn find_installed_dcgather(family: MpiFamily) -> Option<PathBuf> {
    let beside = std::env::current_exe().ok()?.parent()?.to_owned();
    let places = [beside.clone(), beside.parent().unwrap_or(&beside).join("libexec/dc")];
    places
        .iter()
        .map(|place| place.join(format!("dcgather-{}", family.keyword())))
        .find(|file| file.is_file())
}

/// The environment that the job's ranks start with.
fn job_env(job: &JobRecord) -> ProcessEnv {
    let var = |entry: &Vec<u8>| {
        let (name, value) = entry.split_at(entry.iter().position(|byte| *byte == b'=')?);
        Some((OsStr::from_bytes(name).to_owned(), OsStr::from_bytes(&value[1..]).to_owned()))
    };
    let limits = job.limits.clone().unwrap_or_else(dc_host::limits::current_limits);
    ProcessEnv { cwd: job.cwd.clone(), vars: job.env.iter().filter_map(var).collect(), limits }
}

fn library_path(at: &ProcessEnv) -> String {
    at.var("LD_LIBRARY_PATH").unwrap_or_default().to_string_lossy().into_owned()
}

/// The MPI that a job's kernel is linked with, and one of its libraries.
fn kernel_mpi(job: &JobRecord) -> Option<(MpiFamily, Option<PathBuf>)> {
    let at = job_env(job);
    let argv: Vec<OsString> = job.argv.iter().cloned().map(OsString::from_vec).collect();
    let (_, program) = wrapped::strip_wrappers(&argv, &job.kernel.path, at.var("PATH"), &at.cwd);
    match recognise(&program, &library_path(&at)) {
        DetectedMpi::Mpi { family: family @ (MpiFamily::Mpich | MpiFamily::OpenMpi), library, .. } => {
            Some((family, library.map(|file| at.cwd.join(file))))
        }
        _ => job.options.mpi.filter(|family| !family.is_native()).map(|family| (family, None)),
    }
}
