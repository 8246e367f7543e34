//! Tracks how a job's memory and time requests were raised while it ran.

use dc_model::Record;
use serde::Serialize;

/// The changes of a job's memory and time requests; 0 means no change. Also the object `resized` of the JSON report.
#[derive(Clone, Copy, PartialEq, Default, Debug, Serialize)]
pub struct RequestResizeSummary {
    pub mem_raises: u64,
    pub mem_most_bytes: u64,
    pub later_mem_factor: f64,
    pub time_raises: u64,
    pub time_most_s: u32,
    pub later_time_s: u32,
}

impl RequestResizeSummary {
    pub fn on_record(&mut self, record: &Record) {
        match record {
            Record::Raised { mem_bytes, time_s, .. } => {
                self.mem_raises += u64::from(*mem_bytes > 0);
                self.time_raises += u64::from(*time_s > 0);
                self.mem_most_bytes = self.mem_most_bytes.max(*mem_bytes);
                self.time_most_s = self.time_most_s.max(*time_s);
            }
            Record::Adjusted(later) => {
                self.later_mem_factor = f64::from(later.mem_permille) / 1000.0;
                self.later_time_s = later.time_s;
            }
            _ => {}
        }
    }
}
