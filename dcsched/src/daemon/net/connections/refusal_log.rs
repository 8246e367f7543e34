//! Logs refused connections at a bounded rate: a flood must not fill the log's disk.

use crate::daemon::clock;
use dc_sys::files::escaped;
use tracing::warn;

/// Maximum number of log lines per second about refused connections.
const REFUSAL_LOGS_MAX: u32 = 10;
const REFUSAL_LOG_WINDOW_NS: u64 = 1_000_000_000;

/// Counts the log lines written and suppressed in the current second.
#[derive(Default, Debug)]
pub struct LogRateLimiter {
    since_ns: u64,
    written: u32,
    suppressed: u64,
}

impl LogRateLimiter {
    /// Logs a refused connection, unless there are too many.
    pub fn log_refused_connection(&mut self, from: &str, why: &str) {
        let now_ns = clock::now();
        if now_ns.saturating_sub(self.since_ns) >= REFUSAL_LOG_WINDOW_NS {
            self.since_ns = now_ns;
            self.written = 0;
        }
        if self.written >= REFUSAL_LOGS_MAX {
            self.suppressed += 1;
            return;
        }
        self.written += 1;
        let others = match std::mem::take(&mut self.suppressed) {
            0 => String::new(),
            suppressed => format!(" (and {suppressed} earlier ones, not logged)"),
        };
        warn!(from, "refused a connection: {}{others}", escaped(why));
    }
}
