//! The console thread's loop: reads commands and rank output, and writes them out.

use super::bar::Bar;
use super::streams::Streams;
use super::{Command, Events, Setup, Style, Told};
use crate::run::ui::events;
use crate::run::ui::events::Event;
use crate::run::ui::show::progress::Progress;
use crate::words;
use dc_cli::times::Now;
use dc_client::mailbox::Mailbox;
use dc_model::wire::{FrameBuffer, Output};
use dc_starter::label;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use std::collections::VecDeque;
use std::io::{ErrorKind, Read};
use std::os::fd::{AsFd, BorrowedFd};
use std::os::unix::net::UnixStream;
use std::sync::mpsc::SyncSender;
use std::time::{Duration, Instant};

const READ_BYTES: usize = 256 << 10;
/// Messages have no timestamp during the first minute.
const UNSTAMPED: Duration = Duration::from_secs(60);

pub struct Screen<F> {
    commands: Mailbox<Command>,
    told: F,
    streams: Streams,
    style: Style,
    bar: Option<Bar>,
    events: Events,
    began: Instant,
    /// Whether messages have timestamps, because they go to a file or a mail and are read later.
    has_stamps: bool,
    /// Starters' outputs, the oldest first; only the first one is read.
    sources: VecDeque<Source>,
}

struct Source {
    socket: UnixStream,
    frames: FrameBuffer,
}

impl<F: Fn(Told)> Screen<F> {
    pub(super) fn new(setup: Setup, commands: Mailbox<Command>, told: F) -> Self {
        let (out, err): (BorrowedFd<'static>, BorrowedFd<'static>) = stdio();
        Self {
            commands,
            told,
            streams: Streams::new(out, err, setup.label.map(label::width)),
            style: setup.style,
            bar: None,
            events: setup.events,
            began: setup.began,
            has_stamps: !super::can_draw(),
            sources: VecDeque::new(),
        }
    }

    pub(super) fn run(mut self) {
        let mut commands = Vec::new();
        let mut buffer = vec![0; READ_BYTES];
        loop {
            self.wait();
            self.commands.drain(&mut commands);
            let mut finish = false;
            for command in commands.drain(..) {
                finish |= self.on_command(command, &mut buffer);
            }
            let ended = self.read(&mut buffer);
            if finish {
                self.bar.take().iter().for_each(Bar::clear);
            }
            self.flush();
            if ended {
                (self.told)(Told::OutputEnded);
            }
            if finish {
                self.flush_events(true);
                return;
            }
        }
    }

    /// Queues a dcrun message after the rank output.
    fn say(&mut self, text: &str) {
        if matches!(self.events, Events::Stderr) {
            let t_ns = self.t_ns();
            return self.streams.lines(|out| words::append_events(out, text, t_ns));
        }
        let stamp = if self.has_stamps { stamp(self.began.elapsed(), &Now::here()) } else { String::new() };
        self.streams.lines(|out| words::append(out, text, &stamp));
    }

    /// The timestamp for an event created by this thread.
    fn t_ns(&self) -> Option<u64> {
        u64::try_from(self.began.elapsed().as_nanos()).ok()
    }

    /// Writes raw bytes after all rank output that has arrived.
    fn pass(&mut self, stderr: bool, bytes: Vec<u8>, written: &SyncSender<bool>, buffer: &mut [u8]) {
        while self.is_ready() {
            if self.read(buffer) {
                (self.told)(Told::OutputEnded);
            }
        }
        self.streams.pass(stderr, bytes);
        self.flush();
        // The sender may have stopped waiting.
        let _ = written.send(self.streams.is_open(stderr));
    }

    fn wait(&self) {
        let mut fds = vec![PollFd::new(self.commands.as_fd(), PollFlags::POLLIN)];
        fds.extend(self.sources.front().map(|source| PollFd::new(source.socket.as_fd(), PollFlags::POLLIN)));
        if let Events::File(file) = &self.events {
            fds.extend(file.waits().map(|fd| PollFd::new(fd, PollFlags::POLLOUT)));
        }
        // Errors such as EINTR are ignored: readiness is checked below.
        let _ = poll(&mut fds, dc_client::mailbox::look_again());
    }

    /// Runs a command. Returns true if it was `Finish`.
    fn on_command(&mut self, command: Command, buffer: &mut [u8]) -> bool {
        match command {
            Command::Say(text) => self.say(&text),
            Command::Event(line) => match self.events {
                Events::Stderr => self.streams.lines(|out| out.extend_from_slice(&line)),
                Events::File(ref mut file) => file.push(&line),
                Events::None => {}
            },
            Command::Attach(socket) => {
                self.sources.push_back(Source { socket, frames: FrameBuffer::default() });
            }
            Command::Show(progress) => self.on_show(&progress),
            Command::Pass { stderr, bytes, written } => self.pass(stderr, bytes, &written, buffer),
            Command::Finish => return true,
        }
        false
    }

