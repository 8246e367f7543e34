//! Looks into a pipe on standard input without taking anything out of it.

use dc_model::job::OriginalStdin;
use dc_sys::hash::hash64;
use nix::fcntl::{SpliceFFlags, tee};
use nix::poll::{PollFd, PollFlags, poll};
use serde::{Deserialize, Serialize};
use std::fs::File;
use std::io::{self, IsTerminal, Read, Seek, SeekFrom};
use std::os::fd::AsFd;
use std::os::unix::fs::FileTypeExt;
use std::path::Path;

/// A pipe holds no more than this, unless its writer has enlarged it.
const PIPE_BYTES: usize = 64 << 10;

/// What is known of the input that has come through a pipe.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum PipedInput {
    /// The writer has ended without a byte, or the input is a terminal.
    Empty,
    /// Nothing has come yet. Under ssh or another program nothing ever may.
    Silent,
    /// The writer has begun, and has not ended.
    Unfinished,
    /// The hash of all of it.
    Whole(u64),
}

impl PipedInput {
    /// Describes this process's standard input, whose writer gets this long to end.
    pub(super) fn of(stdin: &OriginalStdin, timeout_ms: u16) -> Option<Self> {
        let bytes = match stdin {
            OriginalStdin::Nothing => return None,
            OriginalStdin::File { path, offset } => read_start(path, *offset).ok(),
            OriginalStdin::Stream if io::stdin().is_terminal() => return Some(Self::Empty),
            OriginalStdin::Stream if !is_stdin_a_pipe() => return Some(Self::Silent),
            OriginalStdin::Stream => match peek_piped_input(timeout_ms) {
                None if !poll_stdin(PollFlags::POLLIN, 0) => return Some(Self::Silent),
                bytes => bytes,
            },
        };
        Some(match bytes {
            Some(bytes) if bytes.is_empty() => Self::Empty,
            Some(bytes) if bytes.len() < PIPE_BYTES => Self::Whole(hash64(&bytes)),
            _ => Self::Unfinished,
        })
    }
}

fn read_start(path: &Path, offset: u64) -> io::Result<Vec<u8>> {
    let mut file = File::open(path)?;
    file.seek(SeekFrom::Start(offset))?;
    let mut bytes = Vec::new();
    file.take(PIPE_BYTES as u64).read_to_end(&mut bytes)?;
    Ok(bytes)
}

fn is_stdin_a_pipe() -> bool {
    std::fs::metadata("/dev/stdin").is_ok_and(|found| found.file_type().is_fifo())
}

/// poll(2) reports a hangup whatever events are requested.
fn poll_stdin(events: PollFlags, timeout_ms: u16) -> bool {
    poll(&mut [PollFd::new(io::stdin().as_fd(), events)], timeout_ms) == Ok(1)
}

/// The bytes of a pipe or here-document on standard input. `None` if its writer does not end in time.
pub(crate) fn peek_piped_input(timeout_ms: u16) -> Option<Vec<u8>> {
    let mut bytes = Vec::new();
    if !is_stdin_a_pipe() {
        return Some(bytes);
    }
    if !poll_stdin(PollFlags::empty(), timeout_ms) {
        return None;
    }
    let (mut reader, writer) = io::pipe().ok()?;
    tee(io::stdin(), &writer, i32::MAX as usize, SpliceFFlags::SPLICE_F_NONBLOCK).ok()?;
    drop(writer);
    reader.read_to_end(&mut bytes).ok()?;
    Some(bytes)
}
