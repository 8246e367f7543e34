//! The keeper: starts a job's container on this node, and tells each entry process how to get into it. Its standard
//! input is the listening socket, on which those wait meanwhile. It has one thread, as namespaces require, and runs until
//! it is killed.

use super::answer::{KeeperAnswer, split_variable};
use super::entry::shares_namespace;
use super::images::ImageStore;
use super::libraries::{LIBRARY_CHECK, LIBRARY_DIRECTORY, NEEDS_LIBRARIES_LINE};
use super::mounts::ContainerFiles;
use super::runtime::{ContainerPlan, ContainerRuntime, RuntimeCommand, RuntimeKind, last_error_line};
use super::{PROGRESS_LINK, enroot, setuid};
use crate::control::inherited_fds::PROGRESS_FD;
use crate::spawn::STARTER_ROLE_ARG;
use dc_host::process::children::descendants;
use dc_model::job::{CONTAINER_VARIABLE, ContainerOptions};
use dc_sys::files::escaped;
use nix::fcntl::{FcntlArg, fcntl};
use nix::sys::signal::{SigSet, Signal};
use nix::sys::socket::{getsockopt, sockopt::PeerCredentials};
use nix::unistd::{geteuid, getpid, getppid};
use std::ffi::OsString;
use std::fs::{self, File};
use std::io::{self, BufRead, BufReader, Read, Write};
use std::os::fd::AsFd;
use std::os::unix::net::UnixListener;
use std::path::PathBuf;
use std::process::{Child, ExitCode, Stdio};

/// The argument that makes the starter's program act as the keeper.
pub(crate) const KEEPER_ROLE_ARG: &str = "container";
const READY_LINE: &str = "dc-container-ready";
/// Slurm may send these to all processes of a job, and ranks need their container to save.
const BLOCKED_SIGNALS: [Signal; 5] =
    [Signal::SIGHUP, Signal::SIGINT, Signal::SIGTERM, Signal::SIGUSR1, Signal::SIGUSR2];
/// The shell inherits the progress file under a number above those that runtimes and shells use.
const PROGRESS_FD_MIN: i32 = 100;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum GpuVendor {
    None,
    Nvidia,
    Amd,
}

impl GpuVendor {
    pub fn keyword(self) -> &'static str {
        match self {
            Self::None => "",
            Self::Nvidia => "nvidia",
            Self::Amd => "amd",
        }
    }
}

/// What the keeper needs besides the job's environment.
#[derive(Debug)]
pub(super) struct KeeperArgs {
    pub directory: PathBuf,
    /// The directory of the [`ImageStore`].
    pub store: PathBuf,
    /// The node's `container` in dc.toml, or empty.
    pub runtime: OsString,
    pub gpus: GpuVendor,
    pub is_script: bool,
}

impl KeeperArgs {
    pub fn to_words(&self) -> Vec<OsString> {
        let kind = if self.is_script { "script" } else { "ranks" };
        let words = [STARTER_ROLE_ARG, KEEPER_ROLE_ARG, self.gpus.keyword(), kind].map(OsString::from);
        words
            .into_iter()
            .chain([self.directory.clone().into(), self.store.clone().into(), self.runtime.clone()])
            .collect()
    }

    fn from_words(mut words: impl Iterator<Item = OsString>) -> Self {
        let [gpus, kind, directory, store, runtime] =
            std::array::from_fn(|_| words.next().unwrap_or_default());
        let gpus = [GpuVendor::Nvidia, GpuVendor::Amd].into_iter().find(|it| gpus == it.keyword());
        Self {
            directory: directory.into(),
            store: store.into(),
            runtime,
            gpus: gpus.unwrap_or(GpuVendor::None),
            is_script: kind == "script",
        }
    }
}

/// A started container. It ends when `runtime` loses its input.
struct RunningContainer {
    answer: KeeperAnswer,
    _runtime: Option<Child>,
    _store: ImageStore,
}

pub(crate) fn main(args: impl Iterator<Item = OsString>) -> ExitCode {
    let args = KeeperArgs::from_words(args);
    let _ = nix::sys::prctl::set_name(c"dc-container");
    let _ = nix::sys::prctl::set_pdeathsig(Signal::SIGKILL);
    // The starter would kill a runtime's daemons as leftovers of a rank.
    let _ = nix::sys::prctl::set_child_subreaper(true);
    let _ = SigSet::from_iter(BLOCKED_SIGNALS).thread_block();
    let Ok(listener) = io::stdin().as_fd().try_clone_to_owned().map(UnixListener::from) else {
        return ExitCode::FAILURE;
    };
    let running = start(&args);
    let mut answer = match running.as_ref() {
        Ok(running) => running.answer.clone(),
        Err(why) => {
            let host = nix::unistd::gethostname().unwrap_or_default();
            KeeperAnswer {
                error: Some(format!("no container on {}: {why}", escaped(&host))),
                ..Default::default()
            }
        }
    };
    for mut entry in listener.incoming().flatten() {
        // Anybody can reach an abstract socket.
        let is_users =
            matches!(getsockopt(&entry, PeerCredentials), Ok(peer) if peer.uid() == geteuid().as_raw());
        if !is_users || entry.write_all(&answer.encode()).is_err() {
            continue;
        }
        // Ranks share their output, while each task of an array has its own.
        if let Some(error) = answer.error.as_mut().filter(|error| !error.is_empty() && !args.is_script) {
            let _ = entry.shutdown(std::net::Shutdown::Write).and_then(|()| entry.read(&mut [0]));
            error.clear();
        }
    }
    ExitCode::SUCCESS
}

