//! What the keeper tells an entry process: entries that begin with a letter and end with a zero byte.

use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::OsStrExt;

#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub(super) struct KeeperAnswer {
    /// The process whose namespaces the rank joins.
    pub shell: Option<u32>,
    /// If they cannot be joined: the words that start a program in a container of its own.
    pub command: Vec<OsString>,
    /// The variables that this command needs.
    pub command_vars: Vec<(OsString, OsString)>,
    /// The variables that the image and the runtime set.
    pub image_vars: Vec<(OsString, OsString)>,
    /// Directories to append to search paths such as PATH, by variable.
    pub search_dirs: Vec<(OsString, OsString)>,
    /// Why there is no container; empty if another rank has reported that.
    pub error: Option<String>,
}

/// Splits `NAME=value`.
pub(super) fn split_variable(entry: &[u8]) -> Option<(OsString, OsString)> {
    let at = entry.iter().position(|byte| *byte == b'=')?;
    Some((OsStr::from_bytes(&entry[..at]).into(), OsStr::from_bytes(&entry[at + 1..]).into()))
}

impl KeeperAnswer {
    pub fn encode(&self) -> Vec<u8> {
        let mut bytes = Vec::new();
        let mut put = |tag: u8, text: &[u8]| bytes.extend([&[tag], text, &[0]].concat());
        self.shell.iter().for_each(|pid| put(b'S', pid.to_string().as_bytes()));
        self.command.iter().for_each(|word| put(b'W', word.as_bytes()));
        for (tag, vars) in [(b'C', &self.command_vars), (b'I', &self.image_vars), (b'D', &self.search_dirs)] {
            vars.iter().for_each(|(name, value)| put(tag, &[name.as_bytes(), value.as_bytes()].join(&b'=')));
        }
        self.error.iter().for_each(|text| put(b'E', text.as_bytes()));
        put(b'.', b"");
        bytes
    }

    /// `None` if the answer is cut short.
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let mut answer = Self::default();
        for entry in bytes.split(|byte| *byte == 0) {
            match entry.split_first()? {
                (b'S', pid) => answer.shell = Some(std::str::from_utf8(pid).ok()?.parse().ok()?),
                (b'W', word) => answer.command.push(OsStr::from_bytes(word).into()),
                (b'C', var) => answer.command_vars.push(split_variable(var)?),
                (b'I', var) => answer.image_vars.push(split_variable(var)?),
                (b'D', var) => answer.search_dirs.push(split_variable(var)?),
                (b'E', text) => answer.error = Some(String::from_utf8_lossy(text).into_owned()),
                _ => return Some(answer),
            }
        }
        None
    }
}
