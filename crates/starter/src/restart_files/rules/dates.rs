//! Reads the date or time in the name of a restart file. Its numbers together are the step of the save. No I/O.

use super::numbers::digit_runs;
use regex_lite::Regex;
use std::ops::Range;
use std::sync::LazyLock;

/// The group `tail` is a number after the day, which may be a time, a rank or a part.
const DATE_PATTERN: &str = r"(?x) (?:^|\D) (?<all>
    (?: \d{4} [-_./] (?:0[1-9]|1[0-2]) [-_./] [0-3]\d
      | [0-3]\d [-_.] [0-3]\d [-_.] (?:19|20)\d\d
      | (?:19|20)\d\d (?:0[1-9]|1[0-2]) [0-3]\d )
    (?: [-_./T\ ] (?: [0-2]\d [-_.:h] [0-5]\d (?:[-_.:m] [0-5]\d)? | (?<tail> \d{4,6} | [0-2]\d) ) )?
    | (?:19|20)\d\d - (?:0[1-9]|1[0-2])
    | \d+ [:h] [0-5]\d (?:[:m] [0-5]\d)?
    | \d\d [-.] [0-5]\d [-.] [0-5]\d
    ) (?:\D|$)";

#[expect(clippy::expect_used, reason = "the pattern is a constant")]
static DATE: LazyLock<Regex> = LazyLock::new(|| Regex::new(DATE_PATTERN).expect("the pattern is valid"));

#[derive(Debug)]
pub struct Date<'a> {
    pub place: Range<usize>,
    /// The numbers, from the year down. The tail is the last.
    pub numbers: Vec<&'a str>,
    pub tail: Option<&'a str>,
}

impl<'a> Date<'a> {
    /// Finds the first date or time in a name.
    pub fn find(name: &'a str) -> Option<Self> {
        let found = DATE.captures(name)?;
        let all = found.name("all")?;
        let text = all.as_str();
        let mut numbers: Vec<&str> = digit_runs(text).into_iter().map(|run| &text[run]).collect();
        if matches!(numbers[..], [day, _, year, ..] if day.len() == 2 && year.len() == 4) {
            numbers.swap(0, 2);
        }
        Some(Self { place: all.range(), numbers, tail: found.name("tail").map(|tail| tail.as_str()) })
    }

    /// A number that grows with the date.
    pub fn value(&self, with_tail: bool) -> f64 {
        let left_out = usize::from(self.tail.is_some() && !with_tail);
        self.numbers[..self.numbers.len() - left_out].concat().parse().unwrap_or(f64::MAX)
    }
}
