//! Runs a job's ranks in a container (dc-containers(7); the states are in docs/design/containers.md).
//!
//! A node has one container for each job. The *keeper*, a child of the starter, has the runtime start a shell in it that
//! only waits. Each rank begins as an *entry* process, which asks the keeper for that shell, joins its namespaces and
//! executes the program. The program is thus the starter's own child, as without a container.

mod answer;
mod charliecloud;
mod enroot;
pub(crate) mod entry;
mod images;
pub(crate) mod keeper;
mod libraries;
mod mounts;
mod runtime;
mod setuid;

pub(crate) use setuid::SetuidWarning;

use crate::items::SUPERVISOR_ROLE_ARG;
use crate::launch::tmpdir::{create_shared_dir, remove_tree};
use crate::spawn::STARTER_ROLE_ARG;
use crate::stdio::pty::PTY_ROLE_ARG;
use dc_host::launch::{ProcessLaunchError, ProcessLaunchPlan, ProcessLauncher};
use dc_host::process::children::descendants;
use dc_host::process::syscalls::{WaitTarget, peek_exited_child, signal_process};
use dc_host::process::tree::has_sigkill_pending;
use dc_model::CpuSet;
use dc_model::job::{CONTAINER_VARIABLE, ContainerOptions};
use dc_model::node::tmpdir::{FALLBACK_TMPDIR_BASE, env_value};
use dc_model::wire::StarterHello;
use dc_sys::files::{escaped, shared};
use keeper::{GpuVendor, KeeperArgs};
use nix::sys::signal::SigSet;
use nix::unistd::Pid;
use std::ffi::{CStr, CString, OsStr, OsString};
use std::fs::File;
use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::os::linux::net::SocketAddrExt;
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::os::unix::net::{SocketAddr, UnixListener};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

const DIRECTORY_PREFIX: &str = "dc-container-";
/// In a container's directory: a link to the progress file that can be followed from inside.
const PROGRESS_LINK: &str = "progress";
/// In a job's directory: a link to its container's directory. The prefix has it removed with the job.
const DIRECTORY_LINK: &str = ".tmp-container";
const KEEPER_EXIT_TIMEOUT: Duration = Duration::from_secs(2);

/// The private directory of one container. It is removed from outside the container, where nothing is mounted in it.
#[derive(Debug)]
struct ContainerDirectory(PathBuf);

impl ContainerDirectory {
    /// A directory that cannot be created is reported by the keeper.
    fn create(tmpdir: Option<&OsStr>) -> Self {
        let stem = format!("{DIRECTORY_PREFIX}{}", std::process::id());
        let bases = tmpdir.map(Path::new).into_iter().chain([Path::new(FALLBACK_TMPDIR_BASE)]);
        let made = bases
            .filter(|base| base.is_absolute() && !shared::is_planted(base))
            .find_map(|base| shared::create_unforeseen(&base.join(&stem), shared::new_private_dir).ok());
        match made {
            Some((path, ())) => Self(path),
            // Nobody can make this name.
            None => Self(Path::new("/dev/null").join(stem)),
        }
    }

    /// The name of the keeper's abstract socket.
    fn socket_name(&self) -> &OsStr {
        self.0.file_name().unwrap_or_default()
    }

    fn listen(&self) -> io::Result<UnixListener> {
        UnixListener::bind_addr(&SocketAddr::from_abstract_name(self.socket_name().as_bytes())?)
    }

    /// The arguments of an entry process, up to its program.
    fn entry_args(&self) -> [OsString; 4] {
        let starter = std::process::id().to_string();
        [STARTER_ROLE_ARG.into(), entry::ENTRY_ROLE_ARG.into(), self.socket_name().into(), starter.into()]
    }
}

impl Drop for ContainerDirectory {
    fn drop(&mut self) {
        remove_tree(&self.0);
    }
}

/// Removes the container's directory that a killed starter has left.
pub(crate) fn remove_leftover_directory(job_dir: &Path) {
    let is_ours = |path: &PathBuf| {
        path.file_name().unwrap_or_default().as_bytes().starts_with(DIRECTORY_PREFIX.as_bytes())
    };
    let link = job_dir.join(DIRECTORY_LINK);
    std::fs::read_link(&link).into_iter().filter(is_ours).for_each(|path| remove_tree(&path));
    let _ = std::fs::remove_file(link);
}

