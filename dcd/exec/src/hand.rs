//! Passes the user's descriptors to dcd: a file opened for reading, or a connection to the starter. Both are opened as
//! the user and sent over the socket, so that dcd never opens a name that a user chose.

use crate::account::Account;
use crate::config::Config;
use crate::directory::{Jobs, beneath};
use crate::request::Request;
use crate::stage::{Refused, Stage};
use crate::user::become_user;
use nix::fcntl::OFlag;
use nix::libc;
use nix::sys::socket::{AddressFamily, SockFlag, SockType, UnixAddr, connect as connect_to, socket};
use nix::sys::stat::{FileStat, fstat};
use std::os::fd::{AsFd, AsRawFd, OwnedFd};

/// The starter's socket in a job's directory.
const SOCKET: &str = "starter.sock";

/// Opens a file below the job's directory for reading.
///
/// # Errors
/// When the file does not exist, is not a regular file, is not the user's, or has several hard links.
pub fn open(config: &Config, request: &Request, user: &Account, caller: u32) -> Result<OwnedFd, Refused> {
    let directory = enter(config, request, user, caller)?;
    // Opening something that is no regular file must not block.
    let flags = OFlag::O_RDONLY | OFlag::O_NONBLOCK | OFlag::O_NOCTTY;
    let say = |name: &str| Refused::by(Stage::Open, name.to_owned());
    let file = beneath(directory.as_fd(), request.name.as_str(), flags).map_err(say(&request.name))?;
    let stat = fstat(&file).map_err(say(&request.name))?;
    if !is(&stat, libc::S_IFREG, user) || stat.st_nlink != 1 {
        let why =
            format!("{} must be a regular file that the user owns, without other hard links", request.name);
        return Err(Refused::rule(Stage::Open, why));
    }
    Ok(file)
}

/// Connects to the job's starter.
///
/// # Errors
/// When nothing listens there, or the socket is not the user's.
pub fn connect(config: &Config, request: &Request, user: &Account, caller: u32) -> Result<OwnedFd, Refused> {
    let directory = enter(config, request, user, caller)?;
    let say = || Refused::by(Stage::Connect, SOCKET);
    let path = beneath(directory.as_fd(), SOCKET, OFlag::O_PATH).map_err(say())?;
    if !is(&fstat(&path).map_err(say())?, libc::S_IFSOCK, user) {
        return Err(Refused::rule(Stage::Connect, "starter.sock is not a socket that the user owns"));
    }
    let stream = socket(AddressFamily::Unix, SockType::Stream, SockFlag::SOCK_CLOEXEC, None).map_err(say())?;
    // Connects through the descriptor: it is exactly the socket that was checked, and never too long for an address.
    let address = UnixAddr::new(format!("/proc/self/fd/{}", path.as_raw_fd()).as_str()).map_err(say())?;
    connect_to(stream.as_raw_fd(), &address).map_err(say())?;
    Ok(stream)
}

fn enter(config: &Config, request: &Request, user: &Account, caller: u32) -> Result<OwnedFd, Refused> {
    let found = Jobs::open(config, caller)?.find(request, user)?;
    become_user(user, config.no_new_privs)?;
    found.ok_or_else(|| Refused::rule(Stage::Directory, format!("there is no {}", request.job_text())))
}

fn is(stat: &FileStat, kind: libc::mode_t, user: &Account) -> bool {
    stat.st_mode & libc::S_IFMT == kind && stat.st_uid == user.uid.as_raw()
}