fn waiting_shell() -> [String; 3] {
    ["/bin/sh".to_owned(), "-c".to_owned(), format!("{LIBRARY_CHECK}; echo {READY_LINE}; read -r line")]
}

fn start(args: &KeeperArgs) -> Result<RunningContainer, String> {
    let options = std::env::var(CONTAINER_VARIABLE).ok().and_then(|text| ContainerOptions::decode(&text));
    let mut options = options.ok_or("its options cannot be read")?;
    let in_directory = |error: io::Error| format!("{}: {error}", escaped(&args.directory));
    let log_path = args.directory.join("log");
    let log = File::create(&log_path).map_err(in_directory)?;
    let starter_progress = format!("/proc/{}/fd/{PROGRESS_FD}", getppid());
    // Opened before the keeper may leave the starter's user namespace.
    let progress = std::env::var_os("DC_PROGRESS").and_then(|_| File::open(&starter_progress).ok());
    let progress_fd = progress.and_then(|file| fcntl(&file, FcntlArg::F_DUPFD(PROGRESS_FD_MIN)).ok());

    let mut store = ImageStore::open(&args.store)?;
    let changes = store.open_container(&mut options, &args.directory)?;
    let runtime = ContainerRuntime::find(&args.runtime, &options.image)?;
    let image = store.local_image(&runtime, &options)?;
    let mut files = ContainerFiles::for_job(&options, args)?;
    files.search_dirs.extend(runtime.program.parent().map(|dir| ("PATH".into(), dir.into())));
    let plan =
        ContainerPlan { options: &options, image, changes, directory: &args.directory, gpus: args.gpus };
    let command = runtime.command(&plan, &mut files)?;

    let mut process = command.for_shell();
    process.args(waiting_shell()).stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(log);
    let name = escaped(&runtime.program);
    let mut child = process.spawn().map_err(|error| format!("cannot execute {name}: {error}"))?;
    let lines = child.stdout.as_mut().into_iter().flat_map(|output| BufReader::new(output).split(b'\n'));
    let is_ready = lines.map_while(Result::ok).any(|line| {
        if line.ends_with(NEEDS_LIBRARIES_LINE.as_bytes()) {
            files.search_dirs.push(("LD_LIBRARY_PATH".into(), LIBRARY_DIRECTORY.into()));
        }
        line.ends_with(READY_LINE.as_bytes())
    });
    if !is_ready {
        let status = match child.wait() {
            Ok(status) => status.to_string(),
            Err(error) => error.to_string(),
        };
        let said = last_error_line(&fs::read(&log_path).unwrap_or_default()).unwrap_or(status);
        let advice = setuid::advice_for_runtime(&runtime.program, &said).map(|it| format!("; {it}"));
        return Err(format!(
            "{name} cannot start {}: {said}{}",
            escaped(&options.image),
            advice.unwrap_or_default()
        ));
    }

    let answer = describe_container(&runtime, command, files.search_dirs);
    let progress = answer.shell.zip(progress_fd).map(|(shell, fd)| format!("/proc/{shell}/fd/{fd}"));
    let link = args.directory.join(PROGRESS_LINK);
    // An earlier keeper may have left it.
    let _ = fs::remove_file(&link);
    std::os::unix::fs::symlink(progress.unwrap_or(starter_progress), link).map_err(in_directory)?;
    Ok(RunningContainer { _runtime: answer.shell.map(|_| child), answer, _store: store })
}

/// Finds the waiting shell, and decides whether ranks join it or each start the runtime.
fn describe_container(
    runtime: &ContainerRuntime,
    command: RuntimeCommand,
    search_dirs: Vec<(OsString, OsString)>,
) -> KeeperAnswer {
    let read = |pid: u32, file: &str| fs::read(format!("/proc/{pid}/{file}")).unwrap_or_default();
    let command_line = waiting_shell().map(|word| format!("{word}\0")).concat();
    let mut pids = descendants(getpid()).into_iter().map(|pid| pid.as_raw().unsigned_abs());
    let shell = pids.find(|pid| read(*pid, "cmdline") == command_line.as_bytes());
    let environment = shell.map(|pid| read(pid, "environ")).unwrap_or_default();
    let mut image_vars: Vec<_> = environment.split(|byte| *byte == 0).filter_map(split_variable).collect();
    let is_given = |var: &(OsString, OsString)| {
        std::env::var_os(&var.0).as_ref() == Some(&var.1) || command.vars.contains(var)
    };
    image_vars.retain(|var| !is_given(var));
    let search_dirs = if environment.is_empty() { Vec::new() } else { search_dirs };
    let can_join = |pid: &u32| {
        let shares = |kind| shares_namespace(*pid, kind);
        let has_right = shares("user") == Some(false) || shares("mnt") == Some(true) || geteuid().is_root();
        has_right && shares("pid") == Some(true) && shares("net") == Some(true)
    };
    let mut answer =
        KeeperAnswer { shell: shell.filter(can_join), image_vars, search_dirs, ..Default::default() };
    if let Some(pid) = shell {
        let root = PathBuf::from(format!("/proc/{pid}/root"));
        enroot::add_variables(&mut answer, &root, matches!(runtime.kind, RuntimeKind::SiteCommand));
    }
    match answer.shell {
        Some(_) => answer,
        None => KeeperAnswer { command: command.words, command_vars: command.vars, ..answer },
    }
}
