//! Refuses connections while this member is not the leader. The handshake says so, which sends a client or node on to
//! the next address before its first request. A text follows, which older releases show too.

use crate::daemon::net::listeners::SchedulerListeners;
use crate::daemon::settings::DaemonSettings;
use dc_leader::now_ns;
use dc_net::{
    AcceptError, ClusterId, LinkConn, LinkSession, LocalSocketError, NotLeaderReason, StreamSocket,
};
use nix::poll::{PollFd, PollFlags, poll};
use std::os::fd::AsFd;
use std::os::unix::net::UnixStream;
use std::thread::JoinHandle;

/// Maximum number of connections that a standby holds open at once. Further ones wait in the operating system's queue.
const CONNECTIONS_MAX: usize = 256;
/// How long a standby keeps a refused connection open, so that the other side can read the reason, in ns.
const REFUSED_CONNECTION_LINGER_NS: u64 = 5_000_000_000;
/// Timeout of the standby listener's `poll`, in ms; also the pause in accepting after an error.
const POLL_TIMEOUT_MS: u16 = 100;

/// Refuses connections in a background thread. Dropping it closes the sockets.
#[derive(Debug)]
pub struct StandbyListener {
    /// The thread ends when this socket is closed.
    running: Option<(UnixStream, JoinHandle<()>)>,
}

impl StandbyListener {
    /// Starts refusing connections at the Unix socket with `text`. With `at_ports`, which is set when etcd lets no
    /// member lead, it does so at the TLS ports too.
    pub fn start(
        settings: &DaemonSettings,
        cluster: ClusterId,
        at_ports: bool,
        text: String,
    ) -> Result<Self, String> {
        let listen = if at_ports { settings.listen.clone() } else { Vec::new() };
        let listeners = SchedulerListeners::open(&DaemonSettings { listen, ..settings.clone() }, cluster)?;
        let why = if at_ports { NotLeaderReason::NoQuorum } else { NotLeaderReason::Standby };
        let failed = |error: std::io::Error| format!("cannot start to turn connections away: {error}");
        let (end, ended) = UnixStream::pair().map_err(failed)?;
        let listener_loop = StandbyListenerLoop { listeners, why, text, connections: Vec::new() };
        let thread = dc_leader::spawn_without_signals("standby", move || listener_loop.serve(&ended))
            .map_err(failed)?;
        Ok(Self { running: Some((end, thread)) })
    }
}

impl Drop for StandbyListener {
    fn drop(&mut self) {
        if let Some((end, thread)) = self.running.take() {
            // A child process may have a copy of the descriptor between its fork and its exec.
            let _ = end.shutdown(std::net::Shutdown::Both);
            // A panic has closed the sockets too.
            let _ = thread.join();
        }
    }
}

struct StandbyListenerLoop {
    listeners: SchedulerListeners,
    why: NotLeaderReason,
    text: String,
    /// Connections, with the time at which each is closed.
    connections: Vec<(LinkConn, u64)>,
}

impl StandbyListenerLoop {
    fn serve(mut self, ended: &UnixStream) {
        loop {
            let accepts = self.accept();
            let now = now_ns();
            self.connections.retain_mut(|(conn, until)| now < *until && flush_and_check_open(conn, now));
            let mut fds = vec![PollFd::new(ended.as_fd(), PollFlags::POLLIN)];
            if accepts {
                let ports = self.listeners.tls.iter().flat_map(|tls| &tls.acceptors);
                let ports = ports.filter(|port| port.want_accept(now)).map(AsFd::as_fd);
                fds.extend(
                    ports.chain([self.listeners.local.as_fd()]).map(|fd| PollFd::new(fd, PollFlags::POLLIN)),
                );
            }
            for (conn, _) in &self.connections {
                let write = if conn.want_write() { PollFlags::POLLOUT } else { PollFlags::empty() };
                fds.push(PollFd::new(conn.as_fd(), PollFlags::POLLIN | write));
            }
            // An interrupted wait is no error: whatever is ready is handled.
            let _ = poll(&mut fds, POLL_TIMEOUT_MS);
            if fds[0].any() == Some(true) {
                return;
            }
        }
    }

    /// Accepts one connection at each listener. Returns whether more can be accepted at once.
    fn accept(&mut self) -> bool {
        if self.connections.len() >= CONNECTIONS_MAX {
            return false;
        }
        let SchedulerListeners { local, tls, session, .. } = &mut self.listeners;
        let now = now_ns();
        let mut new = Vec::new();
        let mut is_well = true;
        match local.accept() {
            Ok(Some((stream, who))) => {
                new.push(LinkConn::new(
                    StreamSocket::Unix(stream),
                    LinkSession::local(who, session.clone(), now),
                ));
            }
            Ok(None) | Err(LocalSocketError::User { .. }) => {}
            Err(_) => is_well = false,
        }
        for tls in tls.iter_mut() {
            for port in 0..tls.acceptors.len() {
                match tls.accept(port, session, now) {
                    Ok(taken) => new.extend(taken.map(|(conn, _)| conn)),
                    Err(error) => is_well &= matches!(error, AcceptError::OverLimit { .. }),
                }
            }
        }
        for mut conn in new {
            conn.session().refuse_as_standby(self.why, &self.text);
            self.connections.push((conn, now + REFUSED_CONNECTION_LINGER_NS));
        }
        is_well
    }
}

/// Reads from and writes to a refused connection, and returns false once the other side has closed it. Closing first
/// could destroy the refusal's text on its way.
fn flush_and_check_open(conn: &mut LinkConn, now: u64) -> bool {
    conn.on_readable(now).and_then(|()| conn.on_writable(now)).is_ok() && conn.want_read()
}
