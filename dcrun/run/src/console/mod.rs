//! The console thread, which owns stdout, stderr, the progress bar and the event file. Other threads only send it
//! commands, so a blocked reader never delays a decision.

mod event_file;
pub(crate) mod progress;
mod progress_bar;
mod streams;
mod thread;

pub(crate) use event_file::EventFile;

use dc_sys::mailbox::Mailbox;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use progress::JobProgress;
use std::io;
use std::os::fd::AsFd;
use std::os::unix::net::UnixStream;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{RecvTimeoutError, SyncSender, sync_channel};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

/// A command to the console thread. Commands run in order.
#[derive(Debug)]
enum ConsoleCommand {
    PrintMessage(String),
    PrintCounters {
        is_whole: bool,
    },
    Event(Vec<u8>),
    AttachOutput(UnixStream),
    ShowProgress(JobProgress),
    /// Write raw bytes to stdout or stderr, after all rank output received so far.
    WriteRaw {
        stderr: bool,
        bytes: Vec<u8>,
        /// Receives whether the write succeeded.
        written: SyncSender<bool>,
    },
    Finish,
}

/// A message from the console thread to its owner.
#[derive(Debug)]
pub(crate) enum ConsoleEvent {
    /// Standard output cannot be written; nothing more is written there.
    StdoutFailed(io::Error),
    /// All output of one starter is written.
    OutputEnded,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum ProgressDisplay {
    None,
    /// Print a progress line periodically.
    Lines,
    Bar,
}

#[derive(Debug)]
pub enum EventSink {
    None,
    Stderr,
    File(EventFile),
}

#[derive(Debug)]
pub(crate) struct ConsoleOptions {
    /// The number of ranks, if each line is to be prefixed with its rank.
    pub label: Option<u32>,
    /// Whether a line is held back until it is whole, however long it is.
    pub joins_long_lines: bool,
    pub redirects: crate::request::StreamRedirects,
    pub style: ProgressDisplay,
    pub events: EventSink,
    pub started_at: Instant,
}

/// Handle to the console thread.
#[derive(Debug)]
pub(crate) struct ConsoleHandle {
    commands: Mailbox<ConsoleCommand>,
    thread: JoinHandle<()>,
    has_events: bool,
    /// Whether the console was ever asked to write anything other than ranks' output.
    is_used: AtomicBool,
}

/// Lets another thread write to stdout through the console, blocking until the bytes are written.
#[derive(Clone, Debug)]
pub(crate) struct ConsoleWriter(Mailbox<ConsoleCommand>);

impl ConsoleWriter {
    /// Writes bytes to stdout or stderr through the console thread, and waits until they are written. Meanwhile calls
    /// `check` every `check_interval`, and returns its error if it fails.
    pub(crate) fn write(
        &self,
        stderr: bool,
        bytes: &[u8],
        check_interval: Duration,
        check: impl Fn() -> io::Result<()>,
    ) -> io::Result<()> {
        let (written, answer) = sync_channel(1);
        self.0.push(ConsoleCommand::WriteRaw { stderr, bytes: bytes.to_owned(), written });
        loop {
            match answer.recv_timeout(check_interval) {
                Ok(true) => return Ok(()),
                Err(RecvTimeoutError::Timeout) => check()?,
                Ok(false) | Err(RecvTimeoutError::Disconnected) => {
                    return Err(io::ErrorKind::BrokenPipe.into());
                }
            }
        }
    }
}

impl ConsoleHandle {
    /// Starts the console thread, which reports its events through the callback.
    ///
    /// # Errors
    /// If the thread or a descriptor cannot be created.
    pub(crate) fn start(
        setup: ConsoleOptions,
        on_event: impl Fn(ConsoleEvent) + Send + 'static,
    ) -> io::Result<Self> {
        let commands = Mailbox::new()?;
        let has_events = !matches!(setup.events, EventSink::None);
        let theirs = commands.clone();
        let screen = thread::ConsoleThread::new(setup, theirs, on_event);
        let thread = std::thread::Builder::new().name("console".to_owned()).spawn(move || screen.run())?;
        Ok(Self { commands, thread, has_events, is_used: AtomicBool::new(false) })
    }

    fn send_command(&self, command: ConsoleCommand) {
        self.is_used.store(true, Ordering::Relaxed);
        self.commands.push(command);
    }

    /// Prints a dcrun message.
    pub(crate) fn print_message(&self, text: impl Into<String>) {
        self.send_command(ConsoleCommand::PrintMessage(text.into()));
    }

    /// Prints the totals of the Hadoop counters that ranks have reported.
    pub(crate) fn print_counters(&self, is_whole: bool) {
        self.send_command(ConsoleCommand::PrintCounters { is_whole });
    }

    #[must_use]
    pub(crate) fn has_events(&self) -> bool {
        self.has_events
    }

    /// Writes one JSON event, which must be a whole line.
    pub(crate) fn write_event(&self, line: Vec<u8>) {
        self.send_command(ConsoleCommand::Event(line));
    }

    /// Starts showing a starter's output, after all output of the previous starter.
    pub(crate) fn attach_output(&self, output: UnixStream) {
        self.commands.push(ConsoleCommand::AttachOutput(output));
    }

    /// Returns a writer for results that are merged to stdout.
    #[must_use]
    pub(crate) fn writer(&self) -> ConsoleWriter {
        ConsoleWriter(self.commands.clone())
    }

    pub(crate) fn show_progress(&self, progress: JobProgress) {
        self.send_command(ConsoleCommand::ShowProgress(progress));
    }

    /// Flushes, removes the progress bar and ends the thread. Call this once all rank output is reported as written; if
    /// there was no other output, it does not wait. `timeout` limits the wait for a slow reader.
    pub(crate) fn finish(self, timeout: Option<Duration>) {
        if !self.is_used.load(Ordering::Relaxed) {
            return;
        }
        self.commands.push(ConsoleCommand::Finish);
        let started_at = Instant::now();
        while let Some(timeout) = timeout.filter(|_| !self.thread.is_finished()) {
            if started_at.elapsed() >= timeout {
                return;
            }
            std::thread::park_timeout(timeout / 100);
        }
        // A panic in the thread has already been printed to stderr.
        let _ = self.thread.join();
    }
}

/// Whether standard error is a terminal on which a progress bar can be drawn.
#[must_use]
pub(crate) fn can_draw_progress_bar() -> bool {
    let dumb = std::env::var_os("TERM").is_none_or(|term| term.is_empty() || term == "dumb");
    !dumb && nix::unistd::isatty(std::io::stderr()).unwrap_or(false)
}

/// Whether standard output is a pipe or a terminal whose other end is closed.
#[must_use]
pub(crate) fn is_stdout_closed() -> bool {
    let stdout = io::stdout();
    matches!(poll(&mut [PollFd::new(stdout.as_fd(), PollFlags::empty())], PollTimeout::ZERO), Ok(1))
}

/// Writes directly to stdout, for tasks that start no console.
pub(crate) fn write_stdout(bytes: &[u8]) -> io::Result<()> {
    streams::write_all(io::stdout().as_fd(), bytes)
}

/// An unbuffered [`io::Write`] for stdout.
#[derive(Debug)]
pub(crate) struct RawStdout;

impl RawStdout {
    /// Returns a buffered stdout, for many small writes.
    pub(crate) fn buffered() -> io::BufWriter<Self> {
        io::BufWriter::with_capacity(1 << 16, Self)
    }
}

impl io::Write for RawStdout {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        write_stdout(bytes).map(|()| bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
