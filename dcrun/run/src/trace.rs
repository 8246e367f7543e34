//! Sets up the debug log on standard error, filtered by DC_LOG. If DC_LOG is not set, nothing is set up and logging
//! costs nothing.

use dc_config::log::parse_log_filter;
use tracing_subscriber::prelude::*;

/// The environment variable that holds the log filter, such as `debug`.
pub(crate) const LOG_FILTER_VAR: &str = "DC_LOG";

/// Starts logging if DC_LOG is set.
pub(crate) fn init_logging_from_env() {
    let Some(filter) = std::env::var_os(LOG_FILTER_VAR) else { return };
    // A closed standard error must not end the job.
    let lines = tracing_subscriber::fmt::layer().with_writer(std::io::stderr).log_internal_errors(false);
    // Fails only if a subscriber is set already.
    let _ = tracing_subscriber::registry()
        .with(parse_log_filter(&filter.to_string_lossy()))
        .with(lines)
        .try_init();
}
