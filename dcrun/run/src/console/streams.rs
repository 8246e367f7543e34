//! Buffers dcrun's standard output and standard error into few, large writes. Their order is kept even if both are the
//! same file.

use dc_model::wire::OutputFrame;
use dc_starter::stdio::label::LineCursor;
use dc_starter::stdio::long_lines::LongLines;
use nix::errno::Errno;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::stat::fstat;
use std::io;
use std::os::fd::{AsFd, BorrowedFd};

/// An unterminated last line up to this length is held back while the progress bar is drawn.
const PARTIAL_LINE_BYTES_MAX: usize = 256 << 10;
/// A buffer of this length is written at once. Only a long line makes it grow so far.
const BUFFER_BYTES_MAX: usize = 1 << 20;

#[derive(Debug)]
pub(crate) struct ConsoleStreams {
    out: BufferedStdStream,
    err: BufferedStdStream,
    /// Whether stdout and stderr are the same file. Then one descriptor is used for both, to keep the order.
    is_same_file: bool,
    /// Width of the rank label before each line; `None` for no label.
    label: Option<usize>,
    /// The first failure to write standard output, until it is taken.
    failure: Option<io::Error>,
    /// `None` if the pieces of a long line are passed on as they come.
    long_lines: Option<LongLines>,
    pub hadoop_counters: crate::map::counters::HadoopCounters,
}

#[derive(Debug)]
struct BufferedStdStream {
    fd: BorrowedFd<'static>,
    terminal: bool,
    buffer: Vec<u8>,
    cursor: LineCursor,
    closed: bool,
}

impl ConsoleStreams {
    #[must_use]
    pub(crate) fn new(out: BorrowedFd<'static>, err: BorrowedFd<'static>, label: Option<usize>) -> Self {
        let file = |fd: BorrowedFd<'_>| fstat(fd).ok().map(|stat| (stat.st_dev, stat.st_ino));
        let is_same_file = file(out).is_some() && file(out) == file(err);
        let failure = None;
        Self {
            out: BufferedStdStream::new(out),
            err: BufferedStdStream::new(err),
            is_same_file,
            label,
            failure,
            long_lines: None,
            hadoop_counters: Default::default(),
        }
    }

    pub(crate) fn join_long_lines(&mut self) {
        self.long_lines = Some(LongLines::default());
    }

    /// Appends a piece of a rank's output, once its line is whole.
    pub(crate) fn push_rank_output(&mut self, piece: &OutputFrame) {
        let Some(mut long_lines) = self.long_lines.take() else { return self.append(piece) };
        let pushed = long_lines.keep_if_unfinished(piece).and_then(|is_kept| {
            if is_kept {
                return Ok(());
            }
            long_lines.complete(piece, |piece| {
                self.append(piece);
                Ok(())
            })
        });
        match pushed {
            Ok(()) => self.long_lines = Some(long_lines),
            Err(error) => _ = self.failure.get_or_insert(error),
        }
    }

    /// Appends the lines whose streams have broken off, as with a lost node.
    pub(crate) fn end_long_lines(&mut self) {
        for end in self.long_lines.as_ref().map(LongLines::missing_ends).unwrap_or_default() {
            self.push_rank_output(&end);
        }
    }

    fn append(&mut self, piece: &OutputFrame) {
        let label = self.label;
        let (buffer, cursor) = self.buffer_for(piece.is_stderr);
        match label {
            Some(width) => cursor.append_labelled(buffer, piece, width),
            None => cursor.append_plain(buffer, piece),
        }
        if buffer.len() > BUFFER_BYTES_MAX {
            self.flush(false);
        }
    }

    /// Appends raw bytes that are not rank output.
    pub(crate) fn push_raw(&mut self, is_stderr: bool, bytes: Vec<u8>) {
        let (buffer, cursor) = self.buffer_for(is_stderr);
        let (subtask, attempt, rank) = Default::default();
        cursor.append_plain(buffer, &OutputFrame { subtask, attempt, rank, is_stderr, is_last: true, bytes });
    }

    /// Whether the stream is still writable.
    #[must_use]
    pub(crate) fn is_open(&self, stderr: bool) -> bool {
        let stream = if stderr && !self.is_same_file { &self.err } else { &self.out };
        !stream.closed
    }

    /// Appends dcrun's messages to standard error.
    pub(crate) fn push_messages(&mut self, write: impl FnOnce(&mut Vec<u8>)) {
        let (buffer, cursor) = self.buffer_for(true);
        cursor.terminate_line(buffer);
        write(buffer);
    }

    /// Returns the buffer and cursor for stdout or stderr.
    fn buffer_for(&mut self, stderr: bool) -> (&mut Vec<u8>, &mut LineCursor) {
        let stream = if stderr && !self.is_same_file { &mut self.err } else { &mut self.out };
        (&mut stream.buffer, &mut stream.cursor)
    }

    /// Whether any queued output goes to a terminal.
    #[must_use]
    pub(crate) fn has_terminal_output(&self) -> bool {
        [&self.out, &self.err].iter().any(|stream| stream.terminal && !stream.buffer.is_empty())
    }

