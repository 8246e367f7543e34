//! Merges into targets that are no regular files: dcrun's standard output, after the ranks' output, a named
//! pipe, a device. Nothing is replaced, and a stopped job does not wait for a reader.

use super::exec::MergeStopper;
use crate::console::ConsoleWriter;
use crate::own_descriptor;
use nix::errno::Errno;
use nix::libc;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use std::fs::File;
use std::io::{self, ErrorKind, Write};
use std::os::fd::AsFd;
use std::os::unix::fs::{FileTypeExt, OpenOptionsExt};
use std::path::Path;
use std::time::Duration;

/// How often a wait for a pipe is interrupted to check whether the job is stopped.
const STOP_POLL_INTERVAL: Duration = Duration::from_millis(100);

#[derive(Debug)]
pub(crate) struct MergeOutputStream<'a> {
    sink: MergeStreamSink<'a>,
    stopper: &'a MergeStopper,
}

#[derive(Debug)]
enum MergeStreamSink<'a> {
    Console(&'a ConsoleWriter, bool),
    File(File),
}

/// Opens `path` if it names a stream. Returns `None` for a regular or missing file.
///
/// # Errors
/// If the stream cannot be opened, or the job is stopped before it has a reader.
pub(crate) fn open_output_stream<'a>(
    path: &Path,
    console: &'a ConsoleWriter,
    stopper: &'a MergeStopper,
) -> io::Result<Option<MergeOutputStream<'a>>> {
    let sink = match own_descriptor::resolve_descriptor(path) {
        Some(number @ (1 | 2)) => MergeStreamSink::Console(console, number == 2),
        _ if is_stream(path) => MergeStreamSink::File(open_when_reader_present(path, stopper)?),
        _ => return Ok(None),
    };
    Ok(Some(MergeOutputStream { sink, stopper }))
}

/// Whether a path names a descriptor of this process, a named pipe or a device.
pub(crate) fn is_stream(path: &Path) -> bool {
    let kind = path.metadata().map(|found| found.file_type());
    own_descriptor::resolve_descriptor(path).is_some()
        || matches!(kind, Ok(kind) if kind.is_fifo() || kind.is_char_device())
}

/// Opens a stream for writing. While a named pipe has no reader, retries until the job is stopped.
fn open_when_reader_present(path: &Path, stopper: &MergeStopper) -> io::Result<File> {
    loop {
        dc_sys::files::shared::follow_trusted(path)?;
        let flags = libc::O_NONBLOCK | libc::O_NOCTTY;
        match File::options().append(true).custom_flags(flags).open(path) {
            Err(error) if error.raw_os_error() == Some(libc::ENXIO) => {
                std::thread::park_timeout(STOP_POLL_INTERVAL);
                fail_if_stopped(stopper)?;
            }
            opened => return opened,
        }
    }
}

fn fail_if_stopped(stopper: &MergeStopper) -> io::Result<()> {
    if stopper.is_stopped() { Err(io::Error::other("the job is stopped")) } else { Ok(()) }
}

impl Write for MergeOutputStream<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let file = match &mut self.sink {
            MergeStreamSink::Console(console, stderr) => {
                return console
                    .write(*stderr, bytes, STOP_POLL_INTERVAL, || fail_if_stopped(self.stopper))
                    .map(|()| bytes.len());
            }
            MergeStreamSink::File(file) => file,
        };
        loop {
            match nix::unistd::write(&*file, bytes) {
                Err(Errno::EAGAIN) => {
                    let timeout = PollTimeout::try_from(STOP_POLL_INTERVAL).unwrap_or(PollTimeout::ZERO);
                    // The next write shows whether the pipe is ready.
                    let _ = poll(&mut [PollFd::new(file.as_fd(), PollFlags::POLLOUT)], timeout);
                    fail_if_stopped(self.stopper)?;
                }
                Err(Errno::EPIPE) => return Err(ErrorKind::BrokenPipe.into()),
                written => return Ok(written?),
            }
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