    fn on_show(&mut self, progress: &Progress) {
        match (self.style, &self.bar) {
            (Style::None, _) => {}
            (Style::Lines, _) => self.say(&progress.line()),
            (Style::Bar, Some(bar)) => bar.show(progress),
            (Style::Bar, None) => {
                // An open line on the terminal must be ended before the bar is drawn below it.
                self.streams.lines(|_| {});
                self.streams.flush(false);
                self.bar = Some(Bar::new(progress));
            }
        }
    }

    /// Whether the oldest starter's socket has data or is closed.
    fn is_ready(&self) -> bool {
        self.sources.front().is_some_and(|source| {
            let mut fds = [PollFd::new(source.socket.as_fd(), PollFlags::POLLIN)];
            matches!(poll(&mut fds, PollTimeout::ZERO), Ok(1))
        })
    }

    /// Reads the oldest starter's output. Returns true at its end.
    fn read(&mut self, buffer: &mut [u8]) -> bool {
        if !self.is_ready() {
            return false;
        }
        let event_ns = if matches!(self.events, Events::Stderr) { self.t_ns() } else { None };
        let Some(source) = self.sources.front_mut() else { return false };
        match source.socket.read(buffer) {
            Ok(0) => {}
            Ok(n) => {
                source.frames.push(&buffer[..n]);
                if drain(&mut source.frames, &mut self.streams, event_ns) {
                    return false;
                }
            }
            Err(e) if matches!(e.kind(), ErrorKind::Interrupted | ErrorKind::WouldBlock) => return false,
            Err(_) => {}
        }
        self.sources.pop_front();
        true
    }

    fn flush(&mut self) {
        match &self.bar {
            Some(bar) if self.streams.touches_terminal() => {
                let streams = &mut self.streams;
                bar.aside(|| streams.flush(true));
            }
            bar => self.streams.flush(bar.is_some()),
        }
        if let Some(error) = self.streams.take_failure() {
            (self.told)(Told::StdoutFailed(error));
        }
        self.flush_events(false);
    }

    fn flush_events(&mut self, is_end: bool) {
        let Events::File(file) = &mut self.events else { return };
        if let Err(error) = file.flush(is_end) {
            let text = format!("cannot write {}: {error}; no more events are written", file.name());
            self.events = Events::None;
            self.say(&text);
            self.streams.flush(self.bar.is_some());
        }
    }
}

/// Returns the timestamp prefix for a message: empty during the first minute of a run.
fn stamp(elapsed: Duration, now: &Now) -> String {
    if elapsed < UNSTAMPED { String::new() } else { now.long() + " " }
}

/// Appends a rank's stderr as JSON `output` events.
fn as_events(out: &mut Vec<u8>, piece: &Output, t_ns: u64) {
    for line in piece.bytes.split_inclusive(|byte| *byte == b'\n') {
        let (subtask, attempt, rank) = (piece.subtask.0, piece.attempt.0, piece.rank.0);
        let text = &String::from_utf8_lossy(line);
        out.extend(events::line(&Event::Output { subtask, attempt, rank, text }, Some(t_ns)));
    }
}

/// Consumes all complete frames. Returns false on a malformed frame. With `event_ns`, stderr becomes events with that
/// timestamp.
fn drain(frames: &mut FrameBuffer, streams: &mut Streams, event_ns: Option<u64>) -> bool {
    loop {
        match frames.next_frame() {
            Ok(None) => return true,
            Ok(Some((kind, body))) => match Output::decode(kind, body) {
                Ok(piece) => match event_ns.filter(|_| piece.stderr) {
                    Some(t_ns) => streams.lines(|out| as_events(out, &piece, t_ns)),
                    None => streams.piece(&piece),
                },
                Err(_) => return false,
            },
            Err(_) => return false,
        }
    }
}

fn stdio() -> (BorrowedFd<'static>, BorrowedFd<'static>) {
    use std::sync::OnceLock;
    static STDIO: OnceLock<(std::io::Stdout, std::io::Stderr)> = OnceLock::new();
    let (out, err) = STDIO.get_or_init(|| (std::io::stdout(), std::io::stderr()));
    (out.as_fd(), err.as_fd())
}

#[cfg(test)]
mod tests {
    use super::*;
    use dc_model::{Attempt, Rank, SubtaskId};

    #[test]
    fn messages_after_the_first_minute_have_the_date() {
        assert_eq!(stamp(Duration::from_secs(59), &Now::here()), "");
        let stamp = stamp(Duration::from_secs(60), &Now::here());
        assert!(stamp.starts_with("20") && stamp.len() == "2026-03-01 22:59:00 ".len(), "{stamp}");
    }

    #[test]
    fn each_line_of_a_rank_is_an_event() {
        let (subtask, attempt, rank) = (SubtaskId(1), Attempt(2), Rank(3));
        let piece =
            Output { subtask, attempt, rank, stderr: true, last: true, bytes: b"a \"b\"\n\xff".to_vec() };
        let mut out = Vec::new();
        as_events(&mut out, &piece, 4);
        let said = String::from_utf8(out).unwrap();
        let own = r#"{"v":1,"event":"output","subtask":1,"attempt":2,"rank":3,"text":"#;
        assert_eq!(said, format!("{own}\"a \\\"b\\\"\\n\",\"t_ns\":4}}\n{own}\"\u{fffd}\",\"t_ns\":4}}\n"));
    }
}
