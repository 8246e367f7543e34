//! The daemon's log: one line for each event, to standard error, which systemd passes to its journal.

use dc_config::log::parse_log_filter;
use tracing_subscriber::prelude::*;

/// The environment variable with the log filter, such as `debug`; default `info`.
const LOG_FILTER_VARIABLE: &str = "DC_LOG";

pub fn init_logging() {
    let filter = std::env::var_os(LOG_FILTER_VARIABLE).map(|filter| filter.to_string_lossy().into_owned());
    let subscriber =
        tracing_subscriber::registry().with(parse_log_filter(filter.as_deref().unwrap_or("info")));
    let lines =
        tracing_subscriber::fmt::layer().with_writer(std::io::stderr).with_ansi(false).with_target(false);
    // A closed standard error must not end the daemon.
    let lines = lines.log_internal_errors(false);
    // The journal adds the time itself. Initialization only fails if it was already done.
    let _ = match std::env::var_os("JOURNAL_STREAM").is_some() {
        true => subscriber.with(lines.without_time()).try_init(),
        false => subscriber.with(lines).try_init(),
    };
}
