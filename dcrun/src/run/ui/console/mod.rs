//! All that dcrun shows: one thread owns standard output, standard error, the bar and the event file. Other
//! threads only put commands into its mailbox, so that a blocked reader never delays a decision.

mod bar;
mod event_file;
mod screen;
mod streams;

pub use event_file::EventFile;

use super::show::progress::Progress;
use dc_client::mailbox::Mailbox;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use std::io;
use std::os::fd::AsFd;
use std::os::unix::net::UnixStream;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{RecvTimeoutError, SyncSender, sync_channel};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

/// Commands to the console, in order.
#[derive(Debug)]
enum Command {
    Say(String),
    Event(Vec<u8>),
    Attach(UnixStream),
    Show(Progress),
    /// Bytes for standard output or standard error as they are, after all that ranks have written so far.
    Pass {
        stderr: bool,
        bytes: Vec<u8>,
        /// Told whether they were written.
        written: SyncSender<bool>,
    },
    Finish,
}

/// Messages of the console to its owner.
#[derive(Debug)]
pub enum Told {
    /// Standard output cannot be written; nothing more is written there.
    StdoutFailed(io::Error),
    /// All output of one starter is written.
    OutputEnded,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Style {
    None,
    /// A line from time to time.
    Lines,
    Bar,
}

#[derive(Debug)]
pub enum Events {
    None,
    Stderr,
    File(EventFile),
}

/// How a console is set up.
#[derive(Debug)]
pub struct Setup {
    /// Put the rank before each line: the number of ranks.
    pub label: Option<u32>,
    pub style: Style,
    pub events: Events,
    pub began: Instant,
}

/// The handle on the console's thread.
#[derive(Debug)]
pub struct Console {
    commands: Mailbox<Command>,
    thread: JoinHandle<()>,
    has_events: bool,
    /// Whether anything but ranks' output was ever written.
    is_used: AtomicBool,
}

/// Lets another thread write to standard output; it blocks until its bytes are written.
#[derive(Clone, Debug)]
pub struct Pass(Mailbox<Command>);

impl Pass {
    /// Writes the bytes. While it waits, it asks every `look` whether that is still wanted.
    pub fn write(
        &self,
        stderr: bool,
        bytes: &[u8],
        look: Duration,
        check: impl Fn() -> io::Result<()>,
    ) -> io::Result<()> {
        let (written, answer) = sync_channel(1);
        self.0.push(Command::Pass { stderr, bytes: bytes.to_owned(), written });
        loop {
            match answer.recv_timeout(look) {
                Ok(true) => return Ok(()),
                Err(RecvTimeoutError::Timeout) => check()?,
                Ok(false) | Err(RecvTimeoutError::Disconnected) => {
                    return Err(io::ErrorKind::BrokenPipe.into());
                }
            }
        }
    }
}

impl Console {
    /// Starts the thread; `told` is called from it.
    ///
    /// # Errors
    /// When there is no thread or descriptor to be had.
    pub fn start(setup: Setup, told: impl Fn(Told) + Send + 'static) -> io::Result<Self> {
        let commands = Mailbox::new()?;
        let has_events = !matches!(setup.events, Events::None);
        let theirs = commands.clone();
        let screen = screen::Screen::new(setup, theirs, told);
        let thread = std::thread::Builder::new().name("console".to_owned()).spawn(move || screen.run())?;
        Ok(Self { commands, thread, has_events, is_used: AtomicBool::new(false) })
    }

    fn ask(&self, command: Command) {
        self.is_used.store(true, Ordering::Relaxed);
        self.commands.push(command);
    }

    /// Writes messages of dcrun's own.
    pub fn say(&self, text: impl Into<String>) {
        self.ask(Command::Say(text.into()));
    }

    #[must_use]
    pub fn has_events(&self) -> bool {
        self.has_events
    }

    /// Writes one event: a whole line.
    pub fn event(&self, line: Vec<u8>) {
        self.ask(Command::Event(line));
    }

    /// Shows a starter's output from here on, after all output of the previous one.
    pub fn attach(&self, output: UnixStream) {
        self.commands.push(Command::Attach(output));
    }

    /// Access to standard output, for results that are merged into it.
    #[must_use]
    pub fn pass(&self) -> Pass {
        Pass(self.commands.clone())
    }

    /// Shows how far the job is.
    pub fn show(&self, progress: Progress) {
        self.ask(Command::Show(progress));
    }

    /// Writes what is left, removes the bar, and ends the thread. To be called when all output is reported as
    /// written: if there was nothing else, this does not wait. With `patience`, it waits no longer for a reader.
    pub fn finish(self, patience: Option<Duration>) {
        if !self.is_used.load(Ordering::Relaxed) {
            return;
        }
        self.commands.push(Command::Finish);
        let began = Instant::now();
        while let Some(patience) = patience.filter(|_| !self.thread.is_finished()) {
            if began.elapsed() >= patience {
                return;
            }
            std::thread::park_timeout(patience / 100);
        }
        // A panic there has been told on standard error already.
        let _ = self.thread.join();
    }
}

/// Whether standard error is a terminal that a bar can be drawn on.
#[must_use]
pub fn can_draw() -> bool {
    let dumb = std::env::var_os("TERM").is_none_or(|term| term.is_empty() || term == "dumb");
    !dumb && nix::unistd::isatty(std::io::stderr()).unwrap_or(false)
}

/// Whether standard output is a pipe or a terminal whose other end is closed.
#[must_use]
pub fn is_stdout_gone() -> bool {
    let stdout = io::stdout();
    matches!(poll(&mut [PollFd::new(stdout.as_fd(), PollFlags::empty())], PollTimeout::ZERO), Ok(1))
}

/// Writes to standard output at once, where no console is started.
pub fn write_stdout(bytes: &[u8]) -> io::Result<()> {
    streams::write_all(io::stdout().as_fd(), bytes)
}

/// Standard output for [`io::Write`].
#[derive(Debug)]
pub struct Stdout;

impl Stdout {
    /// For many small pieces.
    pub fn pieces() -> io::BufWriter<Self> {
        io::BufWriter::with_capacity(1 << 16, Self)
    }
}

impl io::Write for Stdout {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        write_stdout(bytes).map(|()| bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
