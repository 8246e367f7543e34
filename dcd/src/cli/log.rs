//! The daemon's log: one line for each event, to standard error, which systemd passes to its journal.

use tracing_subscriber::EnvFilter;

/// The environment variable with the log filter, such as `debug`; default `info`.
const LOG_FILTER_VARIABLE: &str = "DC_LOG";

pub fn init_logging() {
    let filter = std::env::var_os(LOG_FILTER_VARIABLE).map(|filter| filter.to_string_lossy().into_owned());
    let filter = EnvFilter::try_new(filter.as_deref().unwrap_or("info"));
    let filter = filter.unwrap_or_else(|_| EnvFilter::new("trace"));
    // A closed standard error must not end the daemon.
    let subscriber =
        tracing_subscriber::fmt().with_env_filter(filter).with_writer(std::io::stderr).with_ansi(false);
    let subscriber = subscriber.with_target(false).log_internal_errors(false);
    // The journal adds the time itself. Initialization only fails if it was already done.
    let _ = match std::env::var_os("JOURNAL_STREAM").is_some() {
        true => subscriber.without_time().try_init(),
        false => subscriber.try_init(),
    };
}