/// A job's container on this node, from the starter's view. Dropped when the job's processes are gone.
#[derive(Debug)]
pub(crate) struct JobContainer {
    directory: ContainerDirectory,
    keeper_args: KeeperArgs,
    keeper: Option<Pid>,
}

fn c_string(word: impl Into<OsString>) -> CString {
    // Paths and dc's own words hold no zero byte.
    CString::new(word.into().into_vec()).unwrap_or_default()
}

/// The starter's executable, for its children too, and also after an upgrade has replaced the file.
fn starter_executable() -> CString {
    c_string(format!("/proc/{}/exe", std::process::id()))
}

/// Whether a keeper will answer further ranks. One that was killed is awaited, because its successor needs the name of
/// its socket.
fn keeps_running(keeper: Pid) -> bool {
    let deadline = Instant::now() + KEEPER_EXIT_TIMEOUT;
    while has_sigkill_pending(keeper) {
        if Instant::now() > deadline {
            return false;
        }
        std::thread::sleep(Duration::from_millis(1));
    }
    matches!(peek_exited_child(WaitTarget::Pid(keeper)), Ok(None))
}

impl JobContainer {
    /// `None` if the job has no container. `job_dir` is that of a serving starter.
    pub fn new(hello: &StarterHello, job_dir: Option<&Path>) -> Option<Self> {
        hello.options.container.as_ref()?;
        let directory = ContainerDirectory::create(env_value(&hello.env, "TMPDIR").map(OsStr::from_bytes));
        if let Some(job_dir) = job_dir {
            remove_leftover_directory(job_dir);
            let _ = std::os::unix::fs::symlink(&directory.0, job_dir.join(DIRECTORY_LINK));
        }
        let gpus = match &hello.host {
            host if host.gpus.is_empty() => GpuVendor::None,
            host if host.are_gpus_amd => GpuVendor::Amd,
            _ => GpuVendor::Nvidia,
        };
        let keeper_args = KeeperArgs {
            directory: directory.0.clone(),
            store: create_shared_dir(hello, &format!("{DIRECTORY_PREFIX}images@"))
                .unwrap_or_else(|| directory.0.join("images")),
            runtime: OsStr::from_bytes(&hello.host.container_runtime).into(),
            gpus,
            is_script: hello.host.is_script,
        };
        Some(Self { directory, keeper_args, keeper: None })
    }

    /// The ranks' `DC_PROGRESS`. The starter's own descriptors cannot be opened from another user namespace.
    pub fn progress_path(&self) -> PathBuf {
        self.directory.0.join(PROGRESS_LINK)
    }

    pub fn keeper(&self) -> Option<Pid> {
        self.keeper
    }

    /// Starts the keeper, unless it runs. It gets the ranks' environment, directory and limit on open files.
    pub fn start(
        &mut self,
        launcher: &mut ProcessLauncher,
        env: [&[CString]; 2],
        cwd: Option<&CStr>,
        files_max: Option<(u64, u64)>,
    ) -> Result<(), ProcessLaunchError> {
        if self.keeper.is_some_and(keeps_running) {
            return Ok(());
        }
        let failed = |error: io::Error| ProcessLaunchError {
            stage: dc_model::LaunchStage::Pipes,
            errno: error.raw_os_error().unwrap_or(0),
        };
        let listener = self.directory.listen().map_err(failed)?;
        let nowhere = File::options().write(true).open("/dev/null").map_err(failed)?;
        let argv: Vec<CString> = self.keeper_args.to_words().into_iter().map(c_string).collect();
        let launched = launcher.launch(&ProcessLaunchPlan {
            program: &starter_executable(),
            argv: [&[c"dc-starter".into()], &argv],
            env,
            pid_variable: None,
            cwd,
            cgroup_join_files: &[],
            cpus: &CpuSet::new(),
            numa: None,
            stdin: Some(listener.as_fd()),
            stdout: nowhere.as_fd(),
            stderr: nowhere.as_fd(),
            signal_mask: &SigSet::empty(),
            files_max,
            pmi: None,
        })?;
        self.keeper = Some(launched.pid);
        Ok(())
    }