    /// Writes all queued output. While `bar` is drawn, an unterminated last line is held back from the terminal.
    pub(crate) fn flush(&mut self, bar: bool) {
        for i in 0..2 {
            let stream = if i == 0 { &mut self.out } else { &mut self.err };
            let held = if bar && stream.terminal { stream.partial_line_len() } else { 0 };
            let result = stream.write(held);
            // Failures of standard error are ignored.
            if let (Err(error), true) = (result, i == 0) {
                self.failure.get_or_insert(error);
            }
        }
    }

    /// Takes the error that closed stdout. It is returned only once.
    pub(crate) fn take_failure(&mut self) -> Option<io::Error> {
        self.failure.take()
    }
}

impl BufferedStdStream {
    fn new(fd: BorrowedFd<'static>) -> Self {
        let terminal = nix::unistd::isatty(fd).unwrap_or(false);
        Self { fd, terminal, buffer: Vec::new(), cursor: LineCursor::default(), closed: false }
    }

    /// Length of the last line, if it is unterminated.
    fn partial_line_len(&self) -> usize {
        let open = self.buffer.iter().rev().take_while(|b| **b != b'\n').count();
        if open <= PARTIAL_LINE_BYTES_MAX { open } else { 0 }
    }

    /// Writes the buffered output except for its last `held` bytes.
    fn write(&mut self, held: usize) -> io::Result<()> {
        let len = self.buffer.len() - held;
        if len == 0 {
            return Ok(());
        }
        let result = if self.closed { Ok(()) } else { write_all(self.fd, &self.buffer[..len]) };
        self.buffer.drain(..len);
        self.closed |= result.is_err();
        result
    }
}

/// Writes all bytes, even if another process made the descriptor non-blocking.
pub(crate) fn write_all(fd: BorrowedFd<'_>, mut bytes: &[u8]) -> io::Result<()> {
    while !bytes.is_empty() {
        match nix::unistd::write(fd, bytes) {
            Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
            Ok(n) => bytes = bytes.get(n..).unwrap_or_default(),
            Err(Errno::EINTR) => {}
            Err(Errno::EAGAIN) => {
                let _ = poll(&mut [PollFd::new(fd.as_fd(), PollFlags::POLLOUT)], PollTimeout::NONE);
            }
            Err(errno) => return Err(errno.into()),
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use dc_model::{Attempt, Rank, SubtaskId};
    use std::fs::File;
    use std::io::Read;
    use std::os::fd::OwnedFd;

    fn leaked(fd: OwnedFd) -> BorrowedFd<'static> {
        let leaked: &'static OwnedFd = Box::leak(Box::new(fd));
        leaked.as_fd()
    }

    fn piece(rank: u32, is_stderr: bool, bytes: &[u8]) -> OutputFrame {
        let (subtask, attempt) = (SubtaskId(rank), Attempt(1));
        OutputFrame { subtask, attempt, rank: Rank(rank), is_stderr, is_last: true, bytes: bytes.to_vec() }
    }

    fn read(pipe: OwnedFd, len: usize) -> String {
        let mut bytes = vec![0; len];
        File::from(pipe).read_exact(&mut bytes).unwrap();
        String::from_utf8(bytes).unwrap()
    }

    #[test]
    fn shared_file_keeps_order_and_messages_start_a_line() {
        let (read_end, write_end) = nix::unistd::pipe().unwrap();
        let other = write_end.try_clone().unwrap();
        let mut streams = ConsoleStreams::new(leaked(write_end), leaked(other), Some(1));
        streams.push_rank_output(&piece(0, false, b"a\nb"));
        streams.push_rank_output(&piece(1, true, b"c\n"));
        streams.push_rank_output(&piece(2, false, b"d"));
        streams.push_messages(|out| out.extend_from_slice(b"dcrun: e\n"));
        streams.flush(false);
        let want = "0: a\n0: b\n1: c\n2: d\ndcrun: e\n";
        assert_eq!(read(read_end, want.len()), want);
    }

    #[test]
    fn broken_pipe_is_reported_once_and_only_for_stdout() {
        let (out_read, out) = nix::unistd::pipe().unwrap();
        let (err_read, err) = nix::unistd::pipe().unwrap();
        let mut streams = ConsoleStreams::new(leaked(out), leaked(err), None);
        drop(err_read);
        streams.push_rank_output(&piece(0, true, b"x\n"));
        streams.flush(false);
        assert!(streams.take_failure().is_none());
        drop(out_read);
        for _ in 0..2 {
            streams.push_rank_output(&piece(0, false, b"x\n"));
            streams.flush(false);
        }
        assert_eq!(streams.take_failure().map(|e| e.kind()), Some(io::ErrorKind::BrokenPipe));
        assert!(streams.take_failure().is_none());
    }

    #[test]
    fn binary_output_is_unchanged() {
        let (read_end, out) = nix::unistd::pipe().unwrap();
        let null = File::options().write(true).open("/dev/null").unwrap();
        let mut streams = ConsoleStreams::new(leaked(out), leaked(null.into()), None);
        streams.push_rank_output(&piece(0, false, b"a\0\xffb"));
        streams.flush(false);
        let mut bytes = [0; 4];
        File::from(read_end).read_exact(&mut bytes).unwrap();
        assert_eq!(&bytes, b"a\0\xffb");
    }
}
