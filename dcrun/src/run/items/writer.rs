//! The thread that writes answers to the log and to their target, so that a slow disk or reader never blocks the
//! connections to the nodes.

use super::log::Appender;
use super::pump::Order;
use crate::run::own_stream;
use crate::run::ui::console;
use crate::run::ui::console::Pass;
use dc_client::mailbox::{LOOK_AGAIN, Mailbox};
use dc_sys::files::{NewFile, shown};
use nix::sys::stat::fstat;
use std::fs::File;
use std::io::{self, IsTerminal, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::time::{Duration, Instant};

/// Sync interval of the answer log. A machine crash loses at most this much; a dcrun crash loses no received answer.
const SYNC_AFTER: Duration = Duration::from_secs(1);

pub enum Work {
    /// `wakes`: wake the pump, which is waiting for this write.
    Write {
        log: Vec<u8>,
        output: Vec<u8>,
        wakes: bool,
    },
    End(End),
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum End {
    Whole,
    Partial,
    /// The logged answers may be wrong.
    Void,
}

#[derive(Debug)]
pub enum Failure {
    Stdout(io::Error),
    /// The console has already reported the error.
    Console,
    Other(String),
}

fn other(error: impl ToString) -> Failure {
    Failure::Other(error.to_string())
}

enum Target {
    Stdout,
    /// Stdout through the console, because the console writes to the same file or terminal.
    Console(Pass),
    Stream(PathBuf, File),
    File(NewFile),
}

pub struct Writer {
    pub output: Option<PathBuf>,
    pub console: Pass,
    pub log: Option<Appender>,
    pub written_bytes: Arc<AtomicUsize>,
    pub orders: Mailbox<Order>,
}

impl Target {
    fn open(path: Option<&Path>, console: &Pass) -> Result<Self, Failure> {
        let Some(path) = path else {
            let id = |stat: nix::sys::stat::FileStat| (stat.st_dev, stat.st_ino);
            let is_shared =
                io::stdout().is_terminal() || fstat(io::stdout()).map(id) == fstat(io::stderr()).map(id);
            return Ok(if is_shared { Self::Console(console.clone()) } else { Self::Stdout });
        };
        if own_stream::number(path).is_some() || path.metadata().is_ok_and(|meta| !meta.is_file()) {
            let file = own_stream::create(path).map_err(|error| cannot_write(path, &error))?;
            return Ok(Self::Stream(path.to_owned(), file));
        }
        NewFile::at_target(path).map(Self::File).map_err(other)
    }

    fn write(&mut self, bytes: &[u8]) -> Result<(), Failure> {
        match self {
            _ if bytes.is_empty() => Ok(()),
            Self::Stdout => console::write_stdout(bytes).map_err(Failure::Stdout),
            Self::Console(pass) => {
                pass.write(false, bytes, LOOK_AGAIN, || Ok(())).map_err(|_| Failure::Console)
            }
            Self::Stream(path, file) => file.write_all(bytes).map_err(|error| cannot_write(path, &error)),
            Self::File(file) => file.append(bytes).map_err(other),
        }
    }
}

fn cannot_write(path: &Path, error: &io::Error) -> Failure {
    other(format!("cannot write {}: {error}", shown(path)))
}

impl Writer {
    pub fn run(mut self, works: &Receiver<Work>) {
        let ended = self.write_all(works);
        self.orders.push(Order::Written(ended));
    }

    fn write_all(&mut self, works: &Receiver<Work>) -> Result<End, Failure> {
        let mut target = Target::open(self.output.as_deref(), &self.console)?;
        let mut sync_at: Option<Instant> = None;
        let end = loop {
            let wait = sync_at.map_or(Duration::MAX, |at| at.saturating_duration_since(Instant::now()));
            match works.recv_timeout(wait) {
                Ok(Work::Write { log, output, wakes }) => {
                    if let Some(appender) = self.log.as_mut().filter(|_| !log.is_empty()) {
                        appender.append(&log).map_err(other)?;
                        sync_at.get_or_insert_with(|| Instant::now() + SYNC_AFTER);
                    }
                    target.write(&output)?;
                    self.written_bytes.fetch_add(log.len() + output.len(), Ordering::Relaxed);
                    if wakes {
                        self.orders.push(Order::Wake);
                    }
                }
                Ok(Work::End(end)) => break end,
                Err(RecvTimeoutError::Timeout) => {}
                Err(RecvTimeoutError::Disconnected) => break End::Partial,
            }
            if sync_at.take_if(|at| *at <= Instant::now()).is_some() {
                self.log.iter().try_for_each(Appender::sync).map_err(other)?;
            }
        };
        let close = |log: Appender| if end == End::Void { log.remove_all() } else { log.sync() };
        self.log.take().map_or(Ok(()), close).map_err(other)?;
        if let (Target::File(file), End::Whole) = (target, end) {
            file.commit_target().map_err(other)?;
        }
        Ok(end)
    }
}
