//! The host's files that a container has: the job's, dc's own, and those that the user names.

use super::keeper::KeeperArgs;
use super::libraries::library_mounts;
use crate::launch::{mpi_time, python_path, slurm_commands};
use dc_model::job::{ContainerOptions, is_system_directory};
use dc_model::node::tmpdir::TMPDIR_VARIABLES;
use dc_spool::layout::PEER_SOCKET_FILE;
use dc_sys::files::escaped;
use std::ffi::OsString;
use std::path::{Path, PathBuf};

/// Variables that name files of the job.
const PATH_VARIABLES: [&str; 6] =
    ["DC_SPOOL", "DC_NODE_SPOOL", "DC_BCAST_DIR", "DC_DOMAIN", "DC_CONFIG", "TMPDIR"];
/// Where commands find the cluster's dc.toml and the scheduler's socket.
const CLUSTER_DIRECTORIES: [&str; 2] = ["/etc/dc", "/run/dc"];
const COMMANDS: [&str; 2] = ["dcspool", "dcrun"];
const LIBRARY_NAMES: [&str; 2] = ["libdcspool.so.0", "libdcspool.so"];

#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct BindMount {
    pub source: PathBuf,
    pub target: PathBuf,
    pub is_read_only: bool,
}

#[derive(Debug)]
pub(super) struct ContainerFiles {
    /// In the order in which they are mounted.
    pub mounts: Vec<BindMount>,
    /// Directories for the end of search paths, by variable.
    pub search_dirs: Vec<(OsString, OsString)>,
}

impl ContainerFiles {
    pub fn for_job(options: &ContainerOptions, args: &KeeperArgs) -> Result<Self, String> {
        let variable = |name: &str| std::env::var_os(name).map(PathBuf::from);
        let mut paths: Vec<PathBuf> = PATH_VARIABLES.into_iter().filter_map(variable).collect();
        paths.extend(variable("HOME").filter(|_| !options.hides_home));
        // Each run of a script has its own directory in this one.
        paths.extend(variable(TMPDIR_VARIABLES[0]).and_then(|run| Some(run.parent()?.to_owned())));
        paths.extend(std::env::current_dir().into_iter().chain([args.directory.clone()]));
        paths.extend(
            options.job_paths.iter().map(PathBuf::from).chain(CLUSTER_DIRECTORIES.map(PathBuf::from)),
        );
        let spool = variable("DC_SPOOL").filter(|_| args.is_script);
        paths.extend(spool.as_deref().and_then(dcd_socket_directory));
        let mut search_dirs = Vec::new();
        for (variable, directory, files) in own_files(spool) {
            search_dirs.extend(variable.map(|name| (name.into(), directory.into())));
            paths.extend(files);
        }
        paths.retain(|path| path.is_absolute() && !is_system_directory(path) && path.exists());
        let dcrun = paths.iter().find(|path| args.is_script && path.ends_with("dcrun") && path.is_file());
        let libraries = dcrun.map(|path| library_mounts(path)).unwrap_or_default();
        let mut mounts = [without_nested(paths), libraries].concat();
        for mount in &options.mounts {
            let source = PathBuf::from(&mount.source);
            source.metadata().map_err(|error| format!("cannot mount {}: {error}", escaped(&source)))?;
            mounts.retain(|other| other.target != Path::new(&mount.target));
            mounts.push(BindMount {
                source,
                target: mount.target.clone().into(),
                is_read_only: mount.is_read_only,
            });
        }
        // A mount would hide those below it.
        mounts.sort_by_key(|mount| mount.target.components().count());
        Ok(Self { mounts, search_dirs })
    }
}

/// The state directory of dcd, whose sockets a script's commands use. A socket mounted by itself would not outlast a
/// restart of dcd.
fn dcd_socket_directory(job_dir: &Path) -> Option<PathBuf> {
    let vouch = std::env::var("DC_VOUCH").ok();
    let of_vouch = vouch.as_ref().and_then(|it| Path::new(it.split_once(' ')?.1).parent());
    let of_job = || job_dir.ancestors().nth(2).filter(|dir| dir.join(PEER_SOCKET_FILE).exists());
    of_vouch.or_else(of_job).map(Path::to_owned)
}

/// Mounts for these paths, except those that another one shows.
fn without_nested(mut paths: Vec<PathBuf>) -> Vec<BindMount> {
    paths.sort();
    let mut mounts: Vec<BindMount> = Vec::new();
    for path in paths {
        let real = path.canonicalize().unwrap_or_else(|_| path.clone());
        // Below a mount, a link is followed inside the container.
        let is_below = mounts.iter().any(|mount| path.starts_with(&mount.target));
        let is_shown = |real: &Path| mounts.iter().any(|mount| real.starts_with(&mount.target));
        let target = if is_below { real } else { path };
        if !is_shown(&target) && !is_system_directory(&target) {
            mounts.push(BindMount { source: target.clone(), target, is_read_only: false });
        }
    }
    mounts
}

/// The parts of dc's installation that kernels and scripts use: the search path on which each belongs, its directory,
/// and its files. `script_spool` is the job directory of a batch script.
fn own_files(script_spool: Option<PathBuf>) -> Vec<(Option<&'static str>, PathBuf, Vec<PathBuf>)> {
    let Ok(starter) = std::env::current_exe() else { return Vec::new() };
    // The starter is in a build directory, in PREFIX/bin, or in PREFIX/libexec/dc.
    let find = |variable, below_prefix: &str, names: &[&str]| {
        let installed = starter.ancestors().skip(2).take(2).map(|prefix| prefix.join(below_prefix));
        let mut places = starter.parent().map(Path::to_owned).into_iter().chain(installed);
        let directory = places.find(|place| names.iter().any(|name| place.join(name).exists()))?;
        let files = names.iter().map(|name| directory.join(name)).collect();
        Some((Some(variable), directory, files))
    };
    let whole = |variable, path: PathBuf| (variable, path.clone(), vec![path]);
    let slurm = script_spool.and_then(|spool| slurm_commands::slurm_commands_dir(&spool).ok());
    let parts = [
        find("PATH", "bin", &COMMANDS),
        find("LD_LIBRARY_PATH", "lib", &LIBRARY_NAMES),
        python_path::dcspool_module_dir(&starter).map(|path| whole(Some("PYTHONPATH"), path)),
        slurm.map(|path| whole(Some("PATH"), path)),
        mpi_time::find_mpi_time_library(&starter).map(|path| whole(None, path)),
    ];
    parts.into_iter().flatten().collect()
}
