//! The console thread's loop: reads commands and rank output, and writes them out.

use super::progress::JobProgress;
use super::progress_bar::TerminalProgressBar;
use super::streams::ConsoleStreams;
use super::{ConsoleCommand, ConsoleEvent, ConsoleOptions, EventSink, ProgressDisplay};
use crate::events;
use crate::events::JsonEvent;
use crate::messages;
use crate::request::StreamRedirects;
use dc_cli::times::ListingTime;
use dc_model::wire::{FrameBuffer, OutputFrame};
use dc_starter::stdio::label;
use dc_sys::mailbox::Mailbox;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use std::collections::VecDeque;
use std::io::{ErrorKind, Read};
use std::os::fd::{AsFd, BorrowedFd};
use std::os::unix::net::UnixStream;
use std::sync::mpsc::SyncSender;
use std::time::{Duration, Instant};

const READ_BUFFER_BYTES: usize = 256 << 10;
/// How long after the start of a run dcrun's messages begin to carry a timestamp.
const TIMESTAMP_DELAY: Duration = Duration::from_secs(60);

pub(crate) struct ConsoleThread<F> {
    commands: Mailbox<ConsoleCommand>,
    on_event: F,
    streams: ConsoleStreams,
    redirects: StreamRedirects,
    style: ProgressDisplay,
    bar: Option<TerminalProgressBar>,
    /// The subtasks and cells that were done at the last progress line.
    shown_work: Option<(u64, u64)>,
    events: EventSink,
    started_at: Instant,
    /// Whether messages have timestamps, because they go to a file or a mail and are read later.
    has_timestamps: bool,
    /// The output streams of the starters, oldest first. Only the first one is read.
    sources: VecDeque<StarterOutputStream>,
}

struct StarterOutputStream {
    socket: UnixStream,
    frames: FrameBuffer,
}

impl<F: Fn(ConsoleEvent)> ConsoleThread<F> {
    pub(super) fn new(setup: ConsoleOptions, commands: Mailbox<ConsoleCommand>, on_event: F) -> Self {
        let (out, err): (BorrowedFd<'static>, BorrowedFd<'static>) = stdout_and_stderr_fds();
        let mut streams = ConsoleStreams::new(out, err, setup.label.map(label::label_width));
        if setup.joins_long_lines {
            streams.join_long_lines();
        }
        Self {
            commands,
            on_event,
            redirects: setup.redirects,
            streams,
            style: setup.style,
            bar: None,
            shown_work: None,
            events: setup.events,
            started_at: setup.started_at,
            has_timestamps: !super::can_draw_progress_bar(),
            sources: VecDeque::new(),
        }
    }

    pub(super) fn run(mut self) {
        let mut commands = Vec::new();
        let mut buffer = vec![0; READ_BUFFER_BYTES];
        loop {
            self.wait_for_input();
            self.commands.drain(&mut commands);
            let mut finish = false;
            for command in commands.drain(..) {
                finish |= self.on_command(command, &mut buffer);
            }
            let ended = self.read_starter_output(&mut buffer);
            if finish {
                self.streams.end_long_lines();
                self.bar.take().iter().for_each(TerminalProgressBar::clear);
            }
            self.flush();
            if ended {
                (self.on_event)(ConsoleEvent::OutputEnded);
            }
            if finish {
                self.flush_events(true);
                return;
            }
        }
    }

    /// Queues a dcrun message after the rank output.
    fn print_message(&mut self, text: &str) {
        if matches!(self.events, EventSink::Stderr) {
            let t_ns = self.event_timestamp_ns();
            return self.streams.push_messages(|out| messages::append_message_events(out, text, t_ns));
        }
        let stamp = if self.has_timestamps {
            timestamp_prefix(self.started_at.elapsed(), &ListingTime::now_local())
        } else {
            String::new()
        };
        self.streams.push_messages(|out| messages::append_message(out, text, &stamp));
    }

    /// The timestamp for an event created by this thread.
    fn event_timestamp_ns(&self) -> Option<u64> {
        u64::try_from(self.started_at.elapsed().as_nanos()).ok()
    }

