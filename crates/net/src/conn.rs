//! A session with its socket, and the functions that create it: for an event loop on poll or epoll that asks
//! each connection what it waits for.

use crate::instant::UnixSeconds;
use crate::limiter::{ConnectionLimitError, ConnectionLimiter, ConnectionPermit};
use crate::names::PeerRole;
use crate::peers::TrustedPeers;
use crate::session::{FrameSendError, LinkError, LinkEvent, LinkSession, LinkSettings};
use crate::tls::{KeyAdmission, TlsEndpoint};
use nix::errno::Errno;
use nix::sys::socket::{
    AddressFamily, SockFlag, SockType, SockaddrIn, SockaddrIn6, SockaddrLike, connect, socket,
};
use std::io::{self, Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::os::fd::{AsFd, AsRawFd, BorrowedFd};
use std::os::unix::net::UnixStream;
use thiserror::Error;

/// Pause in accepting after descriptors or memory ran out, in ns: otherwise the error would recur at once.
const ACCEPT_PAUSE_NS: u64 = 100_000_000;

/// A stream socket, non-blocking.
#[derive(Debug)]
pub enum StreamSocket {
    Tcp(TcpStream),
    Unix(UnixStream),
}

impl Read for StreamSocket {
    fn read(&mut self, buf: &mut [u8]) -> io::Result<usize> {
        match self {
            Self::Tcp(stream) => stream.read(buf),
            Self::Unix(stream) => stream.read(buf),
        }
    }
}

impl Write for StreamSocket {
    fn write(&mut self, buf: &[u8]) -> io::Result<usize> {
        match self {
            Self::Tcp(stream) => stream.write(buf),
            Self::Unix(stream) => stream.write(buf),
        }
    }

    fn write_vectored(&mut self, bufs: &[io::IoSlice<'_>]) -> io::Result<usize> {
        match self {
            Self::Tcp(stream) => stream.write_vectored(bufs),
            Self::Unix(stream) => stream.write_vectored(bufs),
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl AsFd for StreamSocket {
    fn as_fd(&self) -> BorrowedFd<'_> {
        match self {
            Self::Tcp(stream) => stream.as_fd(),
            Self::Unix(stream) => stream.as_fd(),
        }
    }
}

/// A connection between two dc processes: a [`LinkSession`] with its socket. Dropping it closes the socket and releases
/// its connection permit.
pub struct LinkConn {
    socket: StreamSocket,
    session: LinkSession,
    permit: Option<ConnectionPermit>,
}

impl LinkConn {
    /// Combines a session with its socket, which must be non-blocking.
    #[must_use]
    pub fn new(socket: StreamSocket, session: LinkSession) -> Self {
        Self { socket, session, permit: None }
    }

    pub fn session(&mut self) -> &mut LinkSession {
        &mut self.session
    }

    #[must_use]
    pub fn want_read(&self) -> bool {
        self.session.want_read()
    }

    #[must_use]
    pub fn want_write(&self) -> bool {
        self.session.want_write()
    }

    #[must_use]
    pub fn deadline_ns(&self) -> Option<u64> {
        self.session.deadline_ns()
    }

    /// See [`LinkSession::is_finished`]. Once true, drop the connection.
    #[must_use]
    pub fn is_finished(&self) -> bool {
        self.session.is_finished()
    }

    /// Reads from the socket; see [`LinkSession::on_readable`]. After an error, sending the reason to the peer has
    /// already been tried: drop the connection.
    pub fn on_readable(&mut self, now_ns: u64) -> Result<(), LinkError> {
        let read = self.session.on_readable(&mut self.socket, now_ns);
        self.finish_io(read, now_ns)
    }

    pub fn on_writable(&mut self, now_ns: u64) -> Result<(), LinkError> {
        let written = self.session.on_writable(&mut self.socket, now_ns);
        self.finish_io(written, now_ns)
    }

    pub fn on_tick(&mut self, now_ns: u64) -> Result<(), LinkError> {
        let ticked = self.session.on_tick(now_ns);
        self.finish_io(ticked, now_ns)
    }

    /// Accepts a peer whose key was unknown at the handshake, if it is trusted now; see [`LinkSession::admit_joiner`].
    pub fn admit_joiner(
        &mut self,
        peers: &TrustedPeers,
        roles: &[PeerRole],
        wall_time: UnixSeconds,
        now_ns: u64,
    ) -> Result<(), LinkError> {
        let admitted = self.session.admit_joiner(peers, roles, wall_time);
        self.finish_io(admitted, now_ns)
    }

    pub fn next_event(&mut self) -> Result<Option<LinkEvent<'_>>, LinkError> {
        self.session.next_event()
    }

    pub fn send(&mut self, kind: u8, body: &[u8]) -> Result<(), FrameSendError> {
        self.session.send(kind, body)
    }

    /// Counts the connection towards this user's limit. `user` is shown in the error. Call it once, when the
    /// other side is authenticated.
    ///
    /// # Errors
    /// [`ConnectionLimitError::User`] if the user's limit is reached.
    pub fn count_for_user(&mut self, user: &str) -> Result<(), ConnectionLimitError> {
        self.permit.as_mut().map_or(Ok(()), |permit| permit.count_for_user(user))
    }

    /// Takes the socket and the permit out of the session, for unframed bytes. A relay does this after both sides have
    /// agreed on it. Returns `None`, and closes the connection, if the session is not up or has buffered bytes.
    #[must_use]
    pub fn into_plain(self) -> Option<(StreamSocket, Option<ConnectionPermit>)> {
        self.session.is_idle().then_some((self.socket, self.permit))
    }

    fn finish_io(&mut self, result: Result<(), LinkError>, now_ns: u64) -> Result<(), LinkError> {
        if !self.session.is_unauthenticated()
            && let Some(permit) = &mut self.permit
        {
            permit.on_authenticated();
        }
        if result.is_err() {
            // Sends an alert with the reason. If the socket does not accept it now, it never will.
            let _ = self.session.on_writable(&mut self.socket, now_ns);
            let _ = match &self.socket {
                StreamSocket::Tcp(stream) => stream.shutdown(Shutdown::Write),
                StreamSocket::Unix(stream) => stream.shutdown(Shutdown::Write),
            };
        }
        result
    }
}

impl AsFd for LinkConn {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.socket.as_fd()
    }
}

#[derive(Clone, PartialEq, Eq, Debug, Error)]
pub enum AcceptError {
    /// A connection was rejected and closed. Keep accepting.
    #[error("a connection from {from} was refused: {why}")]
    OverLimit { from: SocketAddr, why: ConnectionLimitError },
    #[error("no connection can be accepted: {}", .0.desc())]
    Os(Errno),
    #[error(transparent)]
    Link(#[from] LinkError),
}

/// A daemon's listening TCP socket, which accepts TLS connections within connection limits.
#[derive(Debug)]
pub struct TlsAcceptor {
    listener: TcpListener,
    limiter: ConnectionLimiter,
    paused_until_ns: u64,
}

impl TlsAcceptor {
    /// Accepts on a listening socket, within the limiter's limits. Several acceptors may share a limiter.
    ///
    /// # Errors
    /// When the socket cannot be made non-blocking.
    pub fn new(listener: TcpListener, limiter: ConnectionLimiter) -> io::Result<Self> {
        listener.set_nonblocking(true)?;
        Ok(Self { listener, limiter, paused_until_ns: 0 })
    }

    /// Whether to wait for connections: not at the connection limit, nor shortly after descriptors ran out.
    #[must_use]
    pub fn want_accept(&self, now_ns: u64) -> bool {
        now_ns >= self.paused_until_ns && self.limiter.has_capacity()
    }

    pub fn local_addr(&self) -> io::Result<SocketAddr> {
        self.listener.local_addr()
    }

    /// Accepts a connection. Returns `None` if none waits, or [`TlsAcceptor::want_accept`] is false.
    ///
    /// # Errors
    /// [`AcceptError`]; the acceptor can be used again in every case.
    pub fn accept(
        &mut self,
        endpoint: &TlsEndpoint,
        admission: &KeyAdmission,
        settings: &LinkSettings,
        now_ns: u64,
        wall_time: UnixSeconds,
    ) -> Result<Option<(LinkConn, SocketAddr)>, AcceptError> {
        if !self.want_accept(now_ns) {
            return Ok(None);
        }
        let (stream, from) = loop {
            match self.listener.accept() {
                Ok(taken) => break taken,
                Err(error) => match error.kind() {
                    io::ErrorKind::WouldBlock => return Ok(None),
                    // The connection was closed before it was accepted.
                    io::ErrorKind::Interrupted | io::ErrorKind::ConnectionAborted => {}
                    _ => {
                        self.paused_until_ns = now_ns.saturating_add(ACCEPT_PAUSE_NS);
                        return Err(AcceptError::Os(
                            error.raw_os_error().map_or(Errno::EIO, Errno::from_raw),
                        ));
                    }
                },
            }
        };
        let permit =
            self.limiter.try_acquire(from.ip()).map_err(|why| AcceptError::OverLimit { from, why })?;
        let prepared = stream.set_nonblocking(true).and_then(|()| stream.set_nodelay(true));
        prepared
            .map_err(|error| AcceptError::Os(error.raw_os_error().map_or(Errno::EIO, Errno::from_raw)))?;
        let session = LinkSession::accept(endpoint, admission.clone(), settings.clone(), now_ns, wall_time)?;
        Ok(Some((LinkConn { socket: StreamSocket::Tcp(stream), session, permit: Some(permit) }, from)))
    }
}

impl AsFd for TlsAcceptor {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.listener.as_fd()
    }
}

/// Starts to connect without blocking: the socket becomes writable once it is connected, and an error appears
/// on writing or reading. The session's handshake deadline limits the time.
///
/// # Errors
/// When no socket can be made, or the system refuses at once.
pub fn connect_tcp(to: SocketAddr) -> io::Result<TcpStream> {
    let family = if to.is_ipv4() { AddressFamily::Inet } else { AddressFamily::Inet6 };
    let address: &dyn SockaddrLike = match to {
        SocketAddr::V4(v4) => &SockaddrIn::from(v4),
        SocketAddr::V6(v6) => &SockaddrIn6::from(v6),
    };
    let fd = socket(family, SockType::Stream, SockFlag::SOCK_CLOEXEC | SockFlag::SOCK_NONBLOCK, None)?;
    match connect(fd.as_raw_fd(), address) {
        Ok(()) | Err(Errno::EINPROGRESS | Errno::EINTR) => {}
        Err(errno) => return Err(errno.into()),
    }
    let stream = TcpStream::from(fd);
    stream.set_nodelay(true)?;
    Ok(stream)
}
