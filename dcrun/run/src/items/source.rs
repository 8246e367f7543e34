//! Reads the input of `--items`, and on a resume matches the items with the answers in the answer log.

use super::answer_log::{AnswerLog, AnswerLookup};
use dc_items::ItemFormat;
use dc_items::dispatcher::ItemDispatcherEvent;
use dc_items::input::{ItemInputChunk, ItemInputParser};
use dc_items::log::{AnswerRecordHeader, Hasher};
use dc_sys::files::escaped;
use nix::errno::Errno;
use nix::unistd::read;
use std::fs::File;
use std::io::{self, Seek};
use std::os::fd::{AsFd, BorrowedFd};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

const READ_BUFFER_BYTES: usize = 64 << 10;

/// An answer log record whose items are being reread from the input, to verify their hash.
struct ReplayedAnswers {
    head: AnswerRecordHeader,
    answers: Vec<u8>,
    hasher: Hasher,
}

pub(crate) struct ItemReader {
    file: File,
    name: String,
    format: ItemFormat,
    /// The length of the input, if it is a regular file.
    len_bytes: Option<u64>,
    read_bytes: u64,
    scratch: Vec<u8>,
    input: ItemInputParser,
    log: Option<AnswerLog>,
    replay: Option<Box<ReplayedAnswers>>,
    /// Whether empty input is an error: a resume that is given no input must not look like a job without items.
    needs_items: bool,
}

impl ItemReader {
    pub(crate) fn open(
        path: Option<&Path>,
        format: ItemFormat,
        log: Option<AnswerLog>,
        is_resumed: bool,
    ) -> Result<Self, String> {
        let name = match path {
            Some(path) => escaped(path).to_string(),
            None => "standard input".to_owned(),
        };
        let opened = match path {
            // A named pipe may have no writer yet.
            Some(path) => dc_sys::files::open_after_lease(|| {
                File::options().read(true).custom_flags(nix::libc::O_NONBLOCK).open(path)
            }),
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
            scratch: vec![0; READ_BUFFER_BYTES],
            input: ItemInputParser::new(format),
            log,
            replay: None,
            needs_items: is_resumed && path.is_none(),
        })
    }

    /// Reads from the item input once. Call it when the descriptor is readable.
    pub(crate) fn read(&mut self) -> Result<(), String> {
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
    pub(crate) fn estimated_total(&self) -> u64 {
        let all = u128::from(self.input.next_item_number())
            * u128::from(self.len_bytes.unwrap_or(0).max(self.read_bytes));
        all.checked_div(self.read_bytes.into()).filter(|_| self.len_bytes.is_some()).unwrap_or(0) as u64
    }

    /// Returns the next event for the dispatcher; `None` if more input must be read first.
    pub(crate) fn next(&mut self) -> Result<Option<ItemDispatcherEvent<'static>>, String> {
        let position = self.input.next_item_number();
        let until = match (&self.replay, &mut self.log) {
            (Some(replay), _) => Some(replay.head.first + replay.head.count),
            (None, None) => None,
            (None, Some(log)) => match log.find(position)? {
                AnswerLookup::MissingUntil(until) => until,
                AnswerLookup::Record(head, answers) => {
                    self.replay = Some(Box::new(ReplayedAnswers { head, answers, hasher: Hasher::new() }));
                    return self.next();
                }
            },
        };
        let items_max = match until {
            Some(until) => until - position,
            None => u64::MAX,
        };
        let cut = self.input.next_chunk(items_max);
        let piece =
            cut.map_err(|error| format!("{} {error}, at {}", self.name, self.format.item_name(position)))?;
        match (piece, &mut self.replay) {
            (Some(ItemInputChunk::End), _) if until.is_some() || (position == 0 && self.needs_items) => {
                Err(self
                    .input_changed_message(&format!("it ends before {}", self.format.item_name(position))))
            }
            (Some(ItemInputChunk::Items(run)), Some(replay)) => {
                replay.hasher.update(run.bytes());
                let Some(replay) = self.replay.take_if(|_| until == Some(run.end())) else { return Ok(None) };
                let AnswerRecordHeader { first, count, hash, .. } = replay.head;
                if replay.hasher.digest() != hash {
                    let last = self.format.item_name(first + count - 1);
                    let first = self.format.item_name(first);
                    let place = if count == 1 {
                        format!("at {first}")
                    } else {
                        format!("between {first} and {last}")
                    };
                    return Err(self.input_changed_message(&format!("it differs {place}")));
                }
                Ok(Some(ItemDispatcherEvent::Logged { count, answers: replay.answers }))
            }
            (piece, _) => Ok(piece.map(ItemDispatcherEvent::Input)),
        }
    }

    fn input_changed_message(&self, how: &str) -> String {
        let dir =
            self.log.as_ref().map(|log| format!(", or remove {} to start anew", escaped(log.dir.path())));
        format!(
            "{} is not the input of the earlier run: {how}; give the same items{}",
            self.name,
            dir.unwrap_or_default()
        )
    }
}

impl AsFd for ItemReader {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.file.as_fd()
    }
}
