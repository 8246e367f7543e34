//! A rank's shim, which an MPI launcher starts in place of the kernel. The shim sends its rank to the starter, receives
//! a launch specification, binds and starts the kernel, and reports its end. The starter does the stopping and killing;
//! when the starter is gone, the shim kills the kernel.

pub mod protocol;

use data_encoding::HEXLOWER;
use dc_host::launch::{ProcessLaunchError, ProcessLaunchPlan, ProcessLauncher};
use dc_host::process::syscalls::{PidFd, WaitTarget, child_usage, peek_exited_child, reap, signal_group};
use dc_model::LaunchStage;
use nix::cmsg_space;
use nix::errno::Errno;
use nix::libc::SIGKILL;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::signal::SigSet;
use nix::sys::socket::{
    AddressFamily, ControlMessageOwned, MsgFlags, SockFlag, SockType, UnixAddr, connect, recv, recvmsg, send,
    socket,
};
use protocol::{
    FromShim, GANG_VARIABLE, LAUNCH_MESSAGE, PRTE_LAUNCHER_VARS, REAP_MESSAGE, SHIM_TOKEN_BYTES,
    ShimLaunchSpec,
};
use std::ffi::{CString, OsString};
use std::fs::File;
use std::io::{IoSliceMut, Read, Seek};
use std::os::fd::{AsFd, AsRawFd, OwnedFd, RawFd};
use std::os::unix::ffi::OsStrExt;
use std::process::ExitCode;

/// The pairs of environment variables in which MPI launchers pass a process's rank and the number of ranks.
const RANK_VARIABLES: [(&str, &str); 4] = [
    ("OMPI_COMM_WORLD_RANK", "OMPI_COMM_WORLD_SIZE"),
    ("PMI_RANK", "PMI_SIZE"),
    ("MV2_COMM_WORLD_RANK", "MV2_COMM_WORLD_SIZE"),
    ("PMIX_RANK", ""),
];

/// The entry point when the first argument is [`protocol::SHIM_ROLE_ARG`].
pub fn main() -> ExitCode {
    // The exit status is not the kernel's, since launchers react to it: the starter gets the kernel's status.
    match run_shim() {
        Ok(()) => ExitCode::SUCCESS,
        Err(errno) => {
            // Goes to the launcher's output, which the starter shows when ranks are missing.
            let _ = std::io::Write::write_fmt(
                &mut std::io::stderr(),
                format_args!(
                    "a rank cannot reach its starter: {errno}; it is meant to be started by dcrun\n"
                ),
            );
            ExitCode::from(dc_model::exit::DC_ERROR)
        }
    }
}

fn run_shim() -> nix::Result<()> {
    // Signals from the launcher are blocked: the starter signals the kernel itself.
    let mask = SigSet::thread_get_mask()?;
    SigSet::all().thread_block()?;
    let (name, token) = starter_address().ok_or(Errno::EINVAL)?;
    let (rank, size) = rank_and_size_from_env().ok_or(Errno::ENOMSG)?;
    let flags = SockFlag::SOCK_CLOEXEC;
    let starter = socket(AddressFamily::Unix, SockType::SeqPacket, flags, None)?;
    connect(starter.as_raw_fd(), &UnixAddr::new_abstract(&name)?)?;
    send_to_starter(&starter, &FromShim::Hello { token, rank, size })?;
    let Some((spec, streams)) = receive_launch_spec(&starter)? else { return Ok(()) };
    let launched = match launch_kernel(&spec, streams, &mask) {
        Ok(launched) => launched,
        Err(refused) => {
            send_to_starter(&starter, &FromShim::Refused(refused))?;
            // Waits until the starter has handled it: launchers may kill all ranks when one shim exits.
            let _ = recv(starter.as_raw_fd(), &mut [0; 1], MsgFlags::empty());
            return Ok(());
        }
    };
    let pid = launched.pid;
    let watched = PidFd::open(pid);
    let reported = send_to_starter(&starter, &FromShim::Started(launched));
    if reported.is_ok()
        && let Ok(watched) = &watched
    {
        wait_for_kernel(&starter, watched, pid);
    }
    let _ = signal_group(pid, SIGKILL as u8);
    let _ = dc_host::process::syscalls::reap_blocking(pid);
    Ok(())
}

/// Waits until the kernel has ended and the starter says that it may be reaped, or until the starter is gone.
fn wait_for_kernel(starter: &OwnedFd, kernel: &PidFd, pid: nix::unistd::Pid) {
    let mut is_reported = false;
    loop {
        let mut fds = [
            PollFd::new(starter.as_fd(), PollFlags::POLLIN),
            PollFd::new(kernel.as_fd(), if is_reported { PollFlags::empty() } else { PollFlags::POLLIN }),
        ];
        match poll(&mut fds, PollTimeout::NONE) {
            Ok(_) => {}
            Err(Errno::EINTR | Errno::EAGAIN) => continue,
            Err(_) => return,
        }
        let [from_starter, from_kernel] = fds.map(|fd| fd.revents().unwrap_or(PollFlags::empty()));
        if !is_reported && from_kernel.contains(PollFlags::POLLIN) {
            match peek_exited_child(WaitTarget::Pid(pid)) {
                Ok(Some((_, end))) => {
                    is_reported = send_to_starter(starter, &FromShim::Ended(end, child_usage(pid))).is_ok()
                }
                _ => return,
            }
            if !is_reported {
                return;
            }
        }
        if !from_starter.is_empty() {
            let mut message = [0; 1];
            match recv(starter.as_raw_fd(), &mut message, MsgFlags::MSG_DONTWAIT) {
                Ok(0) => return,
                Ok(_) if message[0] == REAP_MESSAGE => {
                    let _ = reap(WaitTarget::Pid(pid));
                    return;
                }
                Err(errno) if errno != Errno::EAGAIN && errno != Errno::EINTR => return,
                _ => {}
            }
        }
    }
}

