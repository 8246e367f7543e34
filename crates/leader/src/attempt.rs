//! The dialling of one address, without blocking the others: look up, connect, wait for the greeting, pause.

use crate::{LeaderSearch, SchedulerDialError, TlsSessionFactory};
use dc_config::{HostPort, ServiceEndpoint};
use dc_net::{LinkConn, LinkError, LinkSession, StreamSocket, connect_tcp, dial_local};
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::signal::{SigSet, SigmaskHow};
use std::io;
use std::net::{SocketAddr, TcpStream, ToSocketAddrs};
use std::os::fd::AsFd;
use std::os::unix::net::UnixStream;
use std::sync::mpsc::{Receiver, channel};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

/// The pause before an address is dialled again.
const RETRY_DELAY: Duration = Duration::from_millis(250);
/// Retry delay after a TLS handshake, which costs the other side more than a refusal.
const RETRY_DELAY_AFTER_TLS: Duration = Duration::from_secs(1);
/// Delay before redialling a scheduler after a permanent error; long, because the scheduler logs each such error.
const RETRY_DELAY_AFTER_ERROR: Duration = Duration::from_secs(5);
/// With several schedulers, a TCP connect is restarted after this time, since TCP's own retries become rare.
const CONNECT_TIMEOUT_MAX: Duration = Duration::from_secs(3);

type DnsLookupResult = io::Result<Vec<SocketAddr>>;

enum DialAttemptState {
    /// To be dialled at this time.
    Due(Instant),
    /// A thread resolves the name; it closes the other end of the socket when it is done.
    LookingUp(Receiver<DnsLookupResult>, UnixStream),
    /// TCP is connecting. This state and the next hold their deadline.
    Connecting(TcpStream, Instant),
    Greeting(Box<LinkConn>, Instant),
    Finished,
}

pub struct SchedulerDialAttempt<'a> {
    pub place: &'a ServiceEndpoint,
    /// The most informative failure so far.
    pub failure: Option<SchedulerDialError>,
    is_one_of_several: bool,
    state: DialAttemptState,
    /// The host's resolved addresses, and how many were tried since the last pause.
    addresses: Vec<SocketAddr>,
    tried: usize,
}

impl<'a> SchedulerDialAttempt<'a> {
    pub fn new(place: &'a ServiceEndpoint, is_one_of_several: bool) -> Self {
        let addresses = if let ServiceEndpoint::Tcp(at) = place { at.socket_addresses() } else { Vec::new() };
        Self {
            place,
            failure: None,
            is_one_of_several,
            state: DialAttemptState::Due(Instant::now()),
            addresses,
            tried: 0,
        }
    }

    pub fn is_tcp(&self) -> bool {
        matches!(self.place, ServiceEndpoint::Tcp(_))
    }

    pub fn is_busy(&self) -> bool {
        !matches!(self.state, DialAttemptState::Finished)
    }

