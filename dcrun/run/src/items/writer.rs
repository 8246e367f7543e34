//! The thread that writes answers to the log and to their target, so that a slow disk or reader never blocks the
//! connections to the nodes.

use super::answer_log::AnswerLogWriter;
use super::pump::ItemPumpCommand;
use crate::console;
use crate::console::ConsoleWriter;
use crate::own_descriptor;
use dc_sys::files::{AtomicFile, escaped};
use dc_sys::mailbox::{MAILBOX_RECHECK_INTERVAL, Mailbox};
use nix::sys::stat::fstat;
use std::fs::File;
use std::io::{self, IsTerminal, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::time::{Duration, Instant};

/// How often the answer log is synced to disk. A machine crash loses at most the answers of this interval; a dcrun
/// crash loses no received answer.
const SYNC_INTERVAL: Duration = Duration::from_secs(1);

pub(crate) enum AnswerWriterCommand {
    /// Appends bytes to the answer log and to the output. `wakes` says to wake the item pump afterwards, because it is
    /// waiting for this write.
    Write {
        log: Vec<u8>,
        output: Vec<u8>,
        wakes: bool,
    },
    AnswerOutputEnd(AnswerOutputEnd),
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum AnswerOutputEnd {
    Complete,
    Partial,
    /// The logged answers may be wrong.
    Invalid,
}

#[derive(Debug)]
pub(crate) enum AnswerWriteError {
    Stdout(io::Error),
    /// The console has already reported the error.
    Console,
    Other(String),
}

fn other_write_error(error: impl ToString) -> AnswerWriteError {
    AnswerWriteError::Other(error.to_string())
}

enum AnswerSink {
    Stdout,
    /// Stdout through the console, because the console writes to the same file or terminal.
    Console(ConsoleWriter),
    Stream(PathBuf, File),
    File(AtomicFile),
}

pub(crate) struct AnswerWriter {
    pub output: Option<PathBuf>,
    pub console: ConsoleWriter,
    pub log: Option<AnswerLogWriter>,
    pub written_bytes: Arc<AtomicUsize>,
    pub pump_commands: Mailbox<ItemPumpCommand>,
}

impl AnswerSink {
    fn open(path: Option<&Path>, console: &ConsoleWriter) -> Result<Self, AnswerWriteError> {
        let Some(path) = path else {
            let id = |stat: nix::sys::stat::FileStat| (stat.st_dev, stat.st_ino);
            let is_shared =
                io::stdout().is_terminal() || fstat(io::stdout()).map(id) == fstat(io::stderr()).map(id);
            return Ok(if is_shared { Self::Console(console.clone()) } else { Self::Stdout });
        };
        if own_descriptor::resolve_descriptor(path).is_some()
            || path.metadata().is_ok_and(|meta| !meta.is_file())
        {
            let file =
                own_descriptor::open_for_writing(path).map_err(|error| write_error_for_path(path, &error))?;
            return Ok(Self::Stream(path.to_owned(), file));
        }
        AtomicFile::for_target(path).map(Self::File).map_err(other_write_error)
    }

    fn write(&mut self, bytes: &[u8]) -> Result<(), AnswerWriteError> {
        match self {
            _ if bytes.is_empty() => Ok(()),
            Self::Stdout => console::write_stdout(bytes).map_err(AnswerWriteError::Stdout),
            Self::Console(pass) => pass
                .write(false, bytes, MAILBOX_RECHECK_INTERVAL, || Ok(()))
                .map_err(|_| AnswerWriteError::Console),
            Self::Stream(path, file) => {
                file.write_all(bytes).map_err(|error| write_error_for_path(path, &error))
            }
            Self::File(file) => file.append(bytes).map_err(other_write_error),
        }
    }
}

fn write_error_for_path(path: &Path, error: &io::Error) -> AnswerWriteError {
    other_write_error(format!("cannot write {}: {error}", escaped(path)))
}

impl AnswerWriter {
    pub(crate) fn run(mut self, commands: &Receiver<AnswerWriterCommand>) {
        let ended = self.write_all(commands);
        self.pump_commands.push(ItemPumpCommand::WriterEnded(ended));
    }

    fn write_all(
        &mut self,
        commands: &Receiver<AnswerWriterCommand>,
    ) -> Result<AnswerOutputEnd, AnswerWriteError> {
        let mut target = AnswerSink::open(self.output.as_deref(), &self.console)?;
        let mut sync_at: Option<Instant> = None;
        let end = loop {
            let wait = match sync_at {
                Some(due) => due.saturating_duration_since(Instant::now()),
                None => Duration::MAX,
            };
            match commands.recv_timeout(wait) {
                Ok(AnswerWriterCommand::Write { log, output, wakes }) => {
                    if let Some(appender) = self.log.as_mut().filter(|_| !log.is_empty()) {
                        appender.append(&log).map_err(other_write_error)?;
                        sync_at.get_or_insert_with(|| Instant::now() + SYNC_INTERVAL);
                    }
                    target.write(&output)?;
                    self.written_bytes.fetch_add(log.len() + output.len(), Ordering::Relaxed);
                    if wakes {
                        self.pump_commands.push(ItemPumpCommand::Wake);
                    }
                }
                Ok(AnswerWriterCommand::AnswerOutputEnd(end)) => break end,
                Err(RecvTimeoutError::Timeout) => {}
                Err(RecvTimeoutError::Disconnected) => break AnswerOutputEnd::Partial,
            }
            if sync_at.take_if(|at| *at <= Instant::now()).is_some() {
                self.log.iter().try_for_each(AnswerLogWriter::sync).map_err(other_write_error)?;
            }
        };
        let close = |log: AnswerLogWriter| {
            if end == AnswerOutputEnd::Invalid { log.remove_all() } else { log.sync() }
        };
        self.log.take().map_or(Ok(()), close).map_err(other_write_error)?;
        if let (AnswerSink::File(file), AnswerOutputEnd::Complete) = (target, end) {
            file.commit_target().map_err(other_write_error)?;
        }
        Ok(end)
    }
}
