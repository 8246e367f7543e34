//! Finds an MPI's launcher (mpirun or mpiexec): the one beside the kernel's MPI library, or the first on PATH. Its MPI
//! family is known from a name that only that family uses, or from its `--version` output.

use dc_host::process::syscalls::{PidFd, signal_group};
use dc_model::MpiFamily;
use nix::fcntl::{FcntlArg, OFlag, fcntl};
use nix::libc::SIGKILL;
use nix::unistd::{AccessFlags, Pid, access};
use std::ffi::OsStr;
use std::io::Read;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

/// How long a launcher may take to print its version.
const VERSION_TIMEOUT_MS: u16 = 5_000;
/// Limit on the version output that is read.
const VERSION_OUTPUT_BYTES_MAX: u64 = 64 << 10;
/// Names that any MPI's launcher may have.
const GENERIC_LAUNCHER_NAMES: [&str; 2] = ["mpirun", "mpiexec"];

/// The launcher names that only this MPI family uses.
fn family_launcher_names(family: MpiFamily) -> &'static [&'static str] {
    match family {
        MpiFamily::OpenMpi => &["mpirun.openmpi", "mpiexec.openmpi", "orterun"],
        MpiFamily::Mpich => &["mpiexec.hydra", "mpiexec.mpich", "mpirun.mpich"],
        MpiFamily::Pmi | MpiFamily::Pmix => &[],
    }
}

/// Where MPI launchers such as mpirun are looked for.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LauncherSearchPath<'a> {
    /// The kernel's MPI library: its own launcher comes first, as another release's may not fit it.
    pub library: Option<&'a Path>,
    pub path: Option<&'a OsStr>,
    pub cwd: &'a Path,
}

impl LauncherSearchPath<'_> {
    /// The directories to search, in order.
    fn directories(&self) -> Vec<PathBuf> {
        let path = self.path.unwrap_or(OsStr::new("/usr/local/bin:/usr/bin:/bin"));
        let beside = self.library.and_then(sibling_bin_dir);
        beside.into_iter().chain(std::env::split_paths(path).map(|dir| self.cwd.join(dir))).collect()
    }
}

/// The directory `bin` beside the `lib` or `lib64` that has the library, at any depth.
fn sibling_bin_dir(library: &Path) -> Option<PathBuf> {
    let is_lib = |dir: &&Path| dir.file_name().is_some_and(|name| name == "lib" || name == "lib64");
    Some(library.ancestors().find(is_lib)?.parent()?.join("bin"))
}

/// Finds the launcher of an MPI family: the first one in the search order of the directories, whatever its name.
#[must_use]
pub(crate) fn find_launcher(family: MpiFamily, places: LauncherSearchPath<'_>) -> Option<PathBuf> {
    places.directories().iter().find_map(|dir| {
        let named = family_launcher_names(family).iter().find_map(|name| executable_in(dir, name));
        named.or_else(|| {
            GENERIC_LAUNCHER_NAMES
                .iter()
                .filter_map(|name| executable_in(dir, name))
                .find(|found| probe_family(found) == Some(family))
        })
    })
}

/// Finds the default MPI launcher, the one that a user of this PATH gets, and its MPI family.
#[must_use]
pub(crate) fn find_default_launcher(places: LauncherSearchPath<'_>) -> Option<(MpiFamily, PathBuf)> {
    let directories = places.directories();
    let any = directories
        .iter()
        .flat_map(|dir| GENERIC_LAUNCHER_NAMES.iter().filter_map(|name| executable_in(dir, name)));
    let usual = any.filter_map(|found| probe_family(&found).map(|family| (family, found))).next();
    usual.or_else(|| {
        MpiFamily::WITH_LAUNCHER.iter().find_map(|family| Some((*family, find_launcher(*family, places)?)))
    })
}

fn executable_in(directory: &Path, name: &str) -> Option<PathBuf> {
    let file = directory.join(name);
    let is_executable = file.is_file() && access(&file, AccessFlags::X_OK).is_ok();
    if is_executable { Some(file) } else { None }
}

/// Identifies a launcher's MPI family from its `--version` output, with a timeout.
fn probe_family(launcher: &Path) -> Option<MpiFamily> {
    let mut child = Command::new(launcher)
        .arg("--version")
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .stderr(Stdio::null())
        .process_group(0)
        .spawn()
        .ok()?;
    let pid = Pid::from_raw(child.id() as i32);
    if let Ok(fd) = PidFd::open(pid) {
        fd.wait_for_exit(VERSION_TIMEOUT_MS);
    }
    // The process is not reaped yet: the group's number is still its own, whether it has ended or hangs.
    let _ = signal_group(pid, SIGKILL as u8);
    let ended = child.wait().ok()?.code().is_some();
    let mut output = Vec::new();
    let pipe = child.stdout.take().filter(|_| ended)?;
    // The output is already in the pipe; do not wait for other holders of the pipe.
    fcntl(&pipe, FcntlArg::F_SETFL(OFlag::O_NONBLOCK)).ok()?;
    let _ = pipe.take(VERSION_OUTPUT_BYTES_MAX).read_to_end(&mut output);
    let output = String::from_utf8_lossy(&output).to_lowercase();
    let has = |words: &[&str]| words.iter().any(|word| output.contains(word));
    if has(&["open mpi", "open-mpi", "openrte", "prrte"]) {
        Some(MpiFamily::OpenMpi)
    } else if has(&["hydra", "mpich", "intel(r) mpi", "mvapich"]) {
        Some(MpiFamily::Mpich)
    } else {
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::PermissionsExt;

    fn launcher(dir: &Path, name: &str, says: &str) -> PathBuf {
        std::fs::create_dir_all(dir).unwrap();
        let file = dir.join(name);
        std::fs::write(&file, format!("#!/bin/sh\necho '{says}'\n")).unwrap();
        std::fs::set_permissions(&file, std::fs::Permissions::from_mode(0o755)).unwrap();
        file
    }

    #[test]
    fn launcher_beside_library_is_preferred_to_path() {
        let tmp = tempfile::tempdir().unwrap();
        let dir = |name: &str| tmp.path().join(name);
        let beside = launcher(&dir("opt/bin"), "mpirun", "mpirun (Open MPI) 5.0.1");
        let own = launcher(&dir("home"), "mpirun", "mpirun (Open MPI) 5.0.2");
        launcher(&dir("first"), "mpirun", "HYDRA build details:");
        let system = launcher(&dir("usr"), "mpirun.openmpi", "unused");
        let path = std::env::join_paths([dir("first"), dir("home"), dir("usr")]).unwrap();
        let places = |library| LauncherSearchPath { library, path: Some(&path), cwd: tmp.path() };
        let library = dir("opt/lib/x86_64-linux-gnu/libmpi.so.40");
        assert_eq!(find_launcher(MpiFamily::OpenMpi, places(Some(&library))), Some(beside));
        assert_eq!(find_launcher(MpiFamily::OpenMpi, places(None)), Some(own));
        assert_eq!(find_default_launcher(places(None)), Some((MpiFamily::Mpich, dir("first/mpirun"))));
        let (path, library) = (dir("usr"), Path::new("/no/libmpi.so"));
        let elsewhere =
            LauncherSearchPath { library: Some(library), path: Some(path.as_os_str()), cwd: tmp.path() };
        assert_eq!(find_launcher(MpiFamily::OpenMpi, elsewhere), Some(system));
    }
}
