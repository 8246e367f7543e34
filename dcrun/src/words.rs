//! dcrun's messages as bytes: each line with its prefix, control characters escaped.

use crate::run::ui::events;
use crate::run::ui::events::Event;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use std::io::Write;
use std::os::fd::AsFd;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};

/// The command's name, before each line of its own.
static NAME: OnceLock<&str> = OnceLock::new();

/// From here on lines begin with another command's name.
pub fn speak_as(name: &'static str) {
    let _ = NAME.set(name);
}

/// Whether standard error holds events alone.
static ARE_EVENTS: AtomicBool = AtomicBool::new(false);

/// From here on each line is an event on standard error, so that a program can read all of it.
pub fn become_events() {
    ARE_EVENTS.store(true, Ordering::Relaxed);
}

/// Appends the text as events.
pub fn append_events(out: &mut Vec<u8>, text: &str, t_ns: Option<u64>) {
    text.lines().for_each(|text| out.extend(events::line(&Event::Message { text }, t_ns)));
}

/// Appends the text as whole lines of dcrun's own, with `stamp` before the text of each.
pub fn append(out: &mut Vec<u8>, text: &str, stamp: &str) {
    for line in text.lines() {
        out.extend_from_slice(NAME.get().unwrap_or(&"dcrun").as_bytes());
        out.extend_from_slice(b": ");
        out.extend_from_slice(stamp.as_bytes());
        append_escaped(out, line);
        out.push(b'\n');
    }
}

/// Appends text with its control characters written out.
fn append_escaped(out: &mut Vec<u8>, text: &str) {
    let mut rest = text;
    while let Some(at) = rest.find(is_obeyed) {
        let (plain, tail) = rest.split_at(at);
        out.extend_from_slice(plain.as_bytes());
        let mut tail = tail.chars();
        out.extend(tail.next().iter().flat_map(|c| c.escape_default()).map(|c| c as u8));
        rest = tail.as_str();
    }
    out.extend_from_slice(rest.as_bytes());
}

/// Control characters, and those that change the text direction.
fn is_obeyed(c: char) -> bool {
    c.is_control() || matches!(c, '\u{200e}' | '\u{200f}' | '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

/// Writes the text to standard error at once: for use before the console starts and after it ends.
pub fn say(text: &str) {
    let mut bytes = Vec::new();
    if ARE_EVENTS.load(Ordering::Relaxed) {
        append_events(&mut bytes, text, None);
    } else {
        append(&mut bytes, text, "");
    }
    // A failure to write to standard error cannot be reported.
    let _ = std::io::stderr().write_all(&bytes);
}

/// As [`say`], unless standard error is a pipe that is full because nobody reads it.
pub fn say_if_read(text: &str) {
    let stderr = std::io::stderr();
    let mut fds = [PollFd::new(stderr.as_fd(), PollFlags::POLLOUT)];
    if matches!(poll(&mut fds, PollTimeout::ZERO), Ok(1)) {
        say(text);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_line_has_the_prefix_and_no_control() {
        let mut out = Vec::new();
        append(&mut out, "one\n\u{1b}[2Jtwo ×\r\u{202e}x", "");
        assert_eq!(String::from_utf8(out).unwrap(), "dcrun: one\ndcrun: \\u{1b}[2Jtwo ×\\r\\u{202e}x\n");
    }
}
