//! Reads the items, and on a resume matches them with the log's answers.

use super::log::{Found, Log};
use dc_items::Format;
use dc_items::hub::Event;
use dc_items::input::{Input, Piece};
use dc_items::log::{Hasher, Head};
use dc_sys::files::shown;
use nix::errno::Errno;
use nix::unistd::read;
use std::fs::File;
use std::io::{self, Seek};
use std::os::fd::{AsFd, BorrowedFd};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

const READ_BYTES: usize = 64 << 10;

/// A logged record whose items are being reread from the input, to verify their hash.
struct Replay {
    head: Head,
    answers: Vec<u8>,
    hasher: Hasher,
}

pub struct Source {
    file: File,
    name: String,
    format: Format,
    /// The length of a regular file.
    len_bytes: Option<u64>,
    read_bytes: u64,
    scratch: Vec<u8>,
    input: Input,
    log: Option<Log>,
    replay: Option<Box<Replay>>,
    /// Whether empty input is an error: a resume that is given no input must not look like a job without items.
    needs_items: bool,
}

impl Source {
    pub fn open(
        path: Option<&Path>,
        format: Format,
        log: Option<Log>,
        is_resumed: bool,
    ) -> Result<Self, String> {
        let name = path.map_or_else(|| "standard input".to_owned(), |path| shown(path).to_string());
        let opened = match path {
            // A named pipe may have no writer yet.
            Some(path) => File::options().read(true).custom_flags(nix::libc::O_NONBLOCK).open(path),
            None => io::stdin().as_fd().try_clone_to_owned().map(File::from),
        };
        let mut file = opened.map_err(|error| format!("cannot read {name}: {error}"))?;
        let len_bytes = file.metadata().ok().filter(|meta| meta.is_file()).map(|meta| meta.len());
        Ok(Self {
            len_bytes: len_bytes.map(|len| len.saturating_sub(file.stream_position().unwrap_or(0))),
            file,
            name,
            format,
            read_bytes: 0,
            scratch: vec![0; READ_BYTES],
            input: Input::new(format),
            log,
            replay: None,
            needs_items: is_resumed && path.is_none(),
        })
    }

    /// Reads once, when the descriptor is ready.
    pub fn read(&mut self) -> Result<(), String> {
        match read(&self.file, &mut self.scratch) {
            Ok(count) => {
                self.read_bytes += count as u64;
                self.input.push(&self.scratch[..count]);
                Ok(())
            }
            Err(Errno::EAGAIN | Errno::EINTR) => Ok(()),
            Err(errno) => Err(format!("cannot read {}: {}", self.name, errno.desc())),
        }
    }

    /// Estimates the total number of items; 0 if unknown.
    pub fn total(&self) -> u64 {
        let all =
            u128::from(self.input.position()) * u128::from(self.len_bytes.unwrap_or(0).max(self.read_bytes));
        all.checked_div(self.read_bytes.into()).filter(|_| self.len_bytes.is_some()).unwrap_or(0) as u64
    }

    /// Returns the next event for the dispatcher; `None` if more input must be read first.
    pub fn next(&mut self) -> Result<Option<Event<'static>>, String> {
        let position = self.input.position();
        let until = match (&self.replay, &mut self.log) {
            (Some(replay), _) => Some(replay.head.first + replay.head.count),
            (None, None) => None,
            (None, Some(log)) => match log.find(position)? {
                Found::MissingUntil(until) => until,
                Found::Record(head, answers) => {
                    self.replay = Some(Box::new(Replay { head, answers, hasher: Hasher::new() }));
                    return self.next();
                }
            },
        };
        let cut = self.input.cut(until.map_or(u64::MAX, |until| until - position));
        let piece =
            cut.map_err(|error| format!("{} {error}, at {}", self.name, self.format.name(position)))?;
        match (piece, &mut self.replay) {
            (Some(Piece::End), _) if until.is_some() || (position == 0 && self.needs_items) => {
                Err(self.changed(&format!("it ends before {}", self.format.name(position))))
            }
            (Some(Piece::Items(run)), Some(replay)) => {
                replay.hasher.update(run.bytes());
                let Some(replay) = self.replay.take_if(|_| until == Some(run.end())) else { return Ok(None) };
                let Head { first, count, hash, .. } = replay.head;
                if replay.hasher.digest() != hash {
                    let (first, last) = (self.format.name(first), self.format.name(first + count - 1));
                    let place = if count == 1 {
                        format!("at {first}")
                    } else {
                        format!("between {first} and {last}")
                    };
                    return Err(self.changed(&format!("it differs {place}")));
                }
                Ok(Some(Event::Logged { count, answers: replay.answers }))
            }
            (piece, _) => Ok(piece.map(Event::Input)),
        }
    }

    fn changed(&self, how: &str) -> String {
        let dir = self.log.as_ref().map(|log| format!(", or remove {} to start anew", shown(log.dir.path())));
        format!(
            "{} is not the input of the earlier run: {how}; give the same items{}",
            self.name,
            dir.unwrap_or_default()
        )
    }
}

impl AsFd for Source {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.file.as_fd()
    }
}
