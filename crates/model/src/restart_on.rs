//! Which failures lead to a restart: the values of `--restart-on`.

use std::fmt;

/// Message for a job that is not restarted because it could overwrite its own files.
pub const FILES_PROTECTED: &str =
    "not started again: that could overwrite its own files (--restarts 3 allows it)";

/// A kind of failure that may lead to a restart.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
#[repr(u8)]
pub enum Cause {
    /// A signal ended the rank, or it was killed for lack of memory.
    Signal = 1,
    /// The node lacked a resource to launch the rank.
    Node = 2,
    /// The attempt got further than any before it, however it ended.
    Progress = 4,
    /// The rank exited with a non-zero status.
    Exit = 8,
}

impl Cause {
    /// All causes, in display order.
    pub const ALL: [Self; 4] = [Self::Signal, Self::Node, Self::Progress, Self::Exit];

    /// The cause's keyword in `--restart-on`.
    #[must_use]
    pub fn word(self) -> &'static str {
        match self {
            Self::Signal => "signal",
            Self::Node => "node",
            Self::Progress => "progress",
            Self::Exit => "exit",
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct RestartOn(u8);

impl Default for RestartOn {
    fn default() -> Self {
        Self(Cause::Signal as u8 | Cause::Node as u8 | Cause::Progress as u8)
    }
}

impl RestartOn {
    pub const NONE: Self = Self(0);

    #[must_use]
    pub fn has(self, cause: Cause) -> bool {
        self.0 & cause as u8 != 0
    }

    /// Encodes the set for files: one bit for each cause.
    #[must_use]
    pub fn bits(self) -> u8 {
        self.0
    }

    /// The inverse of [`RestartCauseSet::bits`]; `None` if a bit is unknown.
    #[must_use]
    pub fn from_bits(bits: u8) -> Option<Self> {
        let all = Cause::ALL.into_iter().fold(0, |all, cause| all | cause as u8);
        (bits & !all == 0).then_some(Self(bits))
    }

    /// Parses `none`, or words separated by commas.
    ///
    /// # Errors
    /// The first unknown word, which may be empty.
    pub fn parse(text: &str) -> Result<Self, String> {
        if text == "none" {
            return Ok(Self::NONE);
        }
        let bit = |word: &str| {
            let found = Cause::ALL.into_iter().find(|cause| cause.word() == word);
            found.map(|cause| cause as u8).ok_or_else(|| word.to_owned())
        };
        text.split(',').try_fold(0, |all, word| Ok(all | bit(word)?)).map(Self)
    }
}

impl fmt::Display for RestartOn {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let words: Vec<_> =
            Cause::ALL.into_iter().filter(|cause| self.has(*cause)).map(Cause::word).collect();
        f.write_str(if words.is_empty() { "none" } else { "" })?;
        f.write_str(&words.join(","))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_set_is_written_as_it_is_read() {
        for bits in 0..16 {
            let set = RestartOn::from_bits(bits).unwrap();
            assert_eq!(RestartOn::parse(&set.to_string()), Ok(set));
            assert_eq!(set.bits(), bits);
        }
        assert_eq!(RestartOn::from_bits(16), None);
        assert_eq!(RestartOn::default().to_string(), "signal,node,progress");
        for (text, word) in [("", ""), ("signal,", ""), ("signal,all", "all"), ("none,exit", "none")] {
            assert_eq!(RestartOn::parse(text), Err(word.to_owned()), "{text:?}");
        }
    }
}
