//! TCP connections over the standard input and output of an agent, for hosts that only ssh reaches.
//!
//! The node begins with a greeting line; the scheduler skips what shells have printed before it. Frames follow:
//! a kind, the number of a connection, a length, and that many bytes. Each connection has a window of its own,
//! so that output that is read slowly delays no heartbeat. The bytes are TLS from end to end.

use super::{connect_to_any, spawn_detached};
use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, BufRead, Read, Write};
use std::net::{Ipv4Addr, Shutdown, TcpListener, TcpStream};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

const TUNNEL_GREETING: &[u8] = b"dc-tunnel 1\n";
const FRAME_BYTES_MAX: usize = 64 << 10;
/// The flow-control window of a tunnelled connection: how many bytes may be sent that the other side has not delivered
/// yet.
const WINDOW_BYTES: usize = 2 << 20;
/// The delay after a failed accept, as when descriptors have run out.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(100);

/// Kind of the tunnel frame which says that the scheduler has read the node's greeting.
const HELLO_FRAME: u8 = 1;
/// Kind of the tunnel frame that asks the other side to connect to a port of its loopback address.
const OPEN_FRAME: u8 = 2;
const DATA_FRAME: u8 = 3;
/// Kind of the tunnel frame that acknowledges a number of delivered bytes.
const DELIVERED_FRAME: u8 = 4;
/// Kind of the tunnel frame which says that a connection sends no more data in this direction.
const CLOSE_FRAME: u8 = 5;
/// Kind of the tunnel frame that asks the node to test whether it can connect to a port of some hosts.
const PROBE_FRAME: u8 = 6;
const PROBE_RESULT_FRAME: u8 = 7;

/// Which end of the stdio tunnel this is. The value is the first number of that side's connections, which rise by two.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum TunnelSide {
    Scheduler = 0,
    Node = 1,
}

/// The ports of this host to which the other end of the tunnel may connect.
#[derive(Clone, Default, Debug)]
pub struct AllowedTunnelPorts(Arc<Mutex<BTreeSet<u16>>>);

impl AllowedTunnelPorts {
    pub fn allow(&self, port: u16) {
        lock_ignoring_poison(&self.0).insert(port);
    }
}

#[derive(Default)]
struct TunnelState {
    is_up: bool,
    is_over: bool,
    next: u32,
    /// Received data, on its way to each connection's socket.
    inboxes: BTreeMap<u32, Sender<Vec<u8>>>,
    /// Bytes that each connection has sent, and that are not delivered.
    in_flight_bytes: BTreeMap<u32, usize>,
    probe_results: BTreeMap<u32, bool>,
}

struct TunnelShared {
    side: TunnelSide,
    ports: AllowedTunnelPorts,
    out: Mutex<Option<Box<dyn Write + Send>>>,
    state: Mutex<TunnelState>,
    changed: Condvar,
}

#[derive(Clone)]
pub struct StdioTunnel(Arc<TunnelShared>);

impl std::fmt::Debug for StdioTunnel {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Tunnel")
    }
}

