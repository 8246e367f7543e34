//! Sets up the debug log on standard error, filtered by DC_LOG. If DC_LOG is not set, nothing is set up and logging
//! costs nothing.

use tracing_subscriber::EnvFilter;

/// The environment variable that holds the log filter, such as `debug`.
pub const LOG_FILTER_VAR: &str = "DC_LOG";

/// Starts logging if DC_LOG is set. An invalid filter enables all messages.
pub fn init_logging_from_env() {
    let Some(filter) = std::env::var_os(LOG_FILTER_VAR) else { return };
    let filter = EnvFilter::try_new(filter.to_string_lossy()).unwrap_or_else(|_| EnvFilter::new("trace"));
    let subscriber = tracing_subscriber::fmt().with_env_filter(filter).with_writer(std::io::stderr);
    // A closed standard error must not end the job.
    let subscriber = subscriber.log_internal_errors(false);
    // Fails only if a subscriber is set already.
    let _ = subscriber.try_init();
}
