//! An alarm that has begun and not ended, as `dcctl alarms` lists it. Since version 6.

use crate::layouts;
use crate::wire::Wire;

#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct AlarmRow {
    pub condition: String,
    pub subject: String,
    /// In milliseconds since 1970.
    pub since_ms: u64,
    pub text: String,
    /// The command has run for its begin, and that is on disk.
    pub is_reported: bool,
}

layouts! { Wire;
    struct AlarmRow { condition, subject, since_ms, text, is_reported }
}
