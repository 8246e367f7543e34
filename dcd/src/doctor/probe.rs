//! Collects the facts about this host. Failures are recorded as facts, not returned as errors.

use super::{
    CoreFacts, DirOwnership, DoctorHostFacts, NamespaceSupport, PortAvailability, probe_disk, syscalls,
};
use dc_config::NodeConfigSettings;
use dc_host::abilities;
use dc_host::process::syscalls::pidfd_open;
use dc_host::topology::{TopologySource, discover_topology};
use dc_model::CpuSet;
use dc_net::{KeyFileError, KeyPair};
use nix::errno::Errno;
use nix::sys::resource::{Resource, getrlimit};
use nix::sys::timerfd::{ClockId, TimerFd, TimerFlags};
use nix::unistd::{Pid, geteuid};
use std::ffi::OsStr;
use std::fs;
use std::net::{SocketAddr, TcpListener, ToSocketAddrs};
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};

/// Programs that start MPI jobs.
const MPI_LAUNCHERS: [&str; 5] = ["mpirun.openmpi", "mpirun.mpich", "mpiexec.hydra", "mpirun", "mpiexec"];

/// Collects all facts for a node with this configuration. `source` selects the machine whose cores are read.
#[must_use]
pub fn probe(node: &NodeConfigSettings, source: &TopologySource, path: Option<&OsStr>) -> DoctorHostFacts {
    let uid = geteuid().as_raw();
    let mut facts = DoctorHostFacts {
        uid,
        kernel: nix::sys::utsname::uname()
            .map_or_else(|_| String::new(), |name| name.release().to_string_lossy().into_owned()),
        groups: abilities::probe_cgroups(),
        kill: node.kill,
        namespaces: probe_namespace_support(uid),
        has_pidfd: pidfd_open(Pid::this()).is_ok(),
        has_clone3: syscalls::has_clone3(),
        has_boottime: TimerFd::new(ClockId::CLOCK_BOOTTIME, TimerFlags::TFD_CLOEXEC).is_ok(),
        files_max: getrlimit(Resource::RLIMIT_NOFILE).map_or(u64::MAX, |(soft, _)| soft),
        processes_max: processes_max(uid),
        processes: count_user_threads(uid),
        shm: probe_dev_shm(),
        overcommit: read_number("/proc/sys/vm/overcommit_memory"),
        spool: probe_disk::probe_spool_disk(&node.spool, node.exec.as_deref()),
        state: fs::metadata(&node.state).ok().map(|metadata| DirOwnership {
            is_dir: metadata.is_dir(),
            uid: metadata.uid(),
            mode: metadata.mode() & 0o7777,
        }),
        state_path: node.state.clone(),
        key: probe_node_key(&node.key),
        port: probe_peer_port(node),
        launchers: find_mpi_launchers(path),
        cores: probe_cores(source, node.cpus.as_ref()),
        service: None,
    };
    if node.exec.is_some() {
        super::service::probe_service(node, &mut facts);
    }
    facts
}

fn read_number(path: &str) -> Option<u32> {
    fs::read_to_string(path).ok()?.trim().parse().ok()
}

/// A sysctl that can forbid namespaces: its name, its file, and a test for the forbidding values.
type NamespaceSysctl = (&'static str, &'static str, fn(u32) -> bool);

/// Checks the kernel settings that forbid namespaces; those for unprivileged users do not apply to root.
fn probe_namespace_support(uid: u32) -> NamespaceSupport {
    let settings: [NamespaceSysctl; 4] = [
        ("user.max_user_namespaces", "/proc/sys/user/max_user_namespaces", |n| n == 0),
        ("user.max_pid_namespaces", "/proc/sys/user/max_pid_namespaces", |n| n == 0),
        ("kernel.unprivileged_userns_clone", "/proc/sys/kernel/unprivileged_userns_clone", |n| n == 0),
        (
            "kernel.apparmor_restrict_unprivileged_userns",
            "/proc/sys/kernel/apparmor_restrict_unprivileged_userns",
            |n| n != 0,
        ),
    ];
    let of_root = if uid == 0 { &settings[..2] } else { &settings[..] };
    let forbids = of_root.iter().find(|(_, path, forbids)| read_number(path).is_some_and(forbids));
    forbids.map_or(NamespaceSupport::Allowed, |(name, ..)| NamespaceSupport::Forbidden(name))
}

