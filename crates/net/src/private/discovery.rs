//! How the commands of a Slurm allocation find its scheduler: by an abstract Unix socket that is named after the
//! job. The name needs no file system, has one owner at a time, and is free when that ends. A command holds its
//! connection for as long as it needs the scheduler.

use dc_model::codec::{ByteFormat, ByteLayout};
use nix::sys::socket::{getsockopt, sockopt::PeerCredentials};
use nix::unistd::geteuid;
use std::io::{self, ErrorKind, Read, Write};
use std::net::Shutdown;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixListener, UnixStream};
use std::path::PathBuf;
use std::process::{Command, Stdio};
use thiserror::Error;

/// How often a client tries to connect to the allocation's scheduler: one that is ending closes the connection, and the
/// next try starts a new one.
const CONNECT_ATTEMPTS: usize = 5;

/// A client's one-byte request to the private scheduler of a Slurm allocation: use it, or end it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum DiscoveryRequest {
    Use = 1,
    End = 2,
}

/// The reply of an allocation's private scheduler, sent once all its nodes have registered or failed.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct AllocationReady {
    pub socket: PathBuf,
    /// Lines for the user about the parts of the allocation that cannot be used.
    pub warnings: Vec<String>,
    /// Cores of all nodes, and their hardware threads.
    pub cores: u32,
    pub threads: u32,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum DiscoveryReply {
    AllocationReady(AllocationReady),
    Failed(String),
}

struct DiscoveryFormat;
impl ByteFormat for DiscoveryFormat {}

dc_model::layouts! { DiscoveryFormat;
    struct AllocationReady { socket, warnings, cores, threads }
    enum DiscoveryReply: u8, "answer" { 1 => AllocationReady(ready), 2 => Failed(why) }
}

fn discovery_socket_address() -> io::Result<SocketAddr> {
    let var = |name| std::env::var(name).unwrap_or_default();
    let cluster: String = var("SLURM_CLUSTER_NAME").chars().take(40).collect();
    let (job, run) = (var("SLURM_JOB_ID"), var("SLURM_RESTART_COUNT"));
    SocketAddr::from_abstract_name(format!("dc-slurm-{}-{cluster}-{job}-{run}", geteuid()))
}

/// Fails unless the other end of the socket belongs to this user. Every user can take an abstract name or connect to
/// it, so both sides check.
fn require_same_user(stream: UnixStream) -> io::Result<UnixStream> {
    match getsockopt(&stream, PeerCredentials)?.uid() {
        uid if uid == geteuid().as_raw() => Ok(stream),
        uid => Err(io::Error::other(format!("a process of user {uid} has the name of its socket"))),
    }
}

/// Binds the allocation's abstract socket. Returns `None` if a scheduler already has it.
pub fn bind_discovery_socket() -> io::Result<Option<UnixListener>> {
    match UnixListener::bind_addr(&discovery_socket_address()?) {
        Err(error) if error.kind() == ErrorKind::AddrInUse => Ok(None),
        other => other.map(Some),
    }
}

/// Reads a client's request from a new connection to the discovery socket.
pub fn read_discovery_request(stream: UnixStream) -> io::Result<(UnixStream, DiscoveryRequest)> {
    let (mut stream, mut byte) = (require_same_user(stream)?, [0]);
    stream.read_exact(&mut byte)?;
    Ok((
        stream,
        if byte[0] == DiscoveryRequest::End as u8 { DiscoveryRequest::End } else { DiscoveryRequest::Use },
    ))
}

/// Sends the scheduler's reply to a client of the discovery socket. Errors are ignored: a client that has gone needs
/// none.
pub fn send_discovery_reply(mut stream: &UnixStream, answer: &DiscoveryReply) {
    let _ = stream.write_all(&<DiscoveryFormat as ByteLayout<DiscoveryReply>>::to_bytes(answer));
    let _ = stream.shutdown(Shutdown::Write);
}

/// Sends a request, and reads until the scheduler has answered or ended.
fn send_request(request: DiscoveryRequest) -> io::Result<(UnixStream, Vec<u8>)> {
    let (mut stream, mut bytes) =
        (require_same_user(UnixStream::connect_addr(&discovery_socket_address()?)?)?, Vec::new());
    let _ = stream.write_all(&[request as u8]).and_then(|()| stream.read_to_end(&mut bytes));
    Ok((stream, bytes))
}

/// Why the daemons of a Slurm allocation do not start.
#[derive(Debug, Error)]
pub enum SchedulerStartError {
    #[error("cannot connect to the scheduler: {0}")]
    Connect(io::Error),
    #[error("cannot run {}: {source}", program.display())]
    Run { program: PathBuf, source: io::Error },
    /// The reason that dcsched gives.
    #[error("{0}")]
    Failed(String),
    #[error("dcsched has ended without an answer")]
    NoAnswer,
}

/// Connects to the private scheduler of this Slurm allocation, and starts it first if necessary. It runs for as long as
/// the connection is held.
pub fn connect_or_start_scheduler() -> Result<(UnixStream, AllocationReady), SchedulerStartError> {
    for _ in 0..CONNECT_ATTEMPTS {
        match send_request(DiscoveryRequest::Use) {
            Ok((stream, bytes)) => {
                match <DiscoveryFormat as ByteLayout<DiscoveryReply>>::from_bytes(&bytes) {
                    Ok(DiscoveryReply::AllocationReady(ready)) => return Ok((stream, ready)),
                    Ok(DiscoveryReply::Failed(why)) => return Err(SchedulerStartError::Failed(why)),
                    Err(_) => {}
                }
            }
            Err(error) if error.kind() == ErrorKind::ConnectionRefused => start_scheduler()?,
            Err(error) => return Err(SchedulerStartError::Connect(error)),
        }
    }
    Err(SchedulerStartError::NoAnswer)
}

/// Starts dcsched. Returns once it has bound the socket and left this process's tree.
fn start_scheduler() -> Result<(), SchedulerStartError> {
    let program = super::find_dc_program("dcsched");
    let ended = Command::new(&program).args(["private", "keep"]).stdin(Stdio::null()).output();
    let ended = ended.map_err(|source| SchedulerStartError::Run { program, source })?;
    let stderr_text = String::from_utf8_lossy(&ended.stderr);
    if ended.status.success() {
        Ok(())
    } else {
        let why = stderr_text.lines().next().unwrap_or("dcsched has failed");
        Err(SchedulerStartError::Failed(why.to_owned()))
    }
}

/// Ends the scheduler, if there is one, and returns when its files are removed.
pub fn stop_scheduler() {
    let _ = send_request(DiscoveryRequest::End);
}
