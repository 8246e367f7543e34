//! Which log messages the variable `DC_LOG` enables, for dcrun and both daemons.

use tracing_subscriber::filter::{LevelFilter, Targets};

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
