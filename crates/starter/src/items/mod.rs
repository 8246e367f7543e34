//! A node's part of `dcrun --items`. Each rank is a *supervisor*: it starts the user's worker on command and reports
//! its end, so a worker's death costs no attempt. The *node dispatcher* is the helper process of an exec session of
//! dcrun: it owns the workers' pipes, and carries out the decisions of the `items` crate.
//!
//! Supervisors connect to the node dispatcher's abstract socket. They send u32 numbers: first their subtask, and the
//! length and the bytes of the path of their count of OOM kills; then for
//! each worker its exit status, or [`WORKER_SIGNALLED_FLAG`] and its signal; [`RANK_STOPPED_REPORT`] when the starter
//! stops the rank. The node dispatcher sends single bytes: [`START_WORKER_COMMAND`] with the worker's standard input
//! and output, [`KILL_WORKER_COMMAND`], or [`RELEASE_RANK_COMMAND`]. [`ADD_SUPERVISOR_COMMAND`] starts a further supervisor
//! in the rank, for one extra worker, and comes with its connection.

mod idle;
mod node_dispatcher;
mod supervisor;
mod worker_slot;

pub(super) use node_dispatcher::run_node_dispatcher;
pub(super) use supervisor::{run_extra_supervisor, run_supervisor};

use crate::spawn::STARTER_ROLE_ARG;
use dc_model::wire::StarterHello;
use nix::sys::socket::{getsockopt, sockopt::PeerCredentials};
use nix::unistd::{Pid, geteuid};
use std::ffi::{CString, NulError};
use std::io;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixListener, UnixStream};
use std::path::{Path, PathBuf};

/// The argument that makes the starter's program act as a worker supervisor.
pub(super) const SUPERVISOR_ROLE_ARG: &str = "keep";
/// The same for the supervisor of an extra worker, whose standard input is its connection.
pub(super) const EXTRA_SUPERVISOR_ROLE_ARG: &str = "keep-extra";
/// The name of the node dispatcher's socket, which the starter chooses.
pub(super) const SOCKET_VARIABLE: &str = "DC_ITEMS_SOCKET";
const START_WORKER_COMMAND: u8 = b'S';
const ADD_SUPERVISOR_COMMAND: u8 = b'A';
const KILL_WORKER_COMMAND: u8 = b'K';
const RELEASE_RANK_COMMAND: u8 = b'R';
const WORKER_SIGNALLED_FLAG: u32 = 0x100;
const RANK_STOPPED_REPORT: u32 = 0x200;

/// The program and arguments of a job's ranks.
pub(super) fn rank_command(hello: &StarterHello) -> Result<(CString, Vec<CString>), NulError> {
    let argv = hello.argv.iter().map(Vec::as_slice);
    if !hello.options.has_items {
        return Ok((CString::new(&hello.program[..])?, argv.map(CString::new).collect::<Result<_, _>>()?));
    }
    let supervisor =
        [b"dc-starter", STARTER_ROLE_ARG.as_bytes(), SUPERVISOR_ROLE_ARG.as_bytes(), &hello.program];
    let argv = supervisor.into_iter().chain(argv).map(CString::new).collect::<Result<_, _>>()?;
    Ok((c"/proc/self/exe".to_owned(), argv))
}

/// A new value for [`SOCKET_VARIABLE`]. Another user could take a name first that can be foreseen.
pub(super) fn new_socket_name() -> io::Result<PathBuf> {
    dc_sys::files::shared::unforeseen_name(Path::new("dc-items"))
}

fn dispatcher_address() -> io::Result<SocketAddr> {
    SocketAddr::from_abstract_name(std::env::var(SOCKET_VARIABLE).map_err(io::Error::other)?)
}

pub(super) fn listen_for_supervisors() -> io::Result<UnixListener> {
    let listener = UnixListener::bind_addr(&dispatcher_address()?)?;
    listener.set_nonblocking(true)?;
    Ok(listener)
}

/// The peer's pid, if the peer is this user's process: anybody can reach an abstract socket.
fn same_user_peer(socket: &UnixStream) -> Option<Pid> {
    let peer = getsockopt(socket, PeerCredentials).ok()?;
    if peer.uid() == geteuid().as_raw() { Some(Pid::from_raw(peer.pid())) } else { None }
}
