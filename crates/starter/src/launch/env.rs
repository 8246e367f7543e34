//! The environment of a rank: a part shared by all ranks, and the subtask's own. See dc-kernel(7) for the
//! list.

use super::gpu_env::GpuEnvironment;
use super::position::NodePosition;
use super::{compat_env, python_path};
use crate::checkpoint::RestartCheckpoint;
use dc_model::CpuSet;
use dc_model::args::VARIABLE_ENTRY_PREFIX;
use dc_model::job::SaveMethod;
use dc_model::wire::{AttemptLaunch, LaunchResources, OpenMpSetup, StarterHello};
use std::ffi::{CStr, CString, NulError, OsStr};
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

/// Variables that are set for each subtask: values in the shared part are left out.
const PER_SUBTASK_VARS: &[&str] = &[
    "DC_JOB_ID",
    "DC_JOB_UUID",
    "DC_RANK",
    "DC_NTASKS",
    "DC_LOCALID",
    "DC_LOCAL_NTASKS",
    "DC_NODEID",
    "DC_NODELIST",
    "DC_NNODES",
    "DC_SUBTASK",
    "DC_CELLS",
    "DC_BLOCK",
    "DC_ATTEMPT",
    "DC_RESTART_FROM",
    "DC_RESTART_FROM_OLDER",
    "DC_CPUS",
    "DC_MEM",
    "DC_SUBTASK_TIME",
    "DC_SPOOL",
    "DC_PROGRESS",
    dc_sys::oom::OOM_KILLS_VARIABLE,
    "DC_WDIR",
    // For the starter alone.
    "DC_MPI_HINT",
    "DC_X11_NODE",
    "DC_PROTECTS_FILES",
    "DC_TORCH_RESTARTS",
    SAVE_SIGNAL_VAR,
];

/// The signal of a script's `--save-by`. Its steps pass that signal only to the processes that catch it.
pub const SAVE_SIGNAL_VAR: &str = "DC_SAVE_SIGNAL";

/// The variable of a subtask that has a working directory of its own, as a program of dcmpiexec may.
pub const DIRECTORY_VAR_PREFIX: &str = "DC_WDIR=";