/// Locks a mutex and ignores poisoning: no code panics while it holds one of the tunnel's locks.
fn lock_ignoring_poison<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl StdioTunnel {
    /// How long a test connection (probe) may take: a lost first packet is repeated after a second.
    pub const PROBE_TIMEOUT: Duration = Duration::from_millis(1500);

    pub fn new(side: TunnelSide, out: impl Write + Send + 'static, ports: AllowedTunnelPorts) -> Self {
        let state = Mutex::new(TunnelState { next: side as u32, ..TunnelState::default() });
        Self(Arc::new(TunnelShared {
            side,
            ports,
            out: Mutex::new(Some(Box::new(out))),
            state,
            changed: Condvar::new(),
        }))
    }

    /// Writes raw bytes to the tunnel's output. Errors are ignored: they mean that the other side has ended, which the
    /// tunnel's reader notices.
    pub fn write(&self, bytes: &[u8]) {
        if let Some(out) = lock_ignoring_poison(&self.0.out).as_mut() {
            let _ = out.write_all(bytes);
        }
    }

    /// Closes the output, which ends the other side. Never blocks.
    pub fn close(&self) {
        let this = self.clone();
        let _ = spawn_detached("tunnel", move || drop(lock_ignoring_poison(&this.0.out).take()));
    }

    fn send(&self, kind: u8, number: u32, body: &[u8]) {
        self.write(&[&[kind][..], &number.to_le_bytes(), &(body.len() as u32).to_le_bytes(), body].concat());
    }

    fn update_state<T>(&self, change: impl FnOnce(&mut TunnelState) -> T) -> T {
        let changed = change(&mut lock_ignoring_poison(&self.0.state));
        self.0.changed.notify_all();
        changed
    }

    fn wait(&self, timeout: Duration, is_met: impl Fn(&TunnelState) -> bool) -> MutexGuard<'_, TunnelState> {
        let keeps_waiting = |state: &mut TunnelState| !state.is_over && !is_met(state);
        let waited =
            self.0.changed.wait_timeout_while(lock_ignoring_poison(&self.0.state), timeout, keeps_waiting);
        waited.unwrap_or_else(PoisonError::into_inner).0
    }

    fn next_connection_number(&self) -> u32 {
        self.update_state(|state| {
            state.next = state.next.wrapping_add(2);
            state.next
        })
    }

    /// Whether the tunnel carries bytes both ways; waits up to `timeout` for the other side.
    #[must_use]
    pub fn is_up(&self, timeout: Duration) -> bool {
        let state = self.wait(timeout, |state| state.is_up);
        state.is_up && !state.is_over
    }

    /// Handles the frames from the other end of the tunnel until `input` ends, and then ends all tunnelled connections.
    pub fn serve(&self, mut input: impl BufRead) {
        let _ = self.greet(&mut input).and_then(|()| self.read_frames(&mut input));
        self.update_state(|state| (state.is_over, state.inboxes) = (true, BTreeMap::new()));
    }

    fn greet(&self, input: &mut impl BufRead) -> io::Result<()> {
        if self.0.side == TunnelSide::Node {
            self.write(TUNNEL_GREETING);
            return Ok(());
        }
        let mut line = Vec::new();
        while !line.ends_with(TUNNEL_GREETING) {
            line.drain(..line.len().saturating_sub(TUNNEL_GREETING.len()));
            if input.take(FRAME_BYTES_MAX as u64).read_until(b'\n', &mut line)? == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
        }
        self.send(HELLO_FRAME, 0, &[]);
        self.update_state(|state| state.is_up = true);
        Ok(())
    }

    fn read_frames(&self, input: &mut impl BufRead) -> io::Result<()> {
        loop {
            let mut head = [0; 9];
            input.read_exact(&mut head)?;
            let [kind, a, b, c, d, length @ ..] = head;
            let (number, length) = (u32::from_le_bytes([a, b, c, d]), u32::from_le_bytes(length) as usize);
            if length > FRAME_BYTES_MAX {
                return Err(io::ErrorKind::InvalidData.into());
            }
            let mut body = vec![0; length];
            input.read_exact(&mut body)?;
            self.on_frame(kind, number, body)?;
        }
    }

    /// Handles a received tunnel frame. It must not write to the tunnel: both sides would wait for each other when
    /// their pipes are full.
    fn on_frame(&self, kind: u8, number: u32, body: Vec<u8>) -> io::Result<()> {
        let this = self.clone();
        match (kind, &body[..]) {
            (HELLO_FRAME, _) => self.update_state(|state| state.is_up = true),
            (OPEN_FRAME, &[low, high]) => {
                let (port, inbox) = (u16::from_le_bytes([low, high]), self.open_inbox(number));
                let is_allowed = lock_ignoring_poison(&self.0.ports.0).contains(&port);
                spawn_detached("tunnel", move || {
                    match is_allowed.then(|| TcpStream::connect((Ipv4Addr::LOCALHOST, port))) {
                        Some(Ok(socket)) => this.copy_both_ways(number, socket, inbox),
                        _ => this.send(CLOSE_FRAME, number, &[]),
                    }
                })?;
            }
            (DATA_FRAME, _) => {
                drop(lock_ignoring_poison(&self.0.state).inboxes.get(&number).map(|inbox| inbox.send(body)))
            }
            (DELIVERED_FRAME, &[a, b, c, d]) => self.update_state(|state| {
                if let Some(sent) = state.in_flight_bytes.get_mut(&number) {
                    *sent = sent.saturating_sub(u32::from_le_bytes([a, b, c, d]) as usize);
                }
            }),
            (CLOSE_FRAME, _) => drop(lock_ignoring_poison(&self.0.state).inboxes.remove(&number)),
            (PROBE_FRAME, [low, high, hosts @ ..]) if self.0.side == TunnelSide::Node => {
                let port = u16::from_le_bytes([*low, *high]);
                let hosts: Vec<String> = String::from_utf8_lossy(hosts).lines().map(str::to_owned).collect();
                let is_reached = move || connect_to_any(&hosts, port, Self::PROBE_TIMEOUT).is_some();
                spawn_detached("tunnel", move || {
                    this.send(PROBE_RESULT_FRAME, number, &[u8::from(is_reached())])
                })?;
            }
            (PROBE_RESULT_FRAME, &[is_reached]) => {
                self.update_state(|state| state.probe_results.insert(number, is_reached != 0));
            }
            _ => return Err(io::ErrorKind::InvalidData.into()),
        }
        Ok(())
    }

    fn open_inbox(&self, number: u32) -> Receiver<Vec<u8>> {
        let (sender, inbox) = channel();
        self.update_state(|state| (!state.is_over).then(|| state.inboxes.insert(number, sender)));
        inbox
    }

    /// Copies between a socket and the other side until the socket's input ends.
    fn copy_both_ways(&self, number: u32, socket: TcpStream, inbox: Receiver<Vec<u8>>) {
        let _ = socket.set_nodelay(true);
        let socket = Arc::new(socket);
        let (this, to) = (self.clone(), Arc::clone(&socket));
        let delivers = spawn_detached("tunnel", move || {
            for bytes in inbox {
                if (&*to).write_all(&bytes).is_err() {
                    let _ = to.shutdown(Shutdown::Both);
                }
                this.send(DELIVERED_FRAME, number, &(bytes.len() as u32).to_le_bytes());
            }
            let _ = to.shutdown(Shutdown::Write);
        });
        let mut bytes = vec![0; FRAME_BYTES_MAX];
        while delivers.is_ok()
            && let Ok(count @ 1..) = (&*socket).read(&mut bytes)
        {
            let has_room = |state: &TunnelState| {
                state.in_flight_bytes.get(&number).is_none_or(|sent| *sent < WINDOW_BYTES)
            };
            if self.wait(Duration::MAX, has_room).is_over {
                break;
            }
            self.update_state(|state| *state.in_flight_bytes.entry(number).or_default() += count);
            self.send(DATA_FRAME, number, &bytes[..count]);
        }
        self.update_state(|state| state.in_flight_bytes.remove(&number));
        self.send(CLOSE_FRAME, number, &[]);
    }

    /// Forwards each connection to `listener` through the tunnel, to `port` on the other side. Returns the listener's
    /// port.
    pub fn forward_port(&self, listener: TcpListener, port: u16) -> io::Result<u16> {
        let (this, own) = (self.clone(), listener.local_addr()?.port());
        spawn_detached("tunnel", move || {
            for socket in listener.incoming() {
                let Ok(socket) = socket.inspect_err(|_| std::thread::sleep(ACCEPT_RETRY_DELAY)) else {
                    continue;
                };
                let this = this.clone();
                let _ = spawn_detached("tunnel", move || {
                    let number = this.next_connection_number();
                    let inbox = this.open_inbox(number);
                    this.send(OPEN_FRAME, number, &port.to_le_bytes());
                    this.copy_both_ways(number, socket, inbox);
                });
            }
        })?;
        Ok(own)
    }

    /// Whether the node can connect to this port of one of these hosts; `None` without an answer.
    #[must_use]
    pub fn probe(&self, hosts: &[String], port: u16) -> Option<bool> {
        let number = self.next_connection_number();
        self.send(PROBE_FRAME, number, &[&port.to_le_bytes()[..], hosts.join("\n").as_bytes()].concat());
        self.wait(4 * Self::PROBE_TIMEOUT, |state| state.probe_results.contains_key(&number))
            .probe_results
            .remove(&number)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::BufReader;
    use std::os::unix::net::UnixStream;

    fn listener() -> (TcpListener, u16) {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
        let port = listener.local_addr().unwrap().port();
        (listener, port)
    }

    #[test]
    fn an_unread_connection_delays_no_other_and_loses_nothing() {
        let ((near, mut far), ports) = (UnixStream::pair().unwrap(), AllowedTunnelPorts::default());
        far.write_all(b"Welcome!\nno end of line: ").unwrap();
        let [scheduler, _node] =
            [(TunnelSide::Scheduler, near), (TunnelSide::Node, far)].map(|(side, stream)| {
                let tunnel = StdioTunnel::new(side, stream.try_clone().unwrap(), ports.clone());
                let served = tunnel.clone();
                std::thread::spawn(move || served.serve(BufReader::new(stream)));
                tunnel
            });
        assert!(scheduler.is_up(Duration::from_secs(60)));
        let (server, port) = listener();
        let entry = scheduler.forward_port(listener().0, port).unwrap();
        let dial = || TcpStream::connect((Ipv4Addr::LOCALHOST, entry)).unwrap();
        assert_eq!(dial().read(&mut [0]).unwrap(), 0, "the port is not allowed");
        ports.allow(port);

        let bytes: Vec<u8> = (0..16 * WINDOW_BYTES).map(|at| (at % 251) as u8).collect();
        let (mut flood, sent) = (dial(), bytes.clone());
        let mut unread = server.accept().unwrap().0;
        std::thread::spawn(move || flood.write_all(&sent).unwrap());
        let is_full = |state: &TunnelState| state.in_flight_bytes.values().any(|sent| *sent >= WINDOW_BYTES);
        assert!(is_full(&scheduler.wait(Duration::from_secs(60), is_full)));
        dial().write_all(b"beat").unwrap();
        assert_eq!(io::read_to_string(server.accept().unwrap().0).unwrap(), "beat");
        let mut got = Vec::new();
        unread.read_to_end(&mut got).unwrap();
        assert!(got == bytes);
    }
}