    /// Writes raw bytes after all rank output that has arrived.
    fn write_raw(&mut self, stderr: bool, bytes: Vec<u8>, written: &SyncSender<bool>, buffer: &mut [u8]) {
        while self.has_starter_output() {
            if self.read_starter_output(buffer) {
                (self.on_event)(ConsoleEvent::OutputEnded);
            }
        }
        self.streams.push_raw(stderr, bytes);
        self.flush();
        // The sender may have stopped waiting.
        let _ = written.send(self.streams.is_open(stderr));
    }

    fn wait_for_input(&self) {
        let mut fds = vec![PollFd::new(self.commands.as_fd(), PollFlags::POLLIN)];
        fds.extend(self.sources.front().map(|source| PollFd::new(source.socket.as_fd(), PollFlags::POLLIN)));
        if let EventSink::File(file) = &self.events {
            fds.extend(file.blocked_fd().map(|fd| PollFd::new(fd, PollFlags::POLLOUT)));
        }
        // Errors such as EINTR are ignored: readiness is checked below.
        let _ = poll(&mut fds, dc_sys::mailbox::mailbox_poll_timeout());
    }

    /// Runs a command. Returns true if it was `Finish`.
    fn on_command(&mut self, command: ConsoleCommand, buffer: &mut [u8]) -> bool {
        match command {
            ConsoleCommand::PrintMessage(text) => self.print_message(&text),
            ConsoleCommand::PrintCounters { is_whole } => {
                for line in self.streams.hadoop_counters.totals(is_whole) {
                    self.print_message(&line);
                }
            }
            ConsoleCommand::Event(line) => match self.events {
                EventSink::Stderr => self.streams.push_messages(|out| out.extend_from_slice(&line)),
                EventSink::File(ref mut file) => file.push(&line),
                EventSink::None => {}
            },
            ConsoleCommand::AttachOutput(socket) => {
                self.sources.push_back(StarterOutputStream { socket, frames: FrameBuffer::default() });
            }
            ConsoleCommand::ShowProgress(progress) => self.show_progress(&progress),
            ConsoleCommand::WriteRaw { stderr, bytes, written } => {
                self.write_raw(stderr, bytes, &written, buffer)
            }
            ConsoleCommand::Finish => return true,
        }
        false
    }

    fn show_progress(&mut self, progress: &JobProgress) {
        match (self.style, &self.bar) {
            (ProgressDisplay::None, _) => {}
            (ProgressDisplay::Lines, _) => {
                // In a script a line without new work would make a hung step look alive to the script's `--stall`.
                let work = (progress.done, progress.cells_done);
                if self.shown_work.replace(work) != Some(work) || !dc_cli::slurm::is_in_dc_job() {
                    self.print_message(&progress.progress_line());
                }
            }
            (ProgressDisplay::Bar, Some(bar)) => bar.update(progress),
            (ProgressDisplay::Bar, None) => {
                // An open line on the terminal must be ended before the bar is drawn below it.
                self.streams.push_messages(|_| {});
                self.streams.flush(false);
                self.bar = Some(TerminalProgressBar::new(progress));
            }
        }
    }

    /// Whether the oldest starter's socket has data or is closed.
    fn has_starter_output(&self) -> bool {
        self.sources.front().is_some_and(|source| {
            let mut fds = [PollFd::new(source.socket.as_fd(), PollFlags::POLLIN)];
            matches!(poll(&mut fds, PollTimeout::ZERO), Ok(1))
        })
    }

    /// Reads the oldest starter's output. Returns true at its end.
    fn read_starter_output(&mut self, buffer: &mut [u8]) -> bool {
        if !self.has_starter_output() {
            return false;
        }
        let event_ns =
            if matches!(self.events, EventSink::Stderr) { self.event_timestamp_ns() } else { None };
        let Some(source) = self.sources.front_mut() else { return false };
        match source.socket.read(buffer) {
            Ok(0) => {}
            Ok(n) => {
                source.frames.push(&buffer[..n]);
                if drain_frames(&mut source.frames, &mut self.streams, self.redirects, event_ns) {
                    return false;
                }
            }
            Err(e) if matches!(e.kind(), ErrorKind::Interrupted | ErrorKind::WouldBlock) => return false,
            Err(_) => {}
        }
        self.sources.pop_front();
        self.streams.end_long_lines();
        true
    }