/// The user's process limit; `None` if unlimited, and for root, to whom it does not apply.
fn processes_max(uid: u32) -> Option<u64> {
    let (soft, _) = getrlimit(Resource::RLIMIT_NPROC).ok()?;
    (uid != 0 && soft != u64::MAX).then_some(soft)
}

/// Counts the user's threads in /proc.
fn count_user_threads(uid: u32) -> u64 {
    let mut threads = 0;
    for entry in fs::read_dir("/proc").into_iter().flatten().flatten() {
        let is_process = entry.file_name().to_string_lossy().bytes().all(|byte| byte.is_ascii_digit());
        if is_process && entry.metadata().is_ok_and(|metadata| metadata.uid() == uid) {
            threads += fs::read_dir(entry.path().join("task")).map_or(0, |tasks| tasks.count() as u64);
        }
    }
    threads
}

fn probe_dev_shm() -> Result<super::FileSystemSpace, String> {
    let path = Path::new("/dev/shm");
    let metadata = fs::metadata(path).map_err(|error| error.to_string())?;
    if !metadata.is_dir() {
        return Err("is not a directory".to_owned());
    }
    probe_disk::file_system_space(path).ok_or_else(|| "its free space cannot be read".to_owned())
}

fn probe_node_key(path: &Path) -> Result<Option<String>, String> {
    // Reading a key whose directory is missing would be an error.
    if !path.exists() {
        return Ok(None);
    }
    match KeyPair::read(path) {
        Ok(key) => Ok(Some(key.fingerprint().to_string())),
        Err(KeyFileError::Missing(_)) => Ok(None),
        Err(error) => Err(error.to_string()),
    }
}

fn probe_peer_port(node: &NodeConfigSettings) -> PortAvailability {
    let location = node.listen.to_string();
    let mut addresses = node.listen.socket_addresses();
    if addresses.is_empty() {
        match (node.listen.host.as_str(), node.listen.port).to_socket_addrs() {
            Ok(found) => addresses = found.collect(),
            Err(error) => return PortAvailability::Unavailable(location, error.to_string()),
        }
    }
    let mut last = PortAvailability::Unavailable(location.clone(), "the host has no address".to_owned());
    let every: Vec<SocketAddr> = addresses;
    for address in every {
        match TcpListener::bind(address) {
            // One address is enough: for `*` the first one covers both IPv4 and IPv6 where available.
            Ok(_) => return PortAvailability::Free(location),
            Err(error) if error.raw_os_error() == Some(Errno::EADDRINUSE as i32) => {
                return PortAvailability::InUse(location);
            }
            Err(error) => last = PortAvailability::Unavailable(location.clone(), error.to_string()),
        }
    }
    last
}

/// Searches `path` for the known MPI launchers, in the order of their list; a program with several names is listed
/// once.
fn find_mpi_launchers(path: Option<&OsStr>) -> Vec<PathBuf> {
    let dirs: Vec<PathBuf> = path.map(|path| std::env::split_paths(path).collect()).unwrap_or_default();
    let mut seen = Vec::new();
    let mut out = Vec::new();
    for name in MPI_LAUNCHERS {
        let is_program = |file: &PathBuf| {
            fs::metadata(file)
                .is_ok_and(|metadata| metadata.is_file() && metadata.permissions().mode() & 0o111 != 0)
        };
        let Some(file) = dirs.iter().map(|dir| dir.join(name)).find(is_program) else { continue };
        let real = fs::canonicalize(&file).unwrap_or_else(|_| file.clone());
        if !seen.contains(&real) {
            seen.push(real);
            out.push(file);
        }
    }
    out
}

fn probe_cores(source: &TopologySource, cpus: Option<&CpuSet>) -> Result<CoreFacts, String> {
    let found = discover_topology(source).and_then(|found| match cpus {
        Some(cpus) => found.restricted_to(cpus),
        None => Ok(found),
    });
    let found = found.map_err(|error| error.to_string())?;
    let topology = &found.topology;
    let has = |name: &str| Path::new("/sys/devices").join(name).join("cpus").exists();
    Ok(CoreFacts {
        cores: topology.cores.len() as u32,
        threads: topology.cpus().len() as u32,
        is_hybrid: source.is_local_machine() && has("cpu_core") && has("cpu_atom"),
        domains_without_memory: topology.numa.iter().filter(|numa| numa.memory_bytes == 0).count() as u32,
        is_synthetic: found.described_by.is_some(),
        left_out: found.unused_cpus,
    })
}
