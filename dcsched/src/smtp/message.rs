//! A mail's text as SMTP carries it: ASCII in short lines, whatever subject and body hold.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;

/// Longest line of a mail that is sent without encoding. RFC 5322 allows 998 characters in a line, including a header's
/// name.
const LINE_BYTES_MAX: usize = 900;
/// How many bytes fit into one base64 line of a mail's body. The next constant is the same for an encoded word of the
/// subject.
const BODY_PIECE_BYTES: usize = 57;
const SUBJECT_WORD_BYTES: usize = 39;

#[derive(Clone, Copy, Debug)]
pub struct MailMessage<'a> {
    /// Addresses, or names of the server's users.
    pub to: &'a [&'a str],
    pub subject: &'a str,
    pub body: &'a [u8],
}

fn is_7bit_line(line: &[u8]) -> bool {
    line.len() <= LINE_BYTES_MAX && line.iter().all(|byte| matches!(byte, b' '..=b'~' | b'\t'))
}

/// Encodes the subject by RFC 2047, if needed.
fn encoded_subject(mut subject: &str) -> String {
    if is_7bit_line(subject.as_bytes()) && !subject.contains("=?") {
        return subject.to_owned();
    }
    let mut words = Vec::new();
    while let Some((word, rest)) = (1..=SUBJECT_WORD_BYTES).rev().find_map(|at| subject.split_at_checked(at))
    {
        words.push(format!("=?utf-8?B?{}?=", STANDARD.encode(word)));
        subject = rest;
    }
    words.join("\r\n ")
}

/// Returns the name of the transfer encoding and the encoded lines.
fn encoded_body(body: &[u8]) -> (&'static str, Vec<String>) {
    let lines: Vec<&[u8]> = body.strip_suffix(b"\n").unwrap_or(body).split(|byte| *byte == b'\n').collect();
    if !lines.iter().all(|line| is_7bit_line(line)) {
        let text = [&lines.join(&b"\r\n"[..])[..], b"\r\n"].concat();
        return ("base64", text.chunks(BODY_PIECE_BYTES).map(|piece| STANDARD.encode(piece)).collect());
    }
    // A single dot would end the mail; the server removes the first of each line.
    let dot = |line: &[u8]| if line.starts_with(b".") { "." } else { "" };
    ("7bit", lines.iter().map(|line| format!("{}{}", dot(line), String::from_utf8_lossy(line))).collect())
}

impl MailMessage<'_> {
    /// Returns everything that follows the DATA command, including the final dot. `to` has the addresses that the
    /// server accepted.
    pub(super) fn smtp_data_text(&self, from: &str, to: &[String], date: &str, id: &str) -> String {
        let (encoding, lines) = encoded_body(self.body);
        format!(
            "From: {from}\r\nTo: {}\r\nSubject: {}\r\nDate: {date}\r\nMessage-ID: <{id}>\r\n\
             Auto-Submitted: auto-generated\r\nMIME-Version: 1.0\r\nContent-Type: text/plain; charset=utf-8\r\n\
             Content-Transfer-Encoding: {encoding}\r\n\r\n{}\r\n.",
            to.join(",\r\n "),
            encoded_subject(self.subject),
            lines.join("\r\n"),
        )
    }
}
