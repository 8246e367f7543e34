//! Carries many sockets over one [`DuplexByteStream`], for X11. The node's side opens a channel for each connection
//! that it accepts, and the command's side connects the channel to a socket of its own. Each channel has its own
//! window, so one that is not read delays no other.
//!
//! A frame is its kind (u8), the channel (u32), the length of its body (u32) and the body, little-endian.

use crate::blocking::BlockingConnError;
use crate::duplex::DuplexByteStream;
use dc_model::codec::DecodeError;
use nix::errno::Errno;
use nix::poll::{PollFd, PollFlags, poll};
use nix::sys::socket::{MsgFlags, recv, send};
use std::collections::BTreeMap;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd};

const HEADER_BYTES: usize = 9;
const BODY_BYTES_MAX: usize = 64 << 10;
/// How many bytes of a channel may be sent and not yet written to the socket at the other side.
const WINDOW_BYTES: usize = 512 << 10;
/// As many clients as an X server takes by default.
const CHANNELS_MAX: usize = 256;
/// [`DuplexByteStream::send`] must be called once a second.
const POLL_TIMEOUT_MS: u16 = 1000;

/// The node's first frame; it has no channel.
const READY: u8 = 0;
/// A new channel; the body is for whoever connects it.
const OPEN: u8 = 1;
const DATA: u8 = 2;
/// The body is the number of bytes (u32) that were written to the socket.
const WRITTEN: u8 = 3;
const CLOSE: u8 = 4;

struct TunnelChannel {
    socket: OwnedFd,
    unwritten: Vec<u8>,
    in_flight_bytes: usize,
    /// The other side has closed the channel: the socket is closed once everything is written.
    is_closing: bool,
}

#[derive(Default)]
struct OutgoingFrames(Vec<u8>);

impl OutgoingFrames {
    fn push(&mut self, kind: u8, channel: u32, body: &[u8]) {
        self.0.push(kind);
        self.0.extend([channel, body.len() as u32].map(u32::to_le_bytes).as_flattened());
        self.0.extend(body);
    }
}

impl TunnelChannel {
    fn new(socket: OwnedFd) -> Self {
        Self { socket, unwritten: Vec::new(), in_flight_bytes: 0, is_closing: false }
    }

    fn poll_flags(&self) -> PollFlags {
        let mut flags = PollFlags::empty();
        flags.set(PollFlags::POLLIN, !self.is_closing && self.in_flight_bytes < WINDOW_BYTES);
        flags.set(PollFlags::POLLOUT, !self.unwritten.is_empty());
        flags
    }

    /// Reads and writes what the socket takes without blocking. Returns whether the channel stays open.
    fn transfer(&mut self, number: u32, out: &mut OutgoingFrames) -> bool {
        let (fd, flags) = (self.socket.as_raw_fd(), self.poll_flags());
        if flags.contains(PollFlags::POLLIN) {
            let mut bytes = [0; BODY_BYTES_MAX];
            match recv(fd, &mut bytes, MsgFlags::MSG_DONTWAIT) {
                Err(Errno::EAGAIN | Errno::EINTR) => {}
                Ok(0) | Err(_) => return false,
                Ok(count) => {
                    self.in_flight_bytes += count;
                    out.push(DATA, number, &bytes[..count]);
                }
            }
        }
        if flags.contains(PollFlags::POLLOUT) {
            let count = match send(fd, &self.unwritten, MsgFlags::MSG_DONTWAIT | MsgFlags::MSG_NOSIGNAL) {
                Ok(count) => count,
                Err(Errno::EAGAIN | Errno::EINTR) => return true,
                // Nobody reads any more, but what the socket has received is still forwarded.
                Err(_) => self.unwritten.len(),
            };
            self.unwritten.drain(..count);
            out.push(WRITTEN, number, &(count as u32).to_le_bytes());
        }
        true
    }
}

pub struct SocketTunnel {
    stream: DuplexByteStream,
    received: Vec<u8>,
    outgoing: OutgoingFrames,
    channels: BTreeMap<u32, TunnelChannel>,
    last_channel: u32,
    is_ready: bool,
}

impl SocketTunnel {
    /// The command's side, which connects channels.
    #[must_use]
    pub fn connecting(stream: DuplexByteStream) -> Self {
        let (received, outgoing, channels) = Default::default();
        Self { stream, received, outgoing, channels, last_channel: 0, is_ready: false }
    }

    /// The node's side, which opens channels.
    #[must_use]
    pub fn opening(stream: DuplexByteStream) -> Self {
        let mut tunnel = Self::connecting(stream);
        tunnel.outgoing.push(READY, 0, &[]);
        tunnel
    }