/// An environment variable with a numeric value.
pub(crate) type NumericVar = (&'static str, u32);

/// The job-wide inputs to the environment of the ranks on this node.
#[derive(Debug)]
pub struct RankEnvironment {
    shared: Vec<CString>,
    position: NodePosition,
    allowed_cpus: CpuSet,
    openmp: OpenMpSetup,
    /// Whether other launchers' variables are set too.
    compat: bool,
    pub gpus: GpuEnvironment,
}

impl RankEnvironment {
    /// Builds the environment from dcrun's `Hello`; `allowed` are the CPUs that an unbound rank may use.
    ///
    /// # Errors
    /// When a string holds a zero byte.
    pub fn new(hello: &StarterHello, host: &str, pid: u32, allowed_cpus: CpuSet) -> Result<Self, NulError> {
        let compat = hello.options.compat_env;
        let env = hello.rank_environment();
        let is_own = |var: &&Vec<u8>| {
            let name = var.split(|b| *b == b'=').next().unwrap_or_default();
            PER_SUBTASK_VARS.iter().any(|own| own.as_bytes() == name)
                || compat && compat_env::is_compat_var(name)
        };
        let of_node = hello
            .placement
            .as_ref()
            .map(|place| crate::inside_slurm::with_local_slurm_vars(&env, hello, place));
        let mut shared: Vec<CString> = of_node
            .as_ref()
            .unwrap_or(&env)
            .iter()
            .filter(|var| !is_own(var))
            .map(|var| CString::new(&var[..]))
            .collect::<Result<_, _>>()?;
        let is_users = hello.env.iter().any(|var| sets_openmp(var));
        let openmp = if is_users { OpenMpSetup::Unchanged } else { hello.openmp };
        let position = NodePosition::new(hello, host);
        let place = position.placement();
        for text in [
            format!("DC_JOB_ID={}", place.job),
            format!("DC_JOB_UUID={}", hello.job),
            format!("DC_NTASKS={}", hello.ranks),
            format!("DC_NODEID={}", place.node),
            format!("DC_LOCAL_NTASKS={}", place.ranks_max),
            format!("DC_PROGRESS=/proc/{pid}/fd/{}", crate::control::inherited_fds::PROGRESS_FD),
        ] {
            shared.push(CString::new(text)?);
        }
        shared.push(CString::new([b"DC_SPOOL=", &hello.spool[..]].concat())?);
        if hello.host.is_script
            && let Some(options) = &hello.options.restart_files
            && let Some(SaveMethod::Signal(signal)) = options.save_by
        {
            shared.push(CString::new(format!("{SAVE_SIGNAL_VAR}={signal}"))?);
        }
        if compat {
            for (name, value) in compat_env::shared_vars(hello.ranks, place) {
                shared.push(CString::new(format!("{name}={value}"))?);
            }
        }
        Ok(Self {
            gpus: GpuEnvironment::new(hello, &mut shared),
            shared,
            position,
            allowed_cpus,
            openmp,
            compat,
        })
    }

    /// The CPUs that an unbound rank may use.
    pub fn allowed_cpus(&self) -> &CpuSet {
        &self.allowed_cpus
    }

    /// The CPUs that a rank may use.
    pub fn cpus<'a>(&'a self, launch: &'a AttemptLaunch) -> &'a CpuSet {
        if launch.cpus.is_empty() { &self.allowed_cpus } else { &launch.cpus }
    }

    /// Replaces or removes a variable of all ranks.
    pub fn set_shared_path_var(&mut self, name: &str, path: Option<&Path>) {
        self.shared.retain(|var| var.as_bytes().split(|byte| *byte == b'=').next() != Some(name.as_bytes()));
        self.shared.extend(path.and_then(|path| path_var(name, path)));
    }

    /// Lets ranks find Python modules in this directory too.
    pub fn add_python_path(&mut self, directory: &Path) {
        python_path::append_to_pythonpath(&mut self.shared, directory);
    }

    /// Puts Slurm's commands first on the ranks' PATH.
    pub fn add_slurm_commands(&mut self, directory: &Path) {
        super::slurm_commands::prepend_to_path(&mut self.shared, directory);
    }

    /// Preloads the library that measures time outside MPI; the error is a message for the user.
    pub fn preload_mpi_time_library(&mut self) -> Result<(), String> {
        super::mpi_time::add_to_ld_preload(&mut self.shared)
    }

    /// Sets the variables with the local and the total rank count: an MPI job may restart with another size.
    pub fn set_rank_count(&mut self, ranks: u32) {
        for var in &mut self.shared {
            let (name, _) = var.to_str().unwrap_or_default().split_once('=').unwrap_or_default();
            let is_count = matches!(name, "DC_NTASKS" | "DC_LOCAL_NTASKS")
                || self.compat && compat_env::is_rank_count_var(name);
            if let (true, Ok(new)) = (is_count, CString::new(format!("{name}={ranks}"))) {
                *var = new;
            }
        }
    }

    /// Sets the names of the job's nodes from `first` on, for further launches.
    pub fn set_node_names(&mut self, first: u32, names: Vec<Vec<u8>>) {
        self.position.set_node_names(first, names);
    }

    #[must_use]
    pub fn node_name(&self) -> &[u8] {
        &self.position.placement().host
    }

    /// The names of the job's nodes; those of a gang are in the order of their first ranks.
    #[must_use]
    pub fn node_names(&self) -> &[Vec<u8>] {
        self.position.node_names()
    }

    /// Whether ranks also get the variables of other launchers (Slurm, Open MPI, PMI, Flux).
    #[must_use]
    pub fn sets_compat_vars(&self) -> bool {
        self.compat
    }

    /// The variables shared by all ranks.
    #[must_use]
    pub fn shared_vars(&self) -> &[CString] {
        &self.shared
    }

    /// Adds the variables about memory, time and devices.
    fn add_resource_vars(given: &LaunchResources, own: &mut Vec<CString>) -> Result<(), NulError> {
        let mut set = |text: String| CString::new(text).map(|var| own.push(var));
        if given.mem_bytes > 0 {
            set(format!("DC_MEM={}", given.mem_bytes >> 20))?;
        }
        if let Some(seconds) = given.time_limit_s {
            set(format!("DC_SUBTASK_TIME={seconds}"))?;
        }
        for same in given.devices.chunk_by(|a, b| a.kind == b.kind) {
            let indices: Vec<String> = same.iter().map(|device| device.index.to_string()).collect();
            set(format!("DC_GRES_{}={}", same[0].kind.to_uppercase(), indices.join(",")))?;
        }
        Ok(())
    }

    /// Builds the variables of one launch, except those of `gpus`; `local` is its node-local rank number.
    ///
    /// # Errors
    /// When a path holds a zero byte.
    pub fn launch_vars(
        &self,
        launch: &AttemptLaunch,
        local: u32,
        origin: Option<&RestartCheckpoint>,
    ) -> Result<Vec<CString>, NulError> {
        let bound = !launch.cpus.is_empty();
        let cpus = self.cpus(launch);
        let local = self.position.local_rank(launch.rank, local);
        let mut own = Vec::with_capacity(18);
        own.extend(self.position.nodelist_var().cloned());
        Self::add_resource_vars(&launch.resources, &mut own)?;
        let mut set = |text: String| CString::new(text).map(|var| own.push(var));
        set(format!("DC_RANK={}", launch.rank))?;
        set(format!("DC_LOCALID={local}"))?;
        set(format!("DC_NNODES={}", self.position.node_count()))?;
        set(format!("DC_SUBTASK={}", launch.subtask))?;
        set(format!("DC_ATTEMPT={}", launch.attempt))?;
        set(format!("DC_CELLS={}", launch.cells))?;
        set(format!("DC_CPUS={cpus}"))?;
        if let Some(block) = launch.block {
            set(format!("DC_BLOCK={block}"))?;
        }
        if self.compat {
            for (name, value) in
                compat_env::per_rank_vars(launch.rank.0, local, launch.cores, self.position.node_count())
            {
                set(format!("{name}={value}"))?;
            }
            // How many ranks other nodes can have is not known here: taken to be as many.
            let nodes = self.position.node_count() as usize;
            compat_env::tasks_per_node_vars(std::iter::repeat_n(self.position.placement().ranks_max, nodes))
                .into_iter()
                .try_for_each(&mut set)?;
        }
        let is_users = |entry: &Vec<u8>| match entry.strip_prefix(&[VARIABLE_ENTRY_PREFIX]) {
            Some(variable) => sets_openmp(variable),
            None => false,
        };
        if self.openmp != OpenMpSetup::Unchanged && !launch.args.iter().any(is_users) {
            set(format!("OMP_NUM_THREADS={}", launch.cores.max(1)))?;
            if bound {
                // With a place for each core, OpenMP would bind the first thread to one when it is loaded, and all
                // other threads and child processes would inherit that.
                let all: Vec<String> = cpus.iter().map(|cpu| cpu.to_string()).collect();
                set(format!("OMP_PLACES={{{}}}", all.join(",")))?;
                // Some libraries take the number of places for that of their cores, unless binding is off.
                set(format!("OMP_PROC_BIND={}", if launch.cores > 1 { "false" } else { "close" }))?;
            }
        }
        if let Some(origin) = origin {
            let path = |name: &[u8], path: &OsStr| CString::new([name, path.as_bytes()].concat());
            own.push(path(b"DC_RESTART_FROM=", origin.path.as_os_str())?);
            if let Some(older) = &origin.older {
                own.push(path(b"DC_RESTART_FROM_OLDER=", older.as_os_str())?);
            }
        }
        Ok(own)
    }
}

/// Builds the variable `name=path`.
pub(crate) fn path_var(name: &str, path: &Path) -> Option<CString> {
    CString::new([name.as_bytes(), b"=", path.as_os_str().as_bytes()].concat()).ok()
}

/// The directory that a rank's own variables choose in place of the job's.
pub(crate) fn own_directory(own: &[CString]) -> Option<&CStr> {
    let prefix = DIRECTORY_VAR_PREFIX.as_bytes();
    CStr::from_bytes_with_nul(own.iter().find_map(|var| var.as_bytes_with_nul().strip_prefix(prefix))?).ok()
}

/// The value of a variable, if it has this name.
pub(super) fn env_var_value<'a>(var: &'a CString, name: &str) -> Option<&'a str> {
    var.to_str().ok()?.strip_prefix(name)?.strip_prefix('=')
}

/// Whether the user has set one of the variables that dc would set to match the CPUs.
fn sets_openmp(var: &[u8]) -> bool {
    ["OMP_NUM_THREADS=", "OMP_PLACES=", "OMP_PROC_BIND="].iter().any(|name| var.starts_with(name.as_bytes()))
}

#[cfg(test)]
#[path = "env_tests.rs"]
mod tests;
