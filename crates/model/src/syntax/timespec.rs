//! Parses time limits: Slurm's six forms, and numbers with a unit.

use std::fmt;
use std::time::Duration;

const SECOND_MS: u64 = 1000;
const MINUTE_MS: u64 = 60 * SECOND_MS;
const HOUR_MS: u64 = 60 * MINUTE_MS;
const DAY_MS: u64 = 24 * HOUR_MS;

/// A positive duration.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct TimeSpec {
    /// The time in milliseconds; a whole number of seconds when it was parsed from text.
    pub ms: u64,
}

/// Why a text is not a valid time.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum TimeSpecError {
    #[error("not a time: wanted minutes, min:sec, h:m:s, d-h, d-h:m, d-h:m:s, or a number with s, m, h or d")]
    Syntax,
    /// More milliseconds than a u64 holds.
    #[error("the time is far too long")]
    Overflow,
}

impl TimeSpec {
    #[must_use]
    pub fn duration(self) -> Duration {
        Duration::from_millis(self.ms)
    }
}

/// Parses `min`, `min:sec`, `h:m:s`, `d-h`, `d-h:m`, `d-h:m:s`, and `30s`, `30m`, `2h`, `1d`. `None` for 0,
/// which means no limit, as in Slurm. Also as in Slurm, no field has an upper bound: `90:00` is an hour and a
/// half.
pub fn parse(text: &str) -> Result<Option<TimeSpec>, TimeSpecError> {
    let (fields, units): (Vec<&str>, &[u64]) = match text.split_once('-') {
        Some((days, rest)) => {
            let fields: Vec<&str> = [days].into_iter().chain(rest.split(':')).collect();
            (fields, &[DAY_MS, HOUR_MS, MINUTE_MS, SECOND_MS])
        }
        None => {
            let unit = match text.as_bytes().last() {
                Some(b's') => Some(&[SECOND_MS]),
                Some(b'm') => Some(&[MINUTE_MS]),
                Some(b'h') => Some(&[HOUR_MS]),
                Some(b'd') => Some(&[DAY_MS]),
                _ => None,
            };
            match (unit, text.split(':').collect::<Vec<_>>()) {
                (Some(unit), _) => (vec![&text[..text.len() - 1]], unit),
                (None, fields) if fields.len() == 3 => (fields, &[HOUR_MS, MINUTE_MS, SECOND_MS]),
                (None, fields) => (fields, &[MINUTE_MS, SECOND_MS]),
            }
        }
    };
    // Checks the syntax of all fields before their size, so that errors in the syntax are reported first.
    if fields.len() > units.len() || !fields.iter().all(|field| is_number(field)) {
        return Err(TimeSpecError::Syntax);
    }
    let mut ms: u64 = 0;
    for (field, unit) in fields.iter().zip(units) {
        let number: u64 = field.parse().map_err(|_| TimeSpecError::Overflow)?;
        let part = number.checked_mul(*unit).ok_or(TimeSpecError::Overflow)?;
        ms = ms.checked_add(part).ok_or(TimeSpecError::Overflow)?;
    }
    Ok((ms > 0).then_some(TimeSpec { ms }))
}

/// A job's time limit, as `-t` and `TimeLimit=` take it.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub enum TimeLimit {
    #[default]
    Unlimited,
    Limited(TimeSpec),
}

impl TimeLimit {
    #[must_use]
    pub fn duration(self) -> Option<Duration> {
        match self {
            Self::Unlimited => None,
            Self::Limited(time) => Some(time.duration()),
        }
    }

    /// The time limit in ns, as requests and the journal carry it; `None` if unlimited.
    #[must_use]
    pub fn ns(self) -> Option<u64> {
        self.duration().map(|limit| u64::try_from(limit.as_nanos()).unwrap_or(u64::MAX))
    }
}

impl std::str::FromStr for TimeLimit {
    type Err = TimeSpecError;

    /// Takes the forms of [`parse`]. As in Slurm, `0`, `-1`, `unlimited` and `infinite` are no limit.
    fn from_str(text: &str) -> Result<Self, Self::Err> {
        if ["unlimited", "infinite", "-1"].iter().any(|word| text.eq_ignore_ascii_case(word)) {
            return Ok(Self::Unlimited);
        }
        Ok(parse(text)?.map_or(Self::Unlimited, Self::Limited))
    }
}