    /// The program and arguments that run a command in the container. dc's own processes around a program stay outside:
    /// the supervisor of `--items`, and the terminal of `--pty`.
    pub fn wrap(&self, program: &CStr, argv: &[CString]) -> (CString, Vec<CString>) {
        let entry = |program: &CStr, argv: &[CString]| -> Vec<CString> {
            let own = [starter_executable()].into_iter().chain(self.directory.entry_args().map(c_string));
            own.chain([program.to_owned()]).chain(argv.iter().cloned()).collect()
        };
        let is = |word: &CString, text: &str| word.as_bytes() == text.as_bytes();
        let pty_line = format!("/exe {STARTER_ROLE_ARG} {PTY_ROLE_ARG} \"$@\"");
        match argv {
            [_, starter, role, worker, rest @ ..]
                if is(starter, STARTER_ROLE_ARG) && is(role, SUPERVISOR_ROLE_ARG) =>
            {
                (program.to_owned(), [&argv[..3], &[starter_executable()], &entry(worker, rest)].concat())
            }
            [_, _, line, _, inner, ..] if line.as_bytes().ends_with(pty_line.as_bytes()) => {
                (program.to_owned(), [&argv[..4], &entry(inner, &argv[4..])].concat())
            }
            _ => (starter_executable(), entry(program, argv)),
        }
    }
}

#[derive(Debug, thiserror::Error)]
pub enum ContainerRunError {
    #[error(transparent)]
    NoStarter(#[from] crate::spawn::StarterSpawnError),
    #[error("cannot start {}: {cause}", escaped(starter))]
    Start { starter: PathBuf, cause: io::Error },
    /// The last line that the runtime or the command has written to standard error.
    #[error("{0}")]
    Failed(String),
}

/// Runs a command in a container of its own on this host, and returns its standard output.
///
/// # Errors
/// One line, if the container does not start or the command fails.
pub fn run_in_container(
    options: &ContainerOptions,
    command: &[OsString],
    vars: &[(OsString, OsString)],
    cwd: &Path,
) -> Result<Vec<u8>, ContainerRunError> {
    let starter = crate::spawn::find_starter_or_self()?;
    let failed = |cause| ContainerRunError::Start { starter: starter.clone(), cause };
    let tmpdir = vars.iter().find(|(name, _)| name == "TMPDIR").map(|(_, path)| path.as_os_str());
    let directory = ContainerDirectory::create(tmpdir);
    let new_process = || {
        let mut process = Command::new(&starter);
        process.env_clear().envs(vars.iter().cloned()).env(CONTAINER_VARIABLE, options.encode());
        process.env_remove("DC_PROGRESS").current_dir(cwd);
        process
    };
    let args = KeeperArgs {
        directory: directory.0.clone(),
        store: directory.0.join("images"),
        runtime: OsString::new(),
        gpus: GpuVendor::None,
        is_script: false,
    };
    let mut keeper = new_process()
        .args(args.to_words())
        .stdin(OwnedFd::from(directory.listen().map_err(failed)?))
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .spawn()
        .map_err(failed)?;
    let output = new_process()
        .args(directory.entry_args())
        .args(command.first())
        .args(command)
        .stdin(Stdio::null())
        .output();
    // The keeper is killed last: until then the runtime's helpers remain its descendants.
    for pid in descendants(Pid::from_raw(keeper.id().cast_signed())).into_iter().rev() {
        let _ = signal_process(pid, nix::libc::SIGKILL as u8);
    }
    let _ = keeper.kill();
    let _ = keeper.wait();
    let output = output.map_err(failed)?;
    let said = String::from_utf8_lossy(&output.stderr);
    let line = said.lines().last().unwrap_or("the container does not start");
    if output.status.success() {
        Ok(output.stdout)
    } else {
        Err(ContainerRunError::Failed(line.trim_start_matches("dc: ").to_owned()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_keeper_that_was_just_killed_does_not_count_as_running() {
        let mut keeper = Command::new("cat").stdin(Stdio::piped()).spawn().unwrap();
        let pid = Pid::from_raw(keeper.id().cast_signed());
        assert!(keeps_running(pid));
        keeper.kill().unwrap();
        assert!(!keeps_running(pid));
        keeper.wait().unwrap();
    }
}
