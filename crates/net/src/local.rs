//! Connections within one host: a Unix socket, whose peer the kernel identifies (SO_PEERCRED).

use crate::guarded::{UntrustedFileError, check_owner, lock};
use dc_sys::files::{FileError, FileOp, OpenDir, escaped};
use nix::errno::Errno;
use nix::fcntl::{Flock, FlockArg, OFlag, open};
use nix::sys::socket::sockopt::PeerCredentials;
use nix::sys::socket::{
    AddressFamily, Backlog, SockFlag, SockType, UnixAddr, bind, connect, getsockopt, listen, socket,
};
use nix::sys::stat::{FchmodatFlags, Mode, SFlag, fchmodat, fstat, lstat};
use nix::unistd::{User, geteuid};
use std::fs::File;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::{Path, PathBuf};
use thiserror::Error;

/// Length limit of a socket's name within its directory, in bytes. The kernel takes a path of 107, which must have room
/// for the directory's descriptor and for the suffix of the temporary name.
const NAME_BYTES_MAX: usize = 80;

const TEMP_SUFFIX: &str = ".new";
const LOCK_SUFFIX: &str = ".lock";
const LISTEN_BACKLOG: i32 = 1024;

/// The uid that the kernel reports for users who have no uid in this user namespace.
const OVERFLOW_UID: u32 = 65_534;

/// Credentials of the process at the other end when it connected (or began to listen), from the kernel.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct UnixPeerCredentials {
    pub uid: u32,
    /// The process's effective group. Look up the user's other groups; never ask the process for them.
    pub gid: u32,
    /// The process id, only for messages: the process may have ended, and its id been reused.
    pub pid: i32,
}

/// The Unix user that dc's daemons run as in a system-wide installation.
const DAEMON_USER: &str = "dc";

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum LocalSocketPolicy {
    /// This process's own user, and root.
    Own,
    /// The daemons' system user, this process's own, and root.
    Daemons,
    /// Every user of the host; what each may request depends on the user.
    Everyone,
}

impl LocalSocketPolicy {
    /// Whether this user may connect.
    #[must_use]
    pub fn allows(&self, uid: u32) -> bool {
        let own = uid == 0 || uid == geteuid().as_raw();
        own || match self {
            Self::Own => false,
            Self::Daemons => {
                matches!(User::from_name(DAEMON_USER), Ok(Some(user)) if user.uid.as_raw() == uid)
            }
            // These numbers stand for unknown users.
            Self::Everyone => uid != OVERFLOW_UID && uid != u32::MAX,
        }
    }

    /// The file mode of the socket: 0600 if only this process's user may connect, so that the kernel already keeps the
    /// others out.
    fn socket_mode(&self) -> Mode {
        match self {
            Self::Own => Mode::from_bits_truncate(0o600),
            Self::Daemons | Self::Everyone => Mode::from_bits_truncate(0o666),
        }
    }
}

