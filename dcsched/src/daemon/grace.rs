//! Tells users who ask for a longer grace period than the site allows. The bound itself is in each starter's first
//! message (`submission.rs`).

use super::Daemon;
use dc_model::TimeSpec;
use dc_model::job::JobOptions;

impl Daemon {
    /// A job with the default has asked for nothing.
    pub(super) fn grace_warning(&self, options: &JobOptions) -> Option<String> {
        let (asked, most) = (TimeSpec { ms: options.grace_ms }, TimeSpec { ms: self.settings.grace_max_ms });
        (asked.ms > most.ms && asked.ms != JobOptions::default().grace_ms).then(|| {
            format!(
                "DC_GRACE asks for {asked}, but this cluster kills a stopped job after {most} (grace_max in dc.toml): \
                 --signal warns a job earlier"
            )
        })
    }
}