    fn flush(&mut self) {
        match &self.bar {
            Some(bar) if self.streams.has_terminal_output() => {
                let streams = &mut self.streams;
                bar.suspend(|| streams.flush(true));
            }
            bar => self.streams.flush(bar.is_some()),
        }
        if let Some(error) = self.streams.take_failure() {
            (self.on_event)(ConsoleEvent::StdoutFailed(error));
        }
        self.flush_events(false);
    }

    fn flush_events(&mut self, is_end: bool) {
        let EventSink::File(file) = &mut self.events else { return };
        if let Err(error) = file.flush(is_end) {
            let text = format!("cannot write {}: {error}; no more events are written", file.name());
            self.events = EventSink::None;
            self.print_message(&text);
            self.streams.flush(self.bar.is_some());
        }
    }
}

/// Returns the timestamp prefix for a message: empty during the first minute of a run.
fn timestamp_prefix(elapsed: Duration, now: &ListingTime) -> String {
    if elapsed < TIMESTAMP_DELAY { String::new() } else { now.format_date_time() + " " }
}

/// Appends a rank's stderr as JSON `output` events.
fn append_output_events(out: &mut Vec<u8>, piece: &OutputFrame, t_ns: u64) {
    for line in piece.bytes.split_inclusive(|byte| *byte == b'\n') {
        let (subtask, attempt, rank) = (piece.subtask.0, piece.attempt.0, piece.rank.0);
        let text = &String::from_utf8_lossy(line);
        out.extend(events::encode_json_line(&JsonEvent::Output { subtask, attempt, rank, text }, Some(t_ns)));
    }
}

/// Passes all complete frames of rank output to the console streams. Returns false on a malformed frame. With
/// `event_ns`, stderr output becomes JSON events with that timestamp.
fn drain_frames(
    frames: &mut FrameBuffer,
    streams: &mut ConsoleStreams,
    redirects: StreamRedirects,
    event_ns: Option<u64>,
) -> bool {
    loop {
        match frames.next_frame() {
            Ok(None) => return true,
            Ok(Some((kind, body))) => match OutputFrame::decode(kind, body) {
                Ok(mut piece) => {
                    piece.is_stderr = redirects.goes_to_stderr(piece.is_stderr);
                    match event_ns.filter(|_| piece.is_stderr) {
                        Some(t_ns) => streams.push_messages(|out| append_output_events(out, &piece, t_ns)),
                        None => {
                            streams.hadoop_counters.take_from(&mut piece);
                            streams.push_rank_output(&piece);
                        }
                    }
                }
                Err(_) => return false,
            },
            Err(_) => return false,
        }
    }
}

fn stdout_and_stderr_fds() -> (BorrowedFd<'static>, BorrowedFd<'static>) {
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
    fn messages_are_timestamped_after_first_minute() {
        assert_eq!(timestamp_prefix(Duration::from_secs(59), &ListingTime::now_local()), "");
        let stamp = timestamp_prefix(Duration::from_secs(60), &ListingTime::now_local());
        assert!(stamp.starts_with("20") && stamp.len() == "2026-03-01 22:59:00 ".len(), "{stamp}");
    }

    #[test]
    fn each_rank_stderr_line_becomes_an_event() {
        let (subtask, attempt, rank) = (SubtaskId(1), Attempt(2), Rank(3));
        let piece = OutputFrame {
            subtask,
            attempt,
            rank,
            is_stderr: true,
            is_last: true,
            bytes: b"a \"b\"\n\xff".to_vec(),
        };
        let mut out = Vec::new();
        append_output_events(&mut out, &piece, 4);
        let said = String::from_utf8(out).unwrap();
        let own = r#"{"v":1,"event":"output","subtask":1,"attempt":2,"rank":3,"text":"#;
        assert_eq!(said, format!("{own}\"a \\\"b\\\"\\n\",\"t_ns\":4}}\n{own}\"\u{fffd}\",\"t_ns\":4}}\n"));
    }
}