/// Why listening at, or connecting to, a Unix socket failed.
#[derive(Clone, PartialEq, Eq, Debug, Error)]
pub enum LocalSocketError {
    #[error("the name of the socket {} is too long: choose one of at most {NAME_BYTES_MAX} bytes", escaped(.0))]
    TooLong(PathBuf),
    /// The socket's directory, or one above it, is not trustworthy.
    #[error(transparent)]
    Guard(#[from] UntrustedFileError),
    /// The directory is a symbolic link.
    #[error("{} is a symbolic link: name the directory itself", escaped(.0))]
    Symlink(PathBuf),
    /// The path exists and is not a socket.
    #[error("{} exists and is not a socket: remove it, or choose another path", escaped(.0))]
    NotSocket(PathBuf),
    #[error("{} is in use by another process: stop that first", escaped(.0))]
    InUse(PathBuf),
    #[error("nobody listens at {}: is the daemon running?", escaped(.0))]
    NotListening(PathBuf),
    /// The other side's user may not connect, or is not trusted by this side.
    #[error("user {uid} (process {pid}) is not accepted at {}", escaped(.path))]
    User { path: PathBuf, uid: u32, pid: i32 },
    #[error("the socket {} failed: {}", escaped(.path), .errno.desc())]
    Os { path: PathBuf, errno: Errno },
}

impl LocalSocketError {
    /// Whether another try a moment later may succeed.
    #[must_use]
    pub fn is_transient(&self) -> bool {
        matches!(self, Self::NotListening(_) | Self::Os { .. })
    }
}

/// Whether a [`LocalListener`] has been at this path: its lock file stays.
#[must_use]
pub fn has_had_listener(path: &Path) -> bool {
    let mut lock = path.as_os_str().to_owned();
    lock.push(LOCK_SUFFIX);
    Path::new(&lock).exists()
}

/// A listening Unix socket. Its file is removed when it is dropped.
#[derive(Debug)]
pub struct LocalListener {
    listener: UnixListener,
    policy: LocalSocketPolicy,
    path: PathBuf,
    inode: (u64, u64),
    _lock: Flock<File>,
}

impl LocalListener {
    /// Listens at a path. The directory and those above it must belong to this user or root, and must not be
    /// writable for others. The socket of a dead process is replaced atomically, under a lock (`PATH.lock`)
    /// that a living process would hold.
    pub fn bind(path: &Path, policy: LocalSocketPolicy) -> Result<Self, LocalSocketError> {
        let (dir, path) = open_checked_dir(path)?;
        let os = |errno| LocalSocketError::Os { path: path.clone(), errno };
        let name = path.file_name().unwrap_or_default().to_string_lossy().into_owned();
        let lock = lock(&dir, &format!("{name}{LOCK_SUFFIX}"), FlockArg::LockExclusiveNonblock).map_err(
            |error| match error {
                UntrustedFileError::File(file) if file.errno() == Some(Errno::EWOULDBLOCK) => {
                    LocalSocketError::InUse(path.clone())
                }
                error => error.into(),
            },
        )?;
        match lstat(&path) {
            Err(Errno::ENOENT) => {}
            Err(errno) => return Err(os(errno)),
            Ok(stat) if file_type_of(stat.st_mode) == SFlag::S_IFSOCK => {}
            Ok(_) => return Err(LocalSocketError::NotSocket(path)),
        }
        let fresh = path.with_file_name(format!("{name}{TEMP_SUFFIX}"));
        let fd = socket(
            AddressFamily::Unix,
            SockType::Stream,
            SockFlag::SOCK_CLOEXEC | SockFlag::SOCK_NONBLOCK,
            None,
        )
        .map_err(os)?;
        // A leftover of a process that died in this function: the lock proves that no other process uses it.
        match nix::unistd::unlink(&fresh) {
            Ok(()) | Err(Errno::ENOENT) => {}
            Err(errno) => return Err(os(errno)),
        }
        with_address(&fresh, |address| bind(fd.as_raw_fd(), address))
            .map_err(|errno| address_error(&path, errno))?;
        // The mode is set before the socket listens, so that no forbidden user can connect in between.
        fchmodat(&dir, &*format!("{name}{TEMP_SUFFIX}"), policy.socket_mode(), FchmodatFlags::FollowSymlink)
            .map_err(os)?;
        listen(&fd, Backlog::new(LISTEN_BACKLOG).map_err(os)?).map_err(os)?;
        let stat = lstat(&fresh).map_err(os)?;
        nix::fcntl::renameat(&dir, &*format!("{name}{TEMP_SUFFIX}"), &dir, &*name).map_err(os)?;
        let inode = (stat.st_dev, stat.st_ino);
        Ok(Self { listener: UnixListener::from(fd), policy, path, inode, _lock: lock })
    }

    /// Accepts a connection without blocking, and returns it with the peer's credentials; `None` if none waits.
    ///
    /// # Errors
    /// [`LocalSocketError::User`] for a user who may not connect; that connection is closed, so keep accepting. Other
    /// errors come from the system.
    pub fn accept(&self) -> Result<Option<(UnixStream, UnixPeerCredentials)>, LocalSocketError> {
        let os = |errno| LocalSocketError::Os { path: self.path.clone(), errno };
        loop {
            let stream = match self.listener.accept() {
                Ok((stream, _)) => stream,
                Err(error) => match error.kind() {
                    std::io::ErrorKind::Interrupted | std::io::ErrorKind::ConnectionAborted => continue,
                    std::io::ErrorKind::WouldBlock => return Ok(None),
                    _ => return Err(os(errno_of(&error))),
                },
            };
            stream.set_nonblocking(true).map_err(|error| os(errno_of(&error)))?;
            let credentials = peer_credentials(&stream).map_err(os)?;
            if !self.policy.allows(credentials.uid) {
                let (uid, pid) = (credentials.uid, credentials.pid);
                return Err(LocalSocketError::User { path: self.path.clone(), uid, pid });
            }
            return Ok(Some((stream, credentials)));
        }
    }

    #[must_use]
    pub fn path(&self) -> &Path {
        &self.path
    }
}

impl AsFd for LocalListener {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.listener.as_fd()
    }
}

impl Drop for LocalListener {
    fn drop(&mut self) {
        // Removes only this listener's socket: another one may have been put there by hand.
        if lstat(&self.path).is_ok_and(|stat| (stat.st_dev, stat.st_ino) == self.inode) {
            let _ = nix::unistd::unlink(&self.path);
        }
    }
}

/// Connects to a daemon of this host, and checks that it runs as a user whom `policy` allows. The stream is
/// non-blocking.
pub fn dial_local(
    path: &Path,
    policy: &LocalSocketPolicy,
) -> Result<(UnixStream, UnixPeerCredentials), LocalSocketError> {
    let os = |errno| LocalSocketError::Os { path: path.to_owned(), errno };
    let flags = SockFlag::SOCK_CLOEXEC | SockFlag::SOCK_NONBLOCK;
    let fd = socket(AddressFamily::Unix, SockType::Stream, flags, None).map_err(os)?;
    loop {
        match with_address(path, |address| connect(fd.as_raw_fd(), address)) {
            Ok(()) => break,
            Err(Errno::EINTR) => {}
            Err(Errno::ENOENT | Errno::ECONNREFUSED) => {
                return Err(LocalSocketError::NotListening(path.to_owned()));
            }
            // The daemon's queue is full (EAGAIN), or the socket may not be opened.
            Err(errno) => return Err(address_error(path, errno)),
        }
    }
    let stream = UnixStream::from(fd);
    let credentials = peer_credentials(&stream).map_err(os)?;
    if !policy.allows(credentials.uid) && !is_daemon_outside_container(path, credentials.uid) {
        let (uid, pid) = (credentials.uid, credentials.pid);
        return Err(LocalSocketError::User { path: path.to_owned(), uid, pid });
    }
    Ok((stream, credentials))
}

