//! Detects a script with Windows line endings. Linux then looks for an interpreter with a carriage return in its name,
//! and reports that the script does not exist.

use std::fs::File;
use std::io::Read;
use std::path::Path;

/// How much of the `#!` line Linux reads.
const SHEBANG_BYTES_MAX: u64 = 256;

/// Returns the interpreter in a script's `#!` line, if it cannot be found because its name ends with a carriage return.
pub(crate) fn find_crlf_interpreter(script: &Path) -> Option<String> {
    let mut head = Vec::new();
    File::open(script).ok()?.take(SHEBANG_BYTES_MAX).read_to_end(&mut head).ok()?;
    let line = head.strip_prefix(b"#!")?.split(|byte| *byte == b'\n').next()?;
    let line = std::str::from_utf8(line).ok()?;
    let mut words = line.split([' ', '\t']).filter(|word| !word.is_empty());
    let interpreter = words.next()?;
    // env(1) looks for its last word in the same way.
    let is_env = interpreter.rsplit('/').next() == Some("env");
    let name = if is_env { words.next_back()? } else { interpreter };
    if !name.ends_with('\r') || Path::new(name).exists() {
        return None;
    }
    Some(name.trim_end().to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_interpreter_with_carriage_return_is_reported() {
        let dir = tempfile::tempdir().unwrap();
        let script = dir.path().join("k");
        for (text, wanted) in [
            ("#!/bin/sh\r\necho\r\n", Some("/bin/sh")),
            ("#! /usr/bin/env python3\r\n", Some("python3")),
            ("#!/bin/sh\n\r\n", None),
            ("#!/usr/bin/perl -w\r\n", None),
            ("#!/usr/bin/env\n", None),
            ("echo\r\n", None),
            ("", None),
        ] {
            std::fs::write(&script, text).unwrap();
            assert_eq!(find_crlf_interpreter(&script).as_deref(), wanted, "{text:?}");
        }
        assert_eq!(find_crlf_interpreter(dir.path()), None);
    }
}
