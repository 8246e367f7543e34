//! The facts about a host, as plain values: [`super::probe`] collects them, [`super::run_checks`] evaluates them.

use dc_host::abilities::CgroupProbe;
use dc_model::CpuSet;
use std::path::PathBuf;

/// Everything that `dcd doctor` measures on a host.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct DoctorHostFacts {
    pub uid: u32,
    pub kernel: String,
    pub groups: CgroupProbe,
    /// The kill mode set in dc.toml.
    pub kill: dc_config::KillSetting,
    /// Whether this user may create namespaces.
    pub namespaces: NamespaceSupport,
    pub has_pidfd: bool,
    /// Whether `clone3` works.
    pub has_clone3: bool,
    /// Whether timers of CLOCK_BOOTTIME work, which end leases.
    pub has_boottime: bool,
    /// Limit of open files for a process; `u64::MAX` is no limit.
    pub files_max: u64,
    /// Limit of processes for the user; `None` if there is none.
    pub processes_max: Option<u64>,
    /// Current number of the user's threads.
    pub processes: u64,
    pub shm: Result<FileSystemSpace, String>,
    pub overcommit: Option<u32>,
    pub spool: SpoolDiskFacts,
    /// The state directory; `None` if it does not exist yet.
    pub state: Option<DirOwnership>,
    pub state_path: PathBuf,
    /// The key: its fingerprint, `None` if there is no key yet, or why it cannot be used.
    pub key: Result<Option<String>, String>,
    pub port: PortAvailability,
    /// Paths of the installed MPI launchers.
    pub launchers: Vec<PathBuf>,
    pub cores: Result<CoreFacts, String>,
    /// `None` for a node of one user.
    pub service: Option<super::service::ServiceFacts>,
}

/// Size and free space of a file system, in bytes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct FileSystemSpace {
    pub total_bytes: u64,
    pub free_bytes: u64,
}

/// Whether user namespaces can be created, and with them PID namespaces.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum NamespaceSupport {
    Allowed,
    /// Forbidden by this kernel setting.
    Forbidden(&'static str),
}

/// What `dcd doctor` found out about the spool directory: its file system, and whether files can be written there
/// safely.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SpoolDiskFacts {
    /// The directory named in dc.toml.
    pub path: PathBuf,
    /// The directory itself, or its nearest existing parent.
    pub probed_dir: PathBuf,
    /// The file system's name, such as `ext4`, or its number.
    pub kind: String,
    /// Shared with other hosts.
    pub is_network: bool,
    /// In memory, so lost at a reboot.
    pub is_memory: bool,
    pub space: Option<FileSystemSpace>,
    /// Whether a test file could be written, synced, renamed without replacing, and removed; or which step failed.
    pub write_test: Result<(), String>,
    /// Path of `node.exec`, if only that program writes there; `write_test` is then the result of its `check`.
    pub exec: Option<PathBuf>,
}

/// A directory's owner and mode.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct DirOwnership {
    pub is_dir: bool,
    pub uid: u32,
    pub mode: u32,
}

/// Whether dcd's peer port can be listened on.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum PortAvailability {
    Free(String),
    /// In use by a process, perhaps dcd itself.
    InUse(String),
    /// In use while the service runs, which needs the port to start.
    OfService(String),
    Unavailable(String, String),
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct CoreFacts {
    /// Number of usable cores.
    pub cores: u32,
    pub threads: u32,
    /// CPUs that are offline or not allowed.
    pub left_out: CpuSet,
    /// Whether there are two kinds of cores: fast and efficient.
    pub is_hybrid: bool,
    /// Number of NUMA domains with unknown memory size.
    pub domains_without_memory: u32,
    /// Whether the topology is synthetic: nothing is bound then.
    pub is_synthetic: bool,
}
