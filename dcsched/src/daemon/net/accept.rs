//! Accepts connections at the Unix socket and at the TLS ports, within the limits on their number.

use super::connections::Connections;
use super::listeners::{ListenerKind, SchedulerListeners};
use crate::daemon::clock;
use dc_net::{AcceptError, ConnectionLimits, LinkConn, LinkSession, LocalSocketError, StreamSocket};
use nix::sys::socket::{setsockopt, sockopt};
use std::time::Duration;
use tracing::warn;

/// Maximum number of connections accepted per listener and loop iteration.
const ACCEPTS_PER_ITERATION_MAX: usize = 64;

impl SchedulerListeners {
    pub fn accept_local(&mut self, connections: &mut Connections, epoch: u32, limits: ConnectionLimits) {
        self.session.epoch = epoch;
        for _ in 0..ACCEPTS_PER_ITERATION_MAX {
            let (stream, credentials) = match self.local.accept() {
                Ok(Some(taken)) => taken,
                Ok(None) => return,
                Err(error @ LocalSocketError::User { .. }) => {
                    connections.log_refused_connection("a local process", &error.to_string());
                    continue;
                }
                Err(error) => {
                    warn!("{error}");
                    self.pause_accepting(connections.poller(), ListenerKind::Local, clock::now());
                    return;
                }
            };
            let uid = credentials.uid;
            let from = format!("process {} of user {uid}", credentials.pid);
            if let Err(why) = connections.check_room_for_local(uid, limits) {
                connections.log_refused_connection(&from, &why);
                continue;
            }
            let session = LinkSession::local(credentials, self.session.clone(), clock::now());
            let conn = LinkConn::new(StreamSocket::Unix(stream), session);
            if !connections.add(conn, from, Some(uid)) {
                self.pause_accepting(connections.poller(), ListenerKind::Local, clock::now());
                return;
            }
        }
    }

    pub fn accept_tls(&mut self, connections: &mut Connections, epoch: u32, port: usize) {
        self.session.epoch = epoch;
        let now = clock::now();
        for _ in 0..ACCEPTS_PER_ITERATION_MAX {
            // A key trusted a moment ago must count already.
            self.reload_peers_file();
            let Some(tls) = &mut self.tls else { return };
            let (conn, from) = match tls.accept(port, &self.session, clock::now()) {
                Ok(Some(taken)) => taken,
                Ok(None) => {
                    if matches!(tls.acceptors.get(port), Some(acceptor) if !acceptor.want_accept(clock::now()))
                    {
                        // Waiting peers stay in the kernel's queue; the Unix socket stays open.
                        self.pause_accepting(connections.poller(), ListenerKind::Tls, now);
                    }
                    return;
                }
                Err(AcceptError::OverLimit { from, why }) => {
                    connections.log_refused_connection(&from.to_string(), &why.to_string());
                    continue;
                }
                Err(error) => {
                    warn!("{error}");
                    self.pause_accepting(connections.poller(), ListenerKind::Tls, now);
                    return;
                }
            };
            enable_tcp_keep_alive(&conn);
            if !connections.add(conn, from.to_string(), None) {
                self.pause_accepting(connections.poller(), ListenerKind::Tls, now);
                return;
            }
        }
    }
}

/// Enables TCP keep-alive on a connection to detect dead hosts, since a live client may be silent for hours.
fn enable_tcp_keep_alive(conn: &LinkConn) {
    const IDLE_S: u32 = 30;
    const INTERVAL_S: u32 = 10;
    const PROBES: u32 = 4;
    let _ = setsockopt(conn, sockopt::KeepAlive, &true);
    let _ = setsockopt(conn, sockopt::TcpKeepIdle, &IDLE_S);
    let _ = setsockopt(conn, sockopt::TcpKeepInterval, &INTERVAL_S);
    let _ = setsockopt(conn, sockopt::TcpKeepCount, &PROBES);
    let lost = Duration::from_secs(u64::from(IDLE_S + INTERVAL_S * PROBES));
    let _ = setsockopt(conn, sockopt::TcpUserTimeout, &(lost.as_millis() as u32));
}
