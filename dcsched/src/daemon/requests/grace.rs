//! Warns users who ask for a longer grace period than the site allows. The limit itself is applied in each starter's
//! first message (`submission.rs`).

use crate::daemon::Daemon;
use dc_model::job::JobOptions;

impl Daemon {
    /// Returns a warning if the job's grace period exceeds the site's limit. The default period never warns.
    pub(crate) fn grace_warning(&self, options: &JobOptions) -> Option<String> {
        let (asked_ms, most_ms) = (options.grace_ms, self.settings.grace_max_ms);
        (asked_ms > most_ms && asked_ms != JobOptions::default().grace_ms).then(|| {
            let [asked_s, most_s] = [asked_ms, most_ms].map(|ms| ms as f64 / 1000.0);
            format!(
                "DC_GRACE is {asked_s} s, but this cluster kills a stopped job after {most_s} s (grace_max in dc.toml): \
                 use --signal to be warned earlier"
            )
        })
    }
}
