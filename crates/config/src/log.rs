//! Which log messages the variable `DC_LOG` enables, for dcrun and both daemons, and how the daemons write them.

use tracing::{Event, Level, Subscriber};
use tracing_subscriber::filter::{LevelFilter, Targets};
use tracing_subscriber::fmt::format::Writer;
use tracing_subscriber::fmt::{self, FmtContext, FormatEvent, FormatFields};
use tracing_subscriber::prelude::*;
use tracing_subscriber::registry::LookupSpan;

/// Lines for systemd's journal, which adds the time itself, and takes the priority from the start of a line.
struct JournalLines;

impl<S, N> FormatEvent<S, N> for JournalLines
where
    S: Subscriber + for<'a> LookupSpan<'a>,
    N: for<'a> FormatFields<'a> + 'static,
{
    fn format_event(
        &self,
        context: &FmtContext<'_, S, N>,
        mut line: Writer<'_>,
        event: &Event<'_>,
    ) -> std::fmt::Result {
        let priority = match *event.metadata().level() {
            Level::ERROR => 3,
            Level::WARN => 4,
            Level::INFO => 6,
            _ => 7,
        };
        write!(line, "<{priority}>")?;
        fmt::format().without_time().with_target(false).format_event(context, line, event)
    }
}

/// A service's children inherit the variable, also where their standard error goes elsewhere.
fn is_stderr_the_journal() -> bool {
    let Ok(stderr) = nix::sys::stat::fstat(std::io::stderr()) else { return false };
    std::env::var("JOURNAL_STREAM") == Ok(format!("{}:{}", stderr.st_dev, stderr.st_ino))
}

/// Makes a daemon log to standard error, one line for each event.
pub fn init_logging() {
    let filter = std::env::var("DC_LOG").unwrap_or_else(|_| "info".to_owned());
    let subscriber = tracing_subscriber::registry().with(parse_log_filter(&filter));
    // A closed standard error must not end the daemon.
    let lines = fmt::layer().with_writer(std::io::stderr).with_ansi(false).log_internal_errors(false);
    // This fails only if it was done before.
    let _ = if is_stderr_the_journal() {
        subscriber.with(lines.event_format(JournalLines)).try_init()
    } else {
        subscriber.with(lines.with_target(false)).try_init()
    };
}

/// Parses levels and `MODULE=LEVEL` pairs, separated by commas. An invalid filter enables all messages.
#[must_use]
pub fn parse_log_filter(text: &str) -> Targets {
    text.parse().unwrap_or_else(|_| Targets::new().with_default(LevelFilter::TRACE))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn log_filter_takes_levels_and_modules() {
        let shows_debug = |text| {
            parse_log_filter(text).would_enable("dcd::data", &LevelFilter::DEBUG.into_level().unwrap())
        };
        assert!(["debug", "TRACE", "warn,dcd=debug", "dcd", "dcd=loud"].into_iter().all(shows_debug));
        assert!(!["", "info", "debug,dcd::data=warn", "dcrun=debug"].into_iter().any(shows_debug));
    }
}
