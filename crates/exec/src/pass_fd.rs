//! Passes the user's descriptors to dcd: a file opened for reading, or a connection to the starter. Both are opened as
//! the user and sent over the socket, so that dcd never opens a name that a user chose.

use crate::account::JobUserAccount;
use crate::config::DcExecConfig;
use crate::directory::{JobsRootDir, open_beneath};
use crate::request::DcExecRequest;
use crate::stage::{DcExecRefusal, Stage};
use crate::user::become_user;
use nix::fcntl::{OFlag, open};
use nix::libc;
use nix::sys::socket::{AddressFamily, SockFlag, SockType, UnixAddr, connect as connect_to, socket};
use nix::sys::stat::{FileStat, Mode, fstat};
use std::fs;
use std::os::fd::{AsFd, AsRawFd, OwnedFd};

/// The starter's socket in a job's directory.
const STARTER_SOCKET_FILE: &str = "starter.sock";

/// Opens a file below the job's directory for reading.
///
/// # Errors
/// When the file does not exist, is not a regular file, is not the user's, or has several hard links.
pub fn open_job_file(
    config: &DcExecConfig,
    request: &DcExecRequest,
    user: &JobUserAccount,
    caller: u32,
) -> Result<OwnedFd, DcExecRefusal> {
    let directory = open_job_dir_as_user(config, request, user, caller)?;
    // Opening something that is no regular file must not block.
    let flags = OFlag::O_RDONLY | OFlag::O_NONBLOCK | OFlag::O_NOCTTY;
    let refusal = |name: &str| DcExecRefusal::from_errno(Stage::Open, name.to_owned());
    let file =
        open_beneath(directory.as_fd(), request.name.as_str(), flags).map_err(refusal(&request.name))?;
    let stat = fstat(&file).map_err(refusal(&request.name))?;
    if !has_type_and_owner(&stat, libc::S_IFREG, user) || stat.st_nlink != 1 {
        let why =
            format!("{} must be a regular file that the user owns, without other hard links", request.name);
        return Err(DcExecRefusal::by_policy(Stage::Open, why));
    }
    Ok(file)
}

/// Opens a regular file that the user owns for reading, by its absolute path.
///
/// # Errors
/// When the user cannot open the file, or it is of another kind or owner.
pub fn open_own_file(
    config: &DcExecConfig,
    request: &DcExecRequest,
    user: &JobUserAccount,
) -> Result<OwnedFd, DcExecRefusal> {
    become_user(user, config.no_new_privs)?;
    let refusal = || DcExecRefusal::from_errno(Stage::Open, "the file");
    // The file is checked before it is really opened, since opening a pipe or a device affects others.
    let path =
        open(request.name.as_str(), OFlag::O_PATH | OFlag::O_CLOEXEC, Mode::empty()).map_err(refusal())?;
    if !has_type_and_owner(&fstat(&path).map_err(refusal())?, libc::S_IFREG, user) {
        return Err(DcExecRefusal::by_policy(Stage::Open, "it is not a regular file that the user owns"));
    }
    let checked = format!("/proc/self/fd/{}", path.as_raw_fd());
    open(checked.as_str(), OFlag::O_RDONLY | OFlag::O_CLOEXEC, Mode::empty()).map_err(refusal())
}

/// Opens the environment of a process of the user that has the socket with the request's inode.
///
/// # Errors
/// When the user sees no such process.
pub fn open_environment(
    config: &DcExecConfig,
    request: &DcExecRequest,
    user: &JobUserAccount,
) -> Result<OwnedFd, DcExecRefusal> {
    become_user(user, config.no_new_privs)?;
    let socket = format!("socket:[{}]", request.name);
    for process in fs::read_dir("/proc").into_iter().flatten().flatten() {
        for descriptor in fs::read_dir(process.path().join("fd")).into_iter().flatten().flatten() {
            if fs::read_link(descriptor.path()).unwrap_or_default().as_os_str() == socket.as_str()
                && let Ok(file) = fs::File::open(process.path().join("environ"))
            {
                return Ok(file.into());
            }
        }
    }
    Err(DcExecRefusal::by_policy(Stage::Open, "no process of the user has this socket"))
}

/// Connects to the job's starter.
///
/// # Errors
/// When nothing listens there, or the socket is not the user's.
pub fn connect_to_starter(
    config: &DcExecConfig,
    request: &DcExecRequest,
    user: &JobUserAccount,
    caller: u32,
) -> Result<OwnedFd, DcExecRefusal> {
    let directory = open_job_dir_as_user(config, request, user, caller)?;
    let refusal = || DcExecRefusal::from_errno(Stage::Connect, STARTER_SOCKET_FILE);
    let path = open_beneath(directory.as_fd(), STARTER_SOCKET_FILE, OFlag::O_PATH).map_err(refusal())?;
    if !has_type_and_owner(&fstat(&path).map_err(refusal())?, libc::S_IFSOCK, user) {
        return Err(DcExecRefusal::by_policy(
            Stage::Connect,
            "starter.sock is not a socket that the user owns",
        ));
    }
    let stream =
        socket(AddressFamily::Unix, SockType::Stream, SockFlag::SOCK_CLOEXEC, None).map_err(refusal())?;
    // Connects through the descriptor: it is exactly the socket that was checked, and never too long for an address.
    let address = UnixAddr::new(format!("/proc/self/fd/{}", path.as_raw_fd()).as_str()).map_err(refusal())?;
    connect_to(stream.as_raw_fd(), &address).map_err(refusal())?;
    Ok(stream)
}

fn open_job_dir_as_user(
    config: &DcExecConfig,
    request: &DcExecRequest,
    user: &JobUserAccount,
    caller: u32,
) -> Result<OwnedFd, DcExecRefusal> {
    let found = JobsRootDir::open(config, caller)?.find(request, user)?;
    become_user(user, config.no_new_privs)?;
    found.ok_or_else(|| {
        DcExecRefusal::by_policy(Stage::Directory, format!("there is no {}", request.job_uuid_text()))
    })
}

fn has_type_and_owner(stat: &FileStat, kind: libc::mode_t, user: &JobUserAccount) -> bool {
    stat.st_mode & libc::S_IFMT == kind && stat.st_uid == user.uid.as_raw()
}
