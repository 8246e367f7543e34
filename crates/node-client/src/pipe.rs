//! The two ends of a stream that crosses a [`crate::blocking::BlockingConn`] one piece at a time. A piece is read only
//! after the previous one was written at the other end, so a slow reader never blocks the connection.

use crate::blocking::AwaitedFd;
use nix::errno::Errno;
use nix::libc::PIPE_BUF;
use nix::poll::PollFlags;
use nix::unistd::{read, write};
use std::os::fd::{AsFd, OwnedFd};

const PIECE_BYTES: usize = 64 << 10;

/// The local descriptor from which a forwarded standard stream is read. Closed at end of file.
#[derive(Debug)]
pub struct PipeReadEnd(pub Option<OwnedFd>);

impl PipeReadEnd {
    /// The descriptor to poll for reading, if `is_free`: no chunk of this stream is in flight.
    #[must_use]
    pub fn poll_interest(&self, is_free: bool) -> AwaitedFd<'_> {
        self.0.as_ref().filter(|_| is_free).map(|fd| (fd.as_fd(), PollFlags::POLLIN))
    }

    /// Reads the stream's next chunk, once the descriptor is ready. An empty chunk marks the end of file.
    pub fn read(&mut self) -> Option<Vec<u8>> {
        let mut piece = vec![0; PIECE_BYTES];
        let count = match read(self.0.as_ref()?, &mut piece) {
            Err(Errno::EAGAIN | Errno::EINTR) => return None,
            count => count.unwrap_or(0),
        };
        if count == 0 {
            self.0 = None;
        }
        piece.truncate(count);
        Some(piece)
    }
}

/// The local descriptor to which a forwarded standard stream is written, with the chunk being written.
#[derive(Debug)]
pub struct PipeWriteEnd {
    fd: Option<OwnedFd>,
    piece: Vec<u8>,
    written: usize,
}

impl PipeWriteEnd {
    #[must_use]
    pub fn new(fd: Option<OwnedFd>) -> Self {
        Self { fd, piece: Vec::new(), written: 0 }
    }

    /// Sets the next chunk to write; an empty one closes the descriptor.
    pub fn set_next_piece(&mut self, piece: Vec<u8>) {
        if piece.is_empty() {
            self.fd = None;
        }
        (self.piece, self.written) = (piece, 0);
    }

    #[must_use]
    pub fn poll_interest(&self) -> AwaitedFd<'_> {
        self.fd
            .as_ref()
            .filter(|_| self.written < self.piece.len())
            .map(|fd| (fd.as_fd(), PollFlags::POLLOUT))
    }

    /// Writes as much as a descriptor that is ready takes without blocking. Returns whether the piece is written.
    ///
    /// # Errors
    /// When the write fails: the descriptor is closed.
    pub fn write(&mut self) -> nix::Result<bool> {
        let (Some(fd), rest) = (&self.fd, &self.piece[self.written..]) else { return Ok(false) };
        match write(fd, &rest[..rest.len().min(PIPE_BUF)]) {
            Ok(count) => self.written += count,
            Err(Errno::EAGAIN | Errno::EINTR) => {}
            Err(errno) => {
                self.fd = None;
                return Err(errno);
            }
        }
        Ok(self.written == self.piece.len())
    }
}