    /// Whether the node's side has answered.
    #[must_use]
    pub fn is_ready(&self) -> bool {
        self.is_ready
    }

    /// Opens a channel for a socket. The other side's `connect` gets `greeting`.
    pub fn open(&mut self, socket: OwnedFd, greeting: &[u8]) {
        self.last_channel = self.last_channel.wrapping_add(1);
        self.channels.insert(self.last_channel, TunnelChannel::new(socket));
        self.outgoing.push(OPEN, self.last_channel, greeting);
    }

    /// Waits until there is something to forward or one of `others` is readable, at most a second, and forwards it.
    /// `connect` returns the socket for a channel that the other side has opened.
    pub fn forward_once(
        &mut self,
        others: &[BorrowedFd<'_>],
        mut connect: impl FnMut(&[u8]) -> Option<OwnedFd>,
    ) -> Result<(), BlockingConnError> {
        self.stream.send(&mut self.outgoing.0)?;
        // A socket whose peer is gone is always ready, so one that can be neither read nor written is left out.
        let awaited = self.channels.iter().filter(|(_, channel)| !channel.poll_flags().is_empty());
        let (numbers, mut fds): (Vec<u32>, Vec<_>) =
            awaited.map(|(number, it)| (*number, PollFd::new(it.socket.as_fd(), it.poll_flags()))).unzip();
        fds.push(self.stream.poll_interest());
        fds.extend(others.iter().map(|fd| PollFd::new(*fd, PollFlags::POLLIN)));
        // After an error nothing is ready.
        let _ = poll(&mut fds, POLL_TIMEOUT_MS);
        let ready: Vec<bool> = fds.iter().map(|fd| fd.any() == Some(true)).collect();
        for (number, _) in numbers.iter().zip(&ready).filter(|(_, is_ready)| **is_ready) {
            if self.channels.get_mut(number).is_some_and(|it| !it.transfer(*number, &mut self.outgoing)) {
                self.channels.remove(number);
                self.outgoing.push(CLOSE, *number, &[]);
            }
        }
        if ready[numbers.len()] {
            let mut received = std::mem::take(&mut self.received);
            self.stream.receive(|bytes| received.extend(bytes))?;
            let mut rest = &received[..];
            while let Some((kind, number, body)) = next_frame(&mut rest)? {
                self.on_frame(kind, number, body, &mut connect)?;
            }
            self.received = rest.to_vec();
        }
        self.channels.retain(|_, channel| !channel.is_closing || !channel.unwritten.is_empty());
        Ok(())
    }

    fn on_frame(
        &mut self,
        kind: u8,
        number: u32,
        body: &[u8],
        connect: &mut impl FnMut(&[u8]) -> Option<OwnedFd>,
    ) -> Result<(), DecodeError> {
        let has_room = self.channels.len() < CHANNELS_MAX;
        match (kind, self.channels.get_mut(&number), <[u8; 4]>::try_from(body)) {
            (READY, ..) => self.is_ready = true,
            (OPEN, None, _) => match has_room.then(|| connect(body)).flatten() {
                Some(socket) => drop(self.channels.insert(number, TunnelChannel::new(socket))),
                None => self.outgoing.push(CLOSE, number, &[]),
            },
            (DATA, Some(channel), _) if channel.unwritten.len() < WINDOW_BYTES => {
                channel.unwritten.extend(body)
            }
            (WRITTEN, Some(channel), Ok(count)) => {
                channel.in_flight_bytes =
                    channel.in_flight_bytes.saturating_sub(u32::from_le_bytes(count) as usize);
            }
            (CLOSE, Some(channel), _) => channel.is_closing = true,
            // This side has closed the channel meanwhile.
            (DATA | WRITTEN | CLOSE, None, _) => {}
            _ => return Err(DecodeError::Invalid("frame of a tunnel")),
        }
        Ok(())
    }
}

/// The kind, channel and body of a frame.
type TunnelFrame<'a> = (u8, u32, &'a [u8]);

/// Takes the first frame off `bytes`, if it is complete.
fn next_frame<'a>(bytes: &mut &'a [u8]) -> Result<Option<TunnelFrame<'a>>, DecodeError> {
    let Some((header, rest)) = bytes.split_first_chunk::<HEADER_BYTES>() else { return Ok(None) };
    let word = |at: usize| u32::from_le_bytes([header[at], header[at + 1], header[at + 2], header[at + 3]]);
    if word(5) as usize > BODY_BYTES_MAX {
        return Err(DecodeError::Invalid("frame of a tunnel"));
    }
    let Some((body, rest)) = rest.split_at_checked(word(5) as usize) else { return Ok(None) };
    let frame = (header[0], word(1), body);
    *bytes = rest;
    Ok(Some(frame))
}
