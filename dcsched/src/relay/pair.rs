//! Two sockets and the bytes between them. No more is read than can be passed on; a closed sending side is
//! passed on after the last byte. No epoll here: the caller's loop says what is ready.

use super::super::daemon::Interest;
use dc_net::Place;
use std::io::{self, ErrorKind, Read, Write};
use std::net::{Shutdown, TcpStream};

/// Bytes of one read, and the longest backlog of one direction. A TLS record with its frame fits.
pub(super) const CHUNK_BYTES: usize = 17 << 10;
/// Limit on the chunks per direction and loop iteration, so that other connections are served too.
const CHUNKS_MAX: usize = 8;

/// One direction of a pair.
#[derive(Default)]
struct Way {
    waits: Vec<u8>,
    start: usize,
    ended: bool,
    /// The end was passed on, or the receiver is gone.
    over: bool,
    /// Input is still read and dropped: closing the sender's socket with unread bytes would lose the last data that the
    /// receiver sent to it.
    broken: bool,
    bytes: u64,
}

pub(super) struct Pair {
    sides: [TcpStream; 2],
    /// The first is from side 0 to side 1.
    ways: [Way; 2],
    /// When bytes last moved, in ns.
    pub moved_ns: u64,
    /// Describes the connection in the log.
    pub what: String,
    _place: Option<Place>,
}

impl Pair {
    /// `sides`: the command's socket and the node's; both non-blocking.
    pub fn new(sides: [TcpStream; 2], place: Option<Place>, what: String) -> Self {
        Self { sides, ways: Default::default(), moved_ns: crate::daemon::now(), what, _place: place }
    }

    pub fn side(&self, side: usize) -> &TcpStream {
        &self.sides[side]
    }

    /// Bytes moved: to the node, and from it.
    pub fn bytes(&self) -> [u64; 2] {
        [self.ways[0].bytes, self.ways[1].bytes]
    }

    /// The interest in a side. If it is empty, the socket must leave the poll set: a hang-up is always
    /// reported.
    pub fn interest(&self, side: usize) -> Interest {
        let (out, into) = (&self.ways[side], &self.ways[1 - side]);
        Interest { read: !out.ended && out.waits.is_empty(), write: !into.waits.is_empty() }
    }

    /// Whether both directions are finished.
    pub fn is_over(&self) -> bool {
        self.ways.iter().all(|way| way.over && (way.ended || !way.broken))
            || self.ways.iter().all(|way| way.broken)
    }

    /// Whether one end is gone: the pair has only a short time left then.
    pub fn is_broken(&self) -> bool {
        self.ways.iter().any(|way| way.broken)
    }

    /// Handles a side's readiness. `scratch` is [`CHUNK_BYTES`] long.
    pub fn on_ready(&mut self, side: usize, read: bool, write: bool, scratch: &mut [u8]) {
        if write {
            self.carry(1 - side, scratch);
        }
        if read {
            self.carry(side, scratch);
        }
    }

    /// Moves the bytes of one direction.
    fn carry(&mut self, from: usize, scratch: &mut [u8]) {
        let [first, second] = &mut self.sides;
        let (source, sink) = if from == 0 { (first, second) } else { (second, first) };
        let way = &mut self.ways[from];
        let before = way.bytes;
        for _ in 0..CHUNKS_MAX {
            if !way.flush(sink) || way.ended {
                break;
            }
            match source.read(scratch) {
                Ok(0) => way.ended = true,
                Ok(count) => way.put(&scratch[..count], sink),
                Err(error) if would_wait(&error) => break,
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(_) => way.ended = true,
            }
        }
        if way.ended && way.waits.is_empty() && !way.over {
            // The receiver may be gone already.
            let _ = sink.shutdown(Shutdown::Write);
            way.over = true;
        }
        if way.bytes != before {
            self.moved_ns = crate::daemon::now();
        }
    }
}

impl Way {
    /// Sends the backlog; true if none is left.
    fn flush(&mut self, sink: &mut TcpStream) -> bool {
        while self.start < self.waits.len() && !self.broken {
            match sink.write(&self.waits[self.start..]) {
                Ok(0) => self.on_broken(),
                Ok(count) => {
                    self.start += count;
                    self.bytes += count as u64;
                }
                Err(error) if would_wait(&error) => return false,
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(_) => self.on_broken(),
            }
        }
        // Frees the memory: only a slow receiver has a backlog.
        (self.waits, self.start) = (Vec::new(), 0);
        true
    }

    /// Sends new bytes; the rest becomes the backlog.
    fn put(&mut self, mut bytes: &[u8], sink: &mut TcpStream) {
        while !bytes.is_empty() && !self.broken {
            match sink.write(bytes) {
                Ok(0) => self.on_broken(),
                Ok(count) => {
                    bytes = &bytes[count..];
                    self.bytes += count as u64;
                }
                Err(error) if would_wait(&error) => {
                    self.waits = bytes.to_vec();
                    return;
                }
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(_) => self.on_broken(),
            }
        }
    }

    fn on_broken(&mut self) {
        (self.broken, self.over) = (true, true);
    }
}

fn would_wait(error: &io::Error) -> bool {
    error.kind() == ErrorKind::WouldBlock
}