fn is_number(field: &str) -> bool {
    !field.is_empty() && field.bytes().all(|byte| byte.is_ascii_digit())
}

impl fmt::Display for TimeSpec {
    /// Slurm's format: `[d-]hh:mm:ss`, with milliseconds if there are any. [`parse`] accepts it without
    /// milliseconds.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&crate::format::format_padded_clock(self.ms))?;
        match self.ms % SECOND_MS {
            0 => Ok(()),
            ms => write!(f, ".{ms:03}"),
        }
    }
}

/// A remaining time as squeue prints it, `[[days-]hours:]minutes:seconds`; `None` for words such as `UNLIMITED`.
#[must_use]
pub fn parse_squeue_time_left(text: &str) -> Option<std::time::Duration> {
    let parts = text.trim().rsplit([':', '-']).zip([1, 60, 3600, 86_400]);
    let seconds = parts.map(|(part, unit)| Some(u64::from(part.parse::<u32>().ok()?) * unit));
    seconds.sum::<Option<u64>>().map(std::time::Duration::from_secs)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn slurms_words_for_no_limit_are_unlimited() {
        for text in ["0", "0:00", "-1", "UNLIMITED", "infinite"] {
            assert_eq!(text.parse(), Ok(TimeLimit::Unlimited), "{text}");
        }
        assert_eq!("90s".parse().map(TimeLimit::ns), Ok(Some(90_000_000_000)));
        assert_eq!("-2".parse::<TimeLimit>(), Err(TimeSpecError::Syntax));
    }

    fn ms(text: &str) -> Option<u64> {
        parse(text).unwrap_or_else(|e| panic!("{text:?}: {e}")).map(|time| time.ms)
    }

    #[test]
    fn all_time_formats_are_parsed() {
        for (text, seconds) in [
            ("30", 1800),
            ("1:30", 90),
            ("90:75", 5475),
            ("2:03:04", 7384),
            ("1-2", 93_600),
            ("1-2:03", 93_780),
            ("1-2:03:04", 93_784),
            ("0-0:00:01", 1),
            ("30s", 30),
            ("30m", 1800),
            ("2h", 7200),
            ("1d", 86_400),
            ("007", 420),
        ] {
            assert_eq!(ms(text), Some(seconds * 1000), "{text}");
        }
    }

    #[test]
    fn zero_is_no_limit() {
        for text in ["0", "0:0", "0:00:00", "0-0", "0s", "0d"] {
            assert_eq!(ms(text), None, "{text}");
        }
    }

    #[test]
    fn malformed_times_are_rejected() {
        for text in [
            "",
            "-",
            "x",
            "-1",
            "+1",
            " 1",
            "1 ",
            "1.5",
            "1:",
            ":1",
            "1:2:3:4",
            "1-",
            "-1:2",
            "1-2-3",
            "1-2:3:4:5",
            "s",
            "5x",
            "1:30s",
            "1-2h",
            "٣",
            "5µ",
            "1ms",
        ] {
            assert_eq!(parse(text), Err(TimeSpecError::Syntax), "{text}");
        }
        for text in
            ["99999999999999999999", "18446744073709551615", "213503982335d", "213503982334-99:99999999"]
        {
            assert_eq!(parse(text), Err(TimeSpecError::Overflow), "{text}");
        }
        assert!(parse("213503982334d").is_ok());
    }

    #[test]
    fn times_are_displayed_in_slurm_format() {
        let shown = |ms| TimeSpec { ms }.to_string();
        assert_eq!(shown(90_000), "00:01:30");
        assert_eq!(shown(93_784_000), "1-02:03:04");
        assert_eq!(shown(1_005), "00:00:01.005");
    }

    proptest! {
        #[test]
        fn displayed_times_parse_back(seconds in 1u64..1 << 50) {
            let time = TimeSpec { ms: seconds * 1000 };
            prop_assert_eq!(parse(&time.to_string()), Ok(Some(time)));
        }

        #[test]
        fn time_parser_never_panics(text in "[0-9smhd:. -]{0,12}|\\PC{0,8}") {
            let _ = parse(&text);
        }
    }
}