    pub fn poll_fd(&self) -> Option<PollFd<'_>> {
        match &self.state {
            DialAttemptState::LookingUp(_, done) => Some(PollFd::new(done.as_fd(), PollFlags::POLLIN)),
            DialAttemptState::Connecting(stream, _) => Some(PollFd::new(stream.as_fd(), PollFlags::POLLOUT)),
            DialAttemptState::Greeting(conn, _) => {
                let write = if conn.want_write() { PollFlags::POLLOUT } else { PollFlags::empty() };
                Some(PollFd::new(conn.as_fd(), PollFlags::POLLIN | write))
            }
            DialAttemptState::Due(_) | DialAttemptState::Finished => None,
        }
    }

    /// Time until the next deadline.
    pub fn timeout(&self) -> Option<Duration> {
        match self.state {
            DialAttemptState::Due(at)
            | DialAttemptState::Connecting(_, at)
            | DialAttemptState::Greeting(_, at) => Some(at.saturating_duration_since(Instant::now())),
            DialAttemptState::LookingUp(..) | DialAttemptState::Finished => None,
        }
    }

    /// Advances the dialling of this address without blocking. Returns the connection once the scheduler has completed
    /// its handshake.
    pub fn advance_dialling(
        &mut self,
        search: &LeaderSearch<'_>,
        tls: Option<&impl TlsSessionFactory>,
    ) -> Option<LinkConn> {
        let state = std::mem::replace(&mut self.state, DialAttemptState::Finished);
        match self.next_state(state, search, tls) {
            Ok(DialAttemptState::Greeting(mut conn, until)) => match conn.session().is_up() {
                true => return Some(*conn),
                false => self.state = DialAttemptState::Greeting(conn, until),
            },
            Ok(state) => self.state = state,
            Err(failure) => self.on_failure(failure),
        }
        None
    }

    fn next_state(
        &mut self,
        state: DialAttemptState,
        search: &LeaderSearch<'_>,
        tls: Option<&impl TlsSessionFactory>,
    ) -> Result<DialAttemptState, SchedulerDialError> {
        let now = Instant::now();
        Ok(match (state, self.place, tls) {
            (_, ServiceEndpoint::Tcp(_), None)
            | (DialAttemptState::Connecting(..), _, None)
            | (DialAttemptState::Finished, ..) => DialAttemptState::Finished,
            (DialAttemptState::Due(at), ..) if at > now => DialAttemptState::Due(at),
            (DialAttemptState::Due(_), ServiceEndpoint::Unix(path), _) => {
                let (stream, credentials) = dial_local(path, &search.policy)?;
                let session = LinkSession::local(credentials, search.settings.clone(), (search.clock)());
                DialAttemptState::Greeting(
                    Box::new(LinkConn::new(StreamSocket::Unix(stream), session)),
                    now + search.timeout,
                )
            }
            (DialAttemptState::Due(_), ServiceEndpoint::Tcp(at), _)
                if self.addresses.is_empty() && self.is_one_of_several =>
            {
                resolve_host_in_background(at.clone())?
            }
            (DialAttemptState::Due(_), ServiceEndpoint::Tcp(at), _) => {
                if self.addresses.is_empty() {
                    self.addresses = resolve_host(at)?;
                }
                self.connect(search.timeout)?
            }
            (DialAttemptState::LookingUp(answer, done), ..) => match answer.try_recv() {
                Ok(found) => {
                    self.addresses = found?;
                    self.connect(search.timeout)?
                }
                Err(_) => DialAttemptState::LookingUp(answer, done),
            },
            (DialAttemptState::Connecting(stream, until), _, Some(tls)) => {
                if poll(&mut [PollFd::new(stream.as_fd(), PollFlags::POLLOUT)], PollTimeout::ZERO) != Ok(1) {
                    let timed_out = || io::Error::from(io::ErrorKind::TimedOut).into();
                    return if now < until {
                        Ok(DialAttemptState::Connecting(stream, until))
                    } else {
                        Err(timed_out())
                    };
                }
                stream.take_error()?.map_or(Ok(()), Err)?;
                let session = tls(search.settings.clone(), (search.clock)())?;
                DialAttemptState::Greeting(
                    Box::new(LinkConn::new(StreamSocket::Tcp(stream), session)),
                    now + search.timeout,
                )
            }
            (DialAttemptState::Greeting(mut conn, until), ..) => {
                let now_ns = (search.clock)();
                conn.on_writable(now_ns).and_then(|()| conn.on_readable(now_ns))?;
                conn.on_tick(now_ns)?;
                let (epoch, seen) = (conn.session().peer_epoch(), search.epoch_min);
                match conn.session().is_up() {
                    true if self.is_one_of_several && (1..seen).contains(&epoch) => {
                        conn.session().close("");
                        let _ = conn.on_writable(now_ns); // It is closed either way.
                        return Err(SchedulerDialError::StaleEpoch { epoch, seen });
                    }
                    false if now >= until => return Err(SchedulerDialError::Silent),
                    _ => DialAttemptState::Greeting(conn, until),
                }
            }
        })
    }

    fn connect(&mut self, timeout: Duration) -> io::Result<DialAttemptState> {
        let address =
            self.addresses.get(self.tried).ok_or_else(|| io::Error::other("its host has no address"))?;
        self.tried += 1;
        let timeout = if self.is_one_of_several { timeout.min(CONNECT_TIMEOUT_MAX) } else { timeout };
        Ok(DialAttemptState::Connecting(connect_tcp(*address)?, Instant::now() + timeout))
    }

    fn on_failure(&mut self, failure: SchedulerDialError) {
        let has_more = self.tried < self.addresses.len();
        let is_final = !failure.is_transient() && !self.is_one_of_several;
        if has_more && !is_final {
            self.state = DialAttemptState::Due(Instant::now());
        } else if self.is_one_of_several {
            let pause = match &failure {
                _ if !self.is_tcp() => RETRY_DELAY,
                SchedulerDialError::Link(LinkError::NotLeader { .. })
                | SchedulerDialError::StaleEpoch { .. } => RETRY_DELAY_AFTER_TLS,
                _ if !failure.is_transient() => RETRY_DELAY_AFTER_ERROR,
                _ => RETRY_DELAY,
            };
            (self.state, self.tried) = (DialAttemptState::Due(Instant::now() + pause), 0);
        }
        let is_better =
            self.failure.as_ref().is_none_or(|before| before.informativeness() <= failure.informativeness());
        if is_better && (self.is_one_of_several || !self.is_busy()) {
            self.failure = Some(failure);
        }
    }
}

fn resolve_host(at: &HostPort) -> DnsLookupResult {
    Ok((at.host.as_str(), at.port).to_socket_addrs()?.collect())
}

fn resolve_host_in_background(at: HostPort) -> io::Result<DialAttemptState> {
    let ((sender, answer), (done, other_end)) = (channel(), UnixStream::pair()?);
    spawn_without_signals("look up", move || {
        // The search may have ended meanwhile.
        let _ = sender.send(resolve_host(&at));
        drop(other_end);
    })?;
    Ok(DialAttemptState::LookingUp(answer, done))
}

/// Starts a thread that gets no signal, so that the process may block and read signals later.
pub fn spawn_without_signals(name: &str, work: impl FnOnce() + Send + 'static) -> io::Result<JoinHandle<()>> {
    let before = SigSet::all().thread_swap_mask(SigmaskHow::SIG_BLOCK)?;
    let spawned = std::thread::Builder::new().name(name.to_owned()).spawn(work);
    before.thread_set_mask()?;
    spawned
}
