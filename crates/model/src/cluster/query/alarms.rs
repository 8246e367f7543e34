//! Active alarms, as `dcctl alarms` lists them.

use serde::{Deserialize, Serialize};

#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub struct AlarmRow {
    pub condition: String,
    pub subject: String,
    /// Start of the alarm, in ms since 1970.
    pub since_ms: u64,
    pub text: String,
    /// Whether the site's alarm command has run for the start of this alarm, and that fact is on disk.
    pub is_reported: bool,
}
