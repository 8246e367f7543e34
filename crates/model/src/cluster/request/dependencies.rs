//! The conditions for a job to become eligible: dependencies on other jobs, a begin time, and holds.

use crate::codec::DecodeError;
use crate::job::Array;
use crate::{JobId, layout, slurm};
use std::fmt;

/// Maximum number of dependencies of one job.
pub(crate) const DEPENDENCIES_MAX: usize = 10_000;

/// The kind of a dependency, named as in `--dependency`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[repr(u8)]
pub enum When {
    /// The other job has started, or has ended without starting.
    After = 1,
    AfterAny = 2,
    /// The other job has ended with status 0.
    AfterOk = 3,
    /// The other job has ended with a non-zero status.
    AfterNotOk = 4,
    /// For each task of an array: the task with the same index has succeeded. Without one, as [`When::AfterOk`].
    AfterCorr = 5,
}

impl When {
    const ALL: [Self; 5] = [Self::After, Self::AfterAny, Self::AfterOk, Self::AfterNotOk, Self::AfterCorr];

    #[must_use]
    pub fn keyword(self) -> &'static str {
        match self {
            Self::After => "after",
            Self::AfterAny => "afterany",
            Self::AfterOk => "afterok",
            Self::AfterNotOk => "afternotok",
            Self::AfterCorr => "aftercorr",
        }
    }
}

/// A dependency on another job.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct After {
    pub when: When,
    pub job: JobId,
    /// If set, the dependency is on this array task rather than the whole job.
    pub task: Option<u32>,
    /// For [`When::After`]: additional delay, in minutes.
    pub delay_min: u32,
}

impl After {
    #[must_use]
    pub fn new(when: When, job: JobId) -> Self {
        Self { when, job, task: None, delay_min: 0 }
    }

    /// The other job as text: `12`, or `12_7` for a task.
    #[must_use]
    pub fn target_label(&self) -> String {
        self.task.map_or(self.job.to_string(), |task| format!("{}_{task}", self.job))
    }

    /// Parses `12`, `12_7`, `12_[1-3]`, `12_*` or a task's own id, with an optional `+MINUTES`.
    fn parse(when: When, text: &str) -> Result<Vec<Self>, DependencyParseError> {
        let wrong = || DependencyParseError::InvalidJobId(text.escape_debug().to_string());
        let (other, delay) = text.split_once('+').unwrap_or((text, "0"));
        let (job, tasks) = other.split_once('_').unwrap_or((other, "*"));
        let job = job.parse().map_err(|_| wrong())?;
        // Slurm accepts a delay with any kind, but applies it only to `after`.
        let delay_min =
            delay.parse().map(|min| if when == When::After { min } else { 0 }).map_err(|_| wrong())?;
        let tasks = match tasks {
            "*" => vec![slurm::split_job_id(job)],
            tasks => {
                let tasks = Array::parse(tasks).map_err(|_| wrong())?;
                tasks.indices().take(DEPENDENCIES_MAX + 1).map(|task| (job, Some(task))).collect()
            }
        };
        let of = |(job, task): (u64, Option<u32>)| {
            let when = if task.is_some() && when == When::AfterCorr { When::AfterOk } else { when };
            Self { when, job: JobId(job), task, delay_min }
        };
        Ok(tasks.into_iter().map(of).collect())
    }
}

impl fmt::Display for After {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.when.keyword(), self.target_label())?;
        if self.delay_min > 0 { write!(f, "+{}", self.delay_min) } else { Ok(()) }
    }
}

