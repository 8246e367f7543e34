//! What a job waits for before it may have cores: other jobs, a time, its release.

use crate::codec::DecodeError;
use crate::layout;
use std::fmt;

/// The most other jobs that a job waits for.
pub(super) const AFTER_MAX: usize = 10_000;

/// How far another job must be, named as in the option.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[repr(u8)]
pub enum When {
    /// It has begun, or has ended without that.
    After = 1,
    AfterAny = 2,
    /// It has ended with status 0.
    AfterOk = 3,
    /// It has ended with another status.
    AfterNotOk = 4,
    /// For each task of an array: the task with the same index has succeeded. Without one, as [`When::AfterOk`].
    AfterCorr = 5,
}

impl When {
    const ALL: [Self; 5] = [Self::After, Self::AfterAny, Self::AfterOk, Self::AfterNotOk, Self::AfterCorr];

    #[must_use]
    pub fn word(self) -> &'static str {
        match self {
            Self::After => "after",
            Self::AfterAny => "afterany",
            Self::AfterOk => "afterok",
            Self::AfterNotOk => "afternotok",
            Self::AfterCorr => "aftercorr",
        }
    }
}

/// Another job, and how far it must be.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct After {
    pub when: When,
    pub job: u64,
}

impl fmt::Display for After {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.when.word(), self.job)
    }
}

/// Whether a job is held, and who may release it.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
#[repr(u8)]
pub enum Hold {
    #[default]
    No = 0,
    /// By its user.
    ByUser = 1,
    /// By an operator, who alone releases it.
    ByOperator = 2,
}

#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Waits {
    /// Other jobs: all of them must be so far.
    pub after: Vec<After>,
    /// Whether all earlier jobs of its user with its name must have ended.
    pub is_singleton: bool,
    /// Not before this time, in ns since 1970.
    pub begin_ns: Option<u64>,
    pub held: Hold,
    /// It is being stopped, to wait again.
    pub is_requeued: bool,
    /// It has ended early, and nodes keep its checkpoints and results for a resume.
    pub awaits_resume: bool,
}

/// Why a text names no dependencies.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum WaitsError {
    #[error(
        "wanted afterok:ID, afterany:ID, afternotok:ID, aftercorr:ID, after:ID or singleton, with commas between"
    )]
    Form,
    #[error("{0} is not a job number")]
    Number(String),
    #[error(
        "a job waits for a whole array, not for single tasks: use afterok:ID, or aftercorr:ID for an array"
    )]
    Task,
    #[error("a job waits for {AFTER_MAX} others at most")]
    TooMany,
}

impl Waits {
    #[must_use]
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// Reads `afterok:ID[:ID…]`, its relatives and `singleton`, with commas between.
    pub fn parse(text: &str) -> Result<Self, WaitsError> {
        let mut waits = Self::default();
        for item in text.split(',') {
            if item == "singleton" {
                waits.is_singleton = true;
                continue;
            }
            let (word, jobs) = item.split_once(':').ok_or(WaitsError::Form)?;
            if jobs.contains('_') {
                return Err(WaitsError::Task);
            }
            let when = When::ALL.into_iter().find(|when| when.word() == word).ok_or(WaitsError::Form)?;
            for job in jobs.split(':') {
                let number = job.parse().ok().filter(|_| job.bytes().all(|byte| byte.is_ascii_digit()));
                let number = number.ok_or_else(|| WaitsError::Number(job.escape_debug().to_string()))?;
                let after = After { when, job: number };
                if !waits.after.contains(&after) {
                    waits.after.push(after);
                }
                if waits.after.len() > AFTER_MAX {
                    return Err(WaitsError::TooMany);
                }
            }
        }
        Ok(waits)
    }
}

/// The layout of a byte of flags, and the time to begin if there is one.
pub(crate) struct WaitFlags;
layout!(WaitFlags: (bool, bool, Hold, bool, Option<u64>), 1,
|&(is_singleton, is_requeued, held, awaits_resume, begin_ns), w| {
    let bits = u8::from(is_singleton) | u8::from(begin_ns.is_some()) << 1 | u8::from(is_requeued) << 2;
    w.u8(bits | (held as u8) << 3 | u8::from(awaits_resume) << 7);
    begin_ns.iter().for_each(|ns| w.u64(*ns));
},
|r| {
    let bits = r.u8()?;
    let begin_ns = if bits & 2 != 0 { Some(r.u64()?) } else { None };
    let held = [Hold::No, Hold::ByUser, Hold::ByOperator].get(usize::from(bits >> 3 & 15));
    Ok((bits & 1 != 0, bits & 4 != 0, *held.ok_or(DecodeError::Unknown("hold"))?, bits & 128 != 0, begin_ns))
});

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dependencies_are_read() {
        let read = |text: &str| {
            let waits = Waits::parse(text).map_err(|error| error.to_string())?;
            let after = waits.after.iter().map(After::to_string).collect::<Vec<_>>().join(" ");
            Ok::<_, String>((after, waits.is_singleton))
        };
        let both = "afterok:7:8:7,after:9,singleton,afternotok:1";
        assert_eq!(read(both), Ok(("afterok:7 afterok:8 after:9 afternotok:1".to_owned(), true)));
        for (text, why) in [
            ("", "afterok:ID"),
            ("7", "afterok:ID"),
            ("afterok", "afterok:ID"),
            ("afterok:7?afterok:8", "7?afterok"),
            ("afterok:7,", "afterok:ID"),
            ("afterok:7_1", "whole array"),
            ("afterok:", " is not a job"),
            ("after:7+5", "7+5 is not a job number"),
            ("afterok:+7", "+7"),
        ] {
            let said = read(text).unwrap_err();
            assert!(said.contains(why), "{text}: {said}");
        }
    }
}
