//! Formats and prints dcrun's messages: each line is prefixed, and control characters are escaped.

use crate::events;
use crate::events::JsonEvent;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use std::io::Write;
use std::os::fd::AsFd;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};

/// The command name that prefixes each message line.
static COMMAND_NAME: OnceLock<&str> = OnceLock::new();

/// Sets the command name that prefixes later messages.
pub fn set_command_name(name: &'static str) {
    let _ = COMMAND_NAME.set(name);
}

/// True when stderr carries only JSON events.
static STDERR_IS_JSON: AtomicBool = AtomicBool::new(false);

/// Prints all later messages as JSON events, so that a program can parse all of stderr.
pub(crate) fn switch_messages_to_json() {
    STDERR_IS_JSON.store(true, Ordering::Relaxed);
}

/// Appends each line of `text` as a JSON `message` event.
pub(crate) fn append_message_events(out: &mut Vec<u8>, text: &str, t_ns: Option<u64>) {
    text.lines().for_each(|text| out.extend(events::encode_json_line(&JsonEvent::Message { text }, t_ns)));
}

/// Appends each line of `text`, prefixed with the command name and `stamp`.
pub(crate) fn append_message(out: &mut Vec<u8>, text: &str, stamp: &str) {
    for line in text.lines() {
        out.extend_from_slice(COMMAND_NAME.get().unwrap_or(&"dcrun").as_bytes());
        out.extend_from_slice(b": ");
        out.extend_from_slice(stamp.as_bytes());
        append_escaped(out, line);
        out.push(b'\n');
    }
}

/// Appends text with its control characters escaped.
fn append_escaped(out: &mut Vec<u8>, text: &str) {
    let mut rest = text;
    while let Some(at) = rest.find(needs_escaping) {
        let (plain, tail) = rest.split_at(at);
        out.extend_from_slice(plain.as_bytes());
        let mut tail = tail.chars();
        out.extend(tail.next().iter().flat_map(|c| c.escape_default()).map(|c| c as u8));
        rest = tail.as_str();
    }
    out.extend_from_slice(rest.as_bytes());
}

/// Whether a character must be escaped in messages: control characters, and those that change the text direction.
fn needs_escaping(c: char) -> bool {
    c.is_control() || matches!(c, '\u{200e}' | '\u{200f}' | '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

/// Prints a message directly to stderr: for use before the console thread starts and after it ends.
pub fn print_message(text: &str) {
    let mut bytes = Vec::new();
    if STDERR_IS_JSON.load(Ordering::Relaxed) {
        append_message_events(&mut bytes, text, None);
    } else {
        append_message(&mut bytes, text, "");
    }
    // A failure to write to standard error cannot be reported.
    let _ = std::io::stderr().write_all(&bytes);
}

/// Like [`print_message`], but drops the message if stderr is a full pipe.
pub(crate) fn print_message_if_writable(text: &str) {
    let stderr = std::io::stderr();
    let mut fds = [PollFd::new(stderr.as_fd(), PollFlags::POLLOUT)];
    if matches!(poll(&mut fds, PollTimeout::ZERO), Ok(1)) {
        print_message(text);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn message_lines_are_prefixed_and_escaped() {
        let mut out = Vec::new();
        append_message(&mut out, "one\n\u{1b}[2Jtwo ×\r\u{202e}x", "");
        assert_eq!(String::from_utf8(out).unwrap(), "dcrun: one\ndcrun: \\u{1b}[2Jtwo ×\\r\\u{202e}x\n");
    }
}