/// The layout of [`After`] without its job: the kind, whose high bit says that a task and a delay follow.
pub(crate) struct DependencyKindLayout;
layout!(DependencyKindLayout: (When, Option<u32>, u32), 1,
|&(when, task, delay_min), w| {
    let has_more = task.is_some() || delay_min > 0;
    w.u8(when as u8 | u8::from(has_more) << 7);
    if has_more {
        w.u32(task.unwrap_or(u32::MAX));
        w.u32(delay_min);
    }
},
|r| {
    let tag = r.u8()?;
    let when = When::ALL.into_iter().find(|when| *when as u8 == tag & 127);
    let (task, delay_min) = if tag & 128 == 0 { (u32::MAX, 0) } else { (r.u32()?, r.u32()?) };
    let task = Some(task).filter(|task| *task < u32::MAX);
    let is_shortest = (tag & 128 != 0) == (task.is_some() || delay_min > 0);
    Ok((when.filter(|_| is_shortest).ok_or(DecodeError::Unknown("dependency"))?, task, delay_min))
});

/// Whether a job is held, and who may release it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Debug)]
#[repr(u8)]
pub enum Hold {
    #[default]
    No = 0,
    /// Held by the job's user.
    ByUser = 1,
    /// Held by an operator; only an operator may release the job.
    ByOperator = 2,
}

#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Waits {
    /// Dependencies on other jobs. All must be satisfied, unless `is_any` is set.
    pub after: Vec<After>,
    /// Whether all earlier jobs with the same user and name must have ended.
    pub is_singleton: bool,
    /// Earliest start, in ns since 1970. In a request it may be a delay, marked by [`Waits::RELATIVE_BEGIN_FLAG`].
    pub begin_ns: Option<u64>,
    pub held: Hold,
    /// The job is being stopped in order to be requeued.
    pub is_requeued: bool,
    /// The job ended early, and nodes keep its checkpoints and results for a resume.
    pub awaits_resume: bool,
    /// Whether one satisfied dependency, of `after` or `is_singleton`, is enough.
    pub is_any: bool,
    /// The job stays pending even if its dependencies can never be satisfied.
    pub stays: bool,
}

/// Why a `--dependency` value is invalid.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum DependencyParseError {
    #[error(
        "wanted afterok:ID, afterany:ID, afternotok:ID, aftercorr:ID, after:ID or singleton, with commas between"
    )]
    Syntax,
    #[error("{0} is not a job number")]
    InvalidJobId(String),
    #[error("afterburstbuffer: dc has no burst buffers; use afterany")]
    BurstBuffer,
    #[error("aftercorr cannot be one of several alternatives (?)")]
    AftercorrAlternative,
    #[error("a job waits for {DEPENDENCIES_MAX} others at most")]
    TooMany,
}

impl Waits {
    /// The bit that marks a begin time as a relative delay, independent of any host's wall clock.
    pub const RELATIVE_BEGIN_FLAG: u64 = 1 << 63;

    #[must_use]
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// Parses `afterok:ID[:ID…]` and the other kinds, `singleton`, and a bare `ID` for `afterany:ID`. With commas
    /// between items all must be satisfied; any `?` instead makes one enough.
    pub fn parse(text: &str) -> Result<Self, DependencyParseError> {
        let mut waits = Self { is_any: text.contains('?'), ..Self::default() };
        let mut is_in_brackets = false;
        let separates = |c| {
            is_in_brackets = c == '[' || is_in_brackets && c != ']';
            matches!(c, ',' | '?') && !is_in_brackets
        };
        for item in text.to_ascii_lowercase().split(separates) {
            let (word, jobs) = match item.split_once(':') {
                Some(("afterburstbuffer", _)) => return Err(DependencyParseError::BurstBuffer),
                Some(both) => both,
                None if item == "singleton" => {
                    waits.is_singleton = true;
                    continue;
                }
                None if item.starts_with(|c: char| c.is_ascii_digit()) => (When::AfterAny.keyword(), item),
                None => return Err(DependencyParseError::Syntax),
            };
            let when = When::ALL
                .into_iter()
                .find(|when| when.keyword() == word)
                .ok_or(DependencyParseError::Syntax)?;
            for job in jobs.split(':') {
                for after in After::parse(when, job)? {
                    if !waits.after.contains(&after) {
                        waits.after.push(after);
                    }
                }
                if waits.after.len() > DEPENDENCIES_MAX {
                    return Err(DependencyParseError::TooMany);
                }
            }
        }
        if waits.is_any && waits.after.iter().any(|after| after.when == When::AfterCorr) {
            return Err(DependencyParseError::AftercorrAlternative);
        }
        Ok(waits)
    }

