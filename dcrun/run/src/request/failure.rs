//! Options about failures: what is retried, what stops the other ranks, which signal precedes the time limit.

use super::RequestError;
use crate::cli::DcrunArgs;
use dc_model::RestartCauseSet;
use dc_model::job::{RetryGrowth, TimeLimitWarning};
use std::ffi::OsStr;
use std::time::Duration;

/// How long before the time limit the warning signal of `--signal` is sent by default, as in Slurm.
const DEFAULT_WARNING_LEAD: Duration = Duration::from_secs(60);
/// Upper limit for the time between the warning and the time limit, in seconds, as in Slurm.
pub(crate) const WARNING_S_MAX: u64 = 65_535;
pub(crate) const SIGNAL_MAX: u8 = 64;

pub(crate) fn parse_restart_on(given: Option<&str>) -> Result<RestartCauseSet, RequestError> {
    let Some(given) = given else { return Ok(RestartCauseSet::default()) };
    RestartCauseSet::parse(given)
        .map_err(|unknown| RequestError::RestartOn { given: given.to_owned(), word: unknown.word })
}

/// Parses the factor of `--retry-mem` or `--retry-time` into thousandths.
pub fn parse_retry_factor(option: &'static str, given: &str) -> Result<u32, RequestError> {
    if let Ok(factor) = given.parse::<f64>() {
        let permille = (factor * 1000.0).round() as u32;
        if RetryGrowth::is_valid_factor(permille) {
            return Ok(permille);
        }
    }
    Err(RequestError::Factor { option, given: given.to_owned() })
}

pub(crate) fn parse_retry_growth(cli: &DcrunArgs) -> Result<RetryGrowth, RequestError> {
    let mut growth = RetryGrowth::default();
    if let Some(given) = &cli.retry_mem {
        growth.mem_permille = parse_retry_factor("--retry-mem", given)?;
    }
    if let Some(given) = &cli.retry_time {
        growth.time_permille = parse_retry_factor("--retry-time", given)?;
    }
    // A subtask list may give the memory amounts.
    if growth.grows_memory() && cli.mem.is_none() && cli.mem_per_cpu.is_none() && cli.subtasks.is_none() {
        return Err(RequestError::RetryWithoutMemory);
    }
    Ok(growth)
}

/// Whether other subtasks continue after one fails permanently: `--keep-going`, `--partial`, or srun's `-K0`.
pub(crate) fn parse_keep_going(cli: &DcrunArgs) -> Result<bool, RequestError> {
    let keep_going = cli.keep_going || cli.partial;
    let given = cli.kill_on_bad_exit.as_ref();
    // `-K 1 kernel` runs a kernel named 1: srun reads it so as well, and it is a common mistake.
    let first = cli.kernel.first().and_then(|word| word.to_str());
    if let (Some(None), Some(word @ ("0" | "1"))) = (given, first) {
        return Err(RequestError::KillValueSeparated { word: word.to_owned() });
    }
    match given.map(|value| value.as_deref().unwrap_or("1")) {
        None => Ok(keep_going),
        Some("0") => Ok(true),
        Some("1") if keep_going => Err(RequestError::KillAndKeepGoing),
        Some("1") => Ok(false),
        Some(other) => Err(RequestError::InvalidKillValue { given: other.to_owned() }),
    }
}

/// Parses `--signal`: `[B:]SIG[@SECONDS]`.
pub fn parse_time_limit_warning(given: &str) -> Result<TimeLimitWarning, RequestError> {
    let bad = || RequestError::Signal { given: given.to_owned() };
    let (leaders_only, rest) = match given.strip_prefix("B:") {
        Some(rest) => (true, rest),
        None => (false, given),
    };
    let (name, before) = match rest.split_once('@') {
        None => (rest, DEFAULT_WARNING_LEAD),
        Some((name, seconds)) => match super::parse_digits(seconds) {
            Some(seconds) if seconds <= WARNING_S_MAX => (name, Duration::from_secs(seconds)),
            _ => return Err(bad()),
        },
    };
    let signal = dc_client::signal::parse_signal(name).ok_or_else(bad)?;
    Ok(TimeLimitWarning { signal, leaders_only, before_ms: before.as_millis() as u64 })
}

/// Checks that the warning signal of `--signal` has a time limit to precede, and is not due before the job starts.
pub(crate) fn check_time_limit_warning(
    warning: Option<TimeLimitWarning>,
    limit: Option<Duration>,
) -> Result<(), RequestError> {
    let Some(warning) = warning else { return Ok(()) };
    let before = Duration::from_millis(warning.before_ms);
    match limit {
        None => Err(RequestError::SignalWithoutLimit),
        Some(limit) if limit <= before => Err(RequestError::SignalBeforeStart { seconds: before.as_secs() }),
        Some(_) => Ok(()),
    }
}

pub(crate) fn check_exit_error(given: Option<&OsStr>) -> Result<(), RequestError> {
    match given {
        Some(given) if crate::exit_status::parse_exit_error(given).is_none() => {
            Err(RequestError::ExitError { given: given.to_string_lossy().into_owned() })
        }
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dc_model::RestartCause;

    #[test]
    fn signal_option_accepts_names_and_numbers() {
        for (text, signal, leaders_only, before_ms) in [
            ("USR1@60", 10, false, 60_000),
            ("SIGUSR1", 10, false, 60_000),
            ("usr2@0", 12, false, 0),
            ("10@5", 10, false, 5000),
            ("B:TERM@65535", 15, true, 65_535_000),
            ("34@1", 34, false, 1000),
        ] {
            let wanted = TimeLimitWarning { signal, leaders_only, before_ms };
            assert_eq!(parse_time_limit_warning(text), Ok(wanted), "{text}");
        }
        for text in ["", "@60", "USR3@60", "0@1", "65@1", "USR1@", "USR1@1m", "USR1@65536", "R:USR1", "B:"] {
            assert_eq!(
                parse_time_limit_warning(text),
                Err(RequestError::Signal { given: text.to_owned() }),
                "{text:?}"
            );
        }
    }

    #[test]
    fn warning_signal_must_fall_between_start_and_limit() {
        let warning = parse_time_limit_warning("USR1@60").unwrap();
        let limit = |s| Some(Duration::from_secs(s));
        assert_eq!(check_time_limit_warning(Some(warning), limit(61)), Ok(()));
        assert!(check_time_limit_warning(Some(warning), limit(60)).is_err());
        assert!(check_time_limit_warning(Some(warning), None).is_err());
        assert_eq!(check_time_limit_warning(None, None), Ok(()));
    }

    #[test]
    fn restart_on_selects_retry_causes() {
        assert!(parse_restart_on(None).unwrap().contains(RestartCause::Signal));
        assert!(!parse_restart_on(Some("exit")).unwrap().contains(RestartCause::Signal));
        assert!(parse_restart_on(Some("oom")).is_err());
    }
}