/// Calls `act` with the address of a socket. A path that is too long for an address goes through a descriptor of its
/// directory.
fn with_address(path: &Path, act: impl FnOnce(&UnixAddr) -> nix::Result<()>) -> nix::Result<()> {
    if let Ok(address) = UnixAddr::new(path) {
        return act(&address);
    }
    let (dir, name) = path.parent().zip(path.file_name()).ok_or(Errno::ENAMETOOLONG)?;
    let dir = open(dir, OFlag::O_PATH | OFlag::O_DIRECTORY | OFlag::O_CLOEXEC, Mode::empty())?;
    act(&UnixAddr::new(&Path::new(&format!("/proc/self/fd/{}", dir.as_raw_fd())).join(name))?)
}

fn address_error(path: &Path, errno: Errno) -> LocalSocketError {
    match errno {
        Errno::ENAMETOOLONG => LocalSocketError::TooLong(path.to_owned()),
        errno => LocalSocketError::Os { path: path.to_owned(), errno },
    }
}

/// In a container's user namespace all other users look alike, root among them. The socket's place must then show that
/// not just anybody can have made it.
fn is_daemon_outside_container(socket: &Path, uid: u32) -> bool {
    let is_protected =
        |dir: &Path| dir.parent().is_none() || lstat(dir).is_ok_and(|it| it.st_mode & 0o022 == 0);
    uid == OVERFLOW_UID
        && lstat("/proc").is_ok_and(|it| it.st_uid == OVERFLOW_UID)
        && std::fs::canonicalize(socket).is_ok_and(|real| real.ancestors().skip(1).all(is_protected))
}

fn peer_credentials(stream: &UnixStream) -> Result<UnixPeerCredentials, Errno> {
    let found = getsockopt(stream, PeerCredentials)?;
    Ok(UnixPeerCredentials { uid: found.uid(), gid: found.gid(), pid: found.pid() })
}

fn errno_of(error: &std::io::Error) -> Errno {
    error.raw_os_error().map_or(Errno::EIO, Errno::from_raw)
}

fn file_type_of(mode: u32) -> SFlag {
    SFlag::from_bits_truncate(mode) & SFlag::S_IFMT
}

/// Opens a socket's directory, checks it and all directories above it, and returns the path without links.
fn open_checked_dir(path: &Path) -> Result<(OpenDir, PathBuf), LocalSocketError> {
    let bad = || FileError {
        op: FileOp::Open,
        path: path.to_owned(),
        reason: dc_sys::files::FileErrorCause::BadName,
    };
    let name = path.file_name().ok_or_else(|| UntrustedFileError::File(bad()))?;
    if std::str::from_utf8(name.as_bytes()).is_err() {
        return Err(UntrustedFileError::File(bad()).into());
    }
    let parent = match path.parent() {
        Some(parent) if !parent.as_os_str().is_empty() => parent,
        _ => Path::new("."),
    };
    let failed = |path: &Path, errno| UntrustedFileError::File(FileError::os(FileOp::Open, path, errno));
    let stat = lstat(parent).map_err(|errno| failed(parent, errno))?;
    if file_type_of(stat.st_mode) == SFlag::S_IFLNK {
        return Err(LocalSocketError::Symlink(parent.to_owned()));
    }
    // Symbolic links above the directory are resolved once; the resulting path is the one that is checked and
    // used.
    let real = std::fs::canonicalize(parent).map_err(|error| failed(parent, errno_of(&error)))?;
    for above in real.ancestors().skip(1) {
        let stat = lstat(above).map_err(|errno| failed(above, errno))?;
        check_owner(above, stat.st_uid)?;
        // In a sticky directory users cannot move or remove each other's files.
        if stat.st_mode & 0o022 != 0 && stat.st_mode & 0o1000 == 0 {
            return Err(writable_dir_error(above, stat.st_mode));
        }
    }
    let dir = OpenDir::open(&real).map_err(UntrustedFileError::File)?;
    let stat = fstat(&dir).map_err(|errno| failed(&real, errno))?;
    check_owner(&real, stat.st_uid)?;
    if stat.st_mode & 0o022 != 0 {
        return Err(writable_dir_error(&real, stat.st_mode));
    }
    Ok((dir, real.join(name)))
}

fn writable_dir_error(path: &Path, mode: u32) -> LocalSocketError {
    let why = "other users can create sockets in it";
    UntrustedFileError::Mode { path: path.to_owned(), mode: mode & 0o7777, why, remedy: "go-w" }.into()
}

#[cfg(test)]
#[path = "local_tests.rs"]
mod tests;