    /// Removes a satisfied dependency, or all of them if one is enough.
    pub fn mark_satisfied(&mut self, after: &After) {
        self.after.retain(|other| other != after && !self.is_any);
        self.is_singleton &= !std::mem::take(&mut self.is_any);
    }
}

/// Formats the dependencies as [`Waits::parse`] reads them.
impl fmt::Display for Waits {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let items =
            self.after.iter().map(After::to_string).chain(self.is_singleton.then(|| "singleton".into()));
        f.write_str(&items.collect::<Vec<_>>().join(if self.is_any { "?" } else { "," }))
    }
}

/// The layout of a byte of flags, followed by the begin time if there is one.
pub(crate) struct WaitFlagsLayout;
layout!(WaitFlagsLayout: (bool, bool, Hold, bool, bool, bool, Option<u64>), 1,
|&(is_singleton, is_requeued, held, awaits_resume, is_any, stays, begin_ns), w| {
    let bits = u8::from(is_singleton) | u8::from(begin_ns.is_some()) << 1 | u8::from(is_requeued) << 2;
    w.u8(bits | (held as u8) << 3 | u8::from(is_any) << 5 | u8::from(stays) << 6 | u8::from(awaits_resume) << 7);
    begin_ns.iter().for_each(|ns| w.u64(*ns));
},
|r| {
    let bits = r.u8()?;
    let has = |bit: u8| bits >> bit & 1 != 0;
    let begin_ns = if has(1) { Some(r.u64()?) } else { None };
    let held = [Hold::No, Hold::ByUser, Hold::ByOperator].get(usize::from(bits >> 3 & 3));
    Ok((has(0), has(2), *held.ok_or(DecodeError::Unknown("hold"))?, has(7), has(5), has(6), begin_ns))
});

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dependencies_are_parsed_like_slurm_and_stored() {
        for (text, wanted) in [
            (
                "afterok:7:8:7,after:9,singleton,afternotok:1",
                "afterok:7,afterok:8,after:9,afternotok:1,singleton",
            ),
            ("7", "afterany:7"),
            ("AfterOK:1,2", "afterok:1,afterany:2"),
            ("singleton?afterok:7:8,9", "afterok:7?afterok:8?afterany:9?singleton"),
            ("after:7+5:8,afterok:9+5", "after:7+5,after:8,afterok:9"),
            ("afterok:7_*:8_[1,3-4],9_0", "afterok:7,afterok:8_1,afterok:8_3,afterok:8_4,afterany:9_0"),
            ("after:120000004179+1,aftercorr:3_1", "after:12_7+1,afterok:3_1"),
        ] {
            let waits = Waits { stays: text.len() % 2 == 0, ..Waits::parse(text).unwrap() };
            assert_eq!(waits.to_string(), wanted);
            let request = crate::cluster::ResourceRequest { waits, ..Default::default() };
            assert_eq!(crate::cluster::ResourceRequest::from_bytes(&request.to_bytes()), Ok(request));
        }
    }

    #[test]
    fn malformed_dependencies_are_rejected() {
        for (text, why) in [
            ("", "afterok:ID"),
            ("7:8", "afterok:ID"),
            ("afterok", "afterok:ID"),
            ("afterok:7,", "afterok:ID"),
            ("afterok:", " is not a job"),
            ("afterok:+7", "+7"),
            ("after:7+", "7+ is not"),
            ("afterok:7_x", "7_x is not"),
            ("afterok:7_[0-99999]", "at most"),
            ("afterburstbuffer:7", "no burst buffers"),
            ("aftercorr:7?8", "alternatives"),
        ] {
            let reported = Waits::parse(text).unwrap_err().to_string();
            assert!(reported.contains(why), "{text}: {reported}");
        }
    }
}
