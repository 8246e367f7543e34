//! Which failures lead to a restart: the values of `--restart-on`.

use std::fmt;

/// Message for a job that is not restarted because it could overwrite its own files.
pub const FILES_PROTECTED_MESSAGE: &str =
    "not started again: that could repeat or overwrite what it has written (--restarts 3 allows it)";

/// A kind of failure that may lead to a restart.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
#[repr(u8)]
pub enum RestartCause {
    /// A signal ended the rank, or it was killed for lack of memory.
    Signal = 1,
    /// The node lacked a resource to launch the rank.
    Node = 2,
    /// The attempt made more progress than any earlier one, regardless of how it ended.
    Progress = 4,
    /// The rank exited with a non-zero status.
    Exit = 8,
}

impl RestartCause {
    /// All causes, in display order.
    pub const ALL: [Self; 4] = [Self::Signal, Self::Node, Self::Progress, Self::Exit];

    /// The cause's keyword in `--restart-on`.
    #[must_use]
    pub fn keyword(self) -> &'static str {
        match self {
            Self::Signal => "signal",
            Self::Node => "node",
            Self::Progress => "progress",
            Self::Exit => "exit",
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct RestartCauseSet(u8);

#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{word} is no cause of a restart")]
pub struct UnknownRestartCause {
    pub word: String,
}

impl Default for RestartCauseSet {
    fn default() -> Self {
        Self(RestartCause::Signal as u8 | RestartCause::Node as u8 | RestartCause::Progress as u8)
    }
}

impl RestartCauseSet {
    pub const NONE: Self = Self(0);
    pub const ALL: Self = Self(
        RestartCause::Signal as u8
            | RestartCause::Node as u8
            | RestartCause::Progress as u8
            | RestartCause::Exit as u8,
    );

    #[must_use]
    pub fn contains(self, cause: RestartCause) -> bool {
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
        if bits & !Self::ALL.0 == 0 { Some(Self(bits)) } else { None }
    }

    /// Parses `none`, or words separated by commas.
    ///
    /// # Errors
    /// The first unknown word, which may be empty.
    pub fn parse(text: &str) -> Result<Self, UnknownRestartCause> {
        if text == "none" {
            return Ok(Self::NONE);
        }
        let bit = |word: &str| {
            let found = RestartCause::ALL.into_iter().find(|cause| cause.keyword() == word);
            found.map(|cause| cause as u8).ok_or_else(|| UnknownRestartCause { word: word.to_owned() })
        };
        text.split(',').try_fold(0, |all, word| Ok(all | bit(word)?)).map(Self)
    }
}

impl fmt::Display for RestartCauseSet {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let words: Vec<_> = RestartCause::ALL
            .into_iter()
            .filter(|cause| self.contains(*cause))
            .map(RestartCause::keyword)
            .collect();
        f.write_str(if words.is_empty() { "none" } else { "" })?;
        f.write_str(&words.join(","))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn restart_cause_sets_round_trip() {
        for bits in 0..16 {
            let set = RestartCauseSet::from_bits(bits).unwrap();
            assert_eq!(RestartCauseSet::parse(&set.to_string()), Ok(set));
            assert_eq!(set.bits(), bits);
        }
        assert_eq!(RestartCauseSet::from_bits(16), None);
        assert_eq!(RestartCauseSet::default().to_string(), "signal,node,progress");
        for (text, word) in [("", ""), ("signal,", ""), ("signal,all", "all"), ("none,exit", "none")] {
            assert_eq!(
                RestartCauseSet::parse(text),
                Err(UnknownRestartCause { word: word.to_owned() }),
                "{text:?}"
            );
        }
    }
}
