//! Two sockets and the bytes between them. No more is read than can be passed on; a closed sending side is
//! passed on after the last byte. No epoll here: the caller's loop says what is ready.

use super::super::daemon::PollInterest;
use dc_net::ConnectionPermit;
use std::io::{self, ErrorKind, Read, Write};
use std::net::{Shutdown, TcpStream};

/// Bytes of one read, and the longest backlog of one direction. A TLS record with its frame fits.
pub(super) const CHUNK_BYTES: usize = 17 << 10;
/// Limit on the chunks per direction and loop iteration, so that other connections are served too.
const CHUNKS_PER_ITERATION_MAX: usize = 8;

/// The state of one direction of a relayed connection.
#[derive(Default)]
struct RelayDirection {
    backlog: Vec<u8>,
    start: usize,
    is_source_closed: bool,
    /// The sender's end of file was passed on, or the receiver is gone.
    is_finished: bool,
    /// Input is still read and dropped: closing the sender's socket with unread bytes would lose the last data that the
    /// receiver sent to it.
    is_receiver_gone: bool,
    bytes: u64,
}

pub(super) struct RelayedSocketPair {
    sides: [TcpStream; 2],
    /// The first is from side 0 to side 1.
    directions: [RelayDirection; 2],
    /// When bytes last moved, in ns.
    pub moved_ns: u64,
    /// Describes the connection in the log.
    pub description: String,
    _permit: Option<ConnectionPermit>,
}

impl RelayedSocketPair {
    /// Creates a relayed connection. `sides` are the client's socket and the node's, both non-blocking.
    pub fn new(sides: [TcpStream; 2], permit: Option<ConnectionPermit>, description: String) -> Self {
        Self {
            sides,
            directions: Default::default(),
            moved_ns: crate::daemon::now(),
            description,
            _permit: permit,
        }
    }

    pub fn socket_of_side(&self, side: usize) -> &TcpStream {
        &self.sides[side]
    }

    /// Returns how many bytes were relayed to the node, and how many from it.
    pub fn relayed_byte_counts(&self) -> [u64; 2] {
        [self.directions[0].bytes, self.directions[1].bytes]
    }

    /// Returns the epoll interest in one of the two sockets. If it is empty, the socket must leave the poll set: a
    /// hang-up is always reported.
    pub fn interest(&self, side: usize) -> PollInterest {
        let out = &self.directions[side];
        let into = &self.directions[1 - side];
        PollInterest {
            read: !out.is_source_closed && out.backlog.is_empty(),
            write: !into.backlog.is_empty(),
        }
    }

    /// Whether both directions are finished.
    pub fn is_finished(&self) -> bool {
        self.directions.iter().all(|direction| {
            direction.is_finished && (direction.is_source_closed || !direction.is_receiver_gone)
        }) || self.directions.iter().all(|direction| direction.is_receiver_gone)
    }

    /// Whether one end of the relayed connection is gone, so that the short idle timeout applies.
    pub fn is_broken(&self) -> bool {
        self.directions.iter().any(|direction| direction.is_receiver_gone)
    }

    /// Forwards bytes after socket `side` has become readable or writable. `scratch` is [`CHUNK_BYTES`] long.
    pub fn on_ready(&mut self, side: usize, read: bool, write: bool, scratch: &mut [u8]) {
        if write {
            self.forward_from(1 - side, scratch);
        }
        if read {
            self.forward_from(side, scratch);
        }
    }

    /// Moves the bytes of one direction.
    fn forward_from(&mut self, from: usize, scratch: &mut [u8]) {
        let [first, second] = &mut self.sides;
        let (source, sink) = if from == 0 { (first, second) } else { (second, first) };
        let direction = &mut self.directions[from];
        let before = direction.bytes;
        for _ in 0..CHUNKS_PER_ITERATION_MAX {
            if !direction.flush(sink) || direction.is_source_closed {
                break;
            }
            match source.read(scratch) {
                Ok(0) => direction.is_source_closed = true,
                Ok(count) => direction.send_or_buffer(&scratch[..count], sink),
                Err(error) if would_block(&error) => break,
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(_) => direction.is_source_closed = true,
            }
        }
        if direction.is_source_closed && direction.backlog.is_empty() && !direction.is_finished {
            // The receiver may be gone already.
            let _ = sink.shutdown(Shutdown::Write);
            direction.is_finished = true;
        }
        if direction.bytes != before {
            self.moved_ns = crate::daemon::now();
        }
    }
}

impl RelayDirection {
    /// Sends the backlog; true if none is left.
    fn flush(&mut self, sink: &mut TcpStream) -> bool {
        while self.start < self.backlog.len() && !self.is_receiver_gone {
            match sink.write(&self.backlog[self.start..]) {
                Ok(0) => self.on_receiver_gone(),
                Ok(count) => {
                    self.start += count;
                    self.bytes += count as u64;
                }
                Err(error) if would_block(&error) => return false,
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(_) => self.on_receiver_gone(),
            }
        }
        // Frees the memory: only a slow receiver has a backlog.
        self.backlog = Vec::new();
        self.start = 0;
        true
    }

    /// Writes newly read bytes to `sink`, and keeps what it does not take as the backlog.
    fn send_or_buffer(&mut self, mut bytes: &[u8], sink: &mut TcpStream) {
        while !bytes.is_empty() && !self.is_receiver_gone {
            match sink.write(bytes) {
                Ok(0) => self.on_receiver_gone(),
                Ok(count) => {
                    bytes = &bytes[count..];
                    self.bytes += count as u64;
                }
                Err(error) if would_block(&error) => {
                    self.backlog = bytes.to_vec();
                    return;
                }
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(_) => self.on_receiver_gone(),
            }
        }
    }

    fn on_receiver_gone(&mut self) {
        self.is_receiver_gone = true;
        self.is_finished = true;
    }
}

fn would_block(error: &io::Error) -> bool {
    error.kind() == ErrorKind::WouldBlock
}