fn send_to_starter(starter: &OwnedFd, message: &FromShim) -> nix::Result<()> {
    send(starter.as_raw_fd(), &message.encode(), MsgFlags::MSG_NOSIGNAL).map(drop)
}

/// Reads the name of the starter's socket and the shim's authentication token from `DC_GANG`.
fn starter_address() -> Option<(Vec<u8>, [u8; SHIM_TOKEN_BYTES])> {
    let text = std::env::var(GANG_VARIABLE).ok()?;
    let (name, token) = text.split_once(':')?;
    let token = HEXLOWER.decode(token.as_bytes()).ok()?;
    Some((name.as_bytes().to_vec(), token.try_into().ok()?))
}

/// Reads this process's MPI rank and the number of ranks (0 if unknown) from the launcher's environment variables.
fn rank_and_size_from_env() -> Option<(u32, u32)> {
    let number = |name: &str| std::env::var(name).ok()?.parse().ok();
    RANK_VARIABLES.iter().find_map(|(rank, size)| Some((number(rank)?, number(size).unwrap_or(0))))
}

/// Receives the launch specification and the streams (output, error, maybe input). `None` means that the rank is not
/// needed.
fn receive_launch_spec(starter: &OwnedFd) -> nix::Result<Option<(ShimLaunchSpec, Vec<OwnedFd>)>> {
    let mut word = [0; 1];
    let mut space = cmsg_space!([RawFd; 4]);
    let mut slices = [IoSliceMut::new(&mut word)];
    let flags = MsgFlags::MSG_CMSG_CLOEXEC;
    let message = loop {
        match recvmsg::<UnixAddr>(starter.as_raw_fd(), &mut slices, Some(&mut space), flags) {
            Err(Errno::EINTR) => {}
            other => break other?,
        }
    };
    let bytes = message.bytes;
    let mut fds = Vec::new();
    for control in message.cmsgs()? {
        if let ControlMessageOwned::ScmRights(received) = control {
            fds.extend(received.into_iter().map(dc_host::process::syscalls::own_received_fd));
        }
    }
    if bytes == 0 || word[0] != LAUNCH_MESSAGE || fds.len() < 3 {
        return Ok(None);
    }
    let mut file = File::from(fds.remove(0));
    let mut held = Vec::new();
    let read = file.rewind().and_then(|()| file.read_to_end(&mut held));
    read.map_err(|_| Errno::EIO)?;
    Ok(ShimLaunchSpec::decode(&held).ok().map(|spec| (spec, fds)))
}

fn launch_kernel(
    spec: &ShimLaunchSpec,
    streams: Vec<OwnedFd>,
    signal_mask: &SigSet,
) -> Result<dc_host::launch::LaunchedProcess, ProcessLaunchError> {
    let no_string = |_| ProcessLaunchError { stage: LaunchStage::Exec, errno: Errno::EINVAL as i32 };
    let strings = |list: &[Vec<u8>]| -> Result<Vec<CString>, ProcessLaunchError> {
        list.iter().map(|item| CString::new(&item[..]).map_err(no_string)).collect()
    };
    let program = CString::new(&spec.program[..]).map_err(no_string)?;
    let cwd = spec.cwd.as_ref().map(|cwd| CString::new(&cwd[..])).transpose().map_err(no_string)?;
    let argv = strings(&spec.argv)?;
    let own = strings(&spec.env)?;
    let inherited = inherited_env(&spec.env);
    let null = File::open("/dev/null");
    let no_file = |e: std::io::Error| ProcessLaunchError {
        stage: LaunchStage::Streams,
        errno: e.raw_os_error().unwrap_or(0),
    };
    let null = OwnedFd::from(null.map_err(no_file)?);
    let mut launcher = ProcessLauncher::new()
        .map_err(|errno| ProcessLaunchError { stage: LaunchStage::Clone, errno: errno as i32 })?;
    let plan = ProcessLaunchPlan {
        program: &program,
        argv: [&argv, &[]],
        env: [&inherited, &own],
        pid_variable: None,
        cwd: cwd.as_deref(),
        cgroup_join_files: &strings(&spec.groups)?,
        cpus: &spec.cpus,
        numa: spec.numa.map(dc_host::launch::MemoryPolicy::Prefer),
        stdin: Some(streams.get(2).unwrap_or(&null).as_fd()),
        stdout: streams[0].as_fd(),
        stderr: streams[1].as_fd(),
        signal_mask,
        files_max: spec.files_max,
        pmi: None,
    };
    launcher.launch(&plan)
}

/// The variables that the launcher has set, except for its own settings and for those that the starter sets itself.
fn inherited_env(own: &[Vec<u8>]) -> Vec<CString> {
    let name = |var: &[u8]| var.split(|byte| *byte == b'=').next().unwrap_or_default().to_vec();
    let own: std::collections::HashSet<Vec<u8>> = own.iter().map(|var| name(var)).collect();
    let is_wanted = |(name, _): &(OsString, OsString)| {
        let is_launchers = name == GANG_VARIABLE || PRTE_LAUNCHER_VARS.iter().any(|own| name == own);
        !is_launchers && !own.contains(name.as_bytes())
    };
    std::env::vars_os()
        .filter(is_wanted)
        .filter_map(|(name, value)| CString::new([name.as_bytes(), b"=", value.as_bytes()].concat()).ok())
        .collect()
}
