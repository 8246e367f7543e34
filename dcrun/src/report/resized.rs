//! How the requests for memory and time have changed during a job.

use crate::show::amount::counted;
use dc_model::{Record, size};
use serde::Serialize;

/// Also the object `resized` of the JSON report; 0 stands for no change.
#[derive(Clone, Copy, PartialEq, Default, Debug, Serialize)]
pub struct Resized {
    mem_raises: u64,
    mem_most_bytes: u64,
    later_mem_factor: f64,
    time_raises: u64,
    time_most_s: u32,
    later_time_s: u32,
}

impl Resized {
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

    /// A line about memory and one about time, where they changed.
    pub fn lines(&self) -> impl Iterator<Item = String> {
        let line = |what: &str, raises: u64, most: String, later: Option<String>| {
            let raised = (raises > 0)
                .then(|| format!("{} got more, up to {most}", counted(raises, "retry", "retries")));
            let later =
                later.map(|later| format!("later subtasks got {later}, based on what earlier ones used"));
            let parts: Vec<String> = raised.into_iter().chain(later).collect();
            (!parts.is_empty()).then(|| format!("{what}: {}", parts.join("; ")))
        };
        let memory =
            (self.later_mem_factor > 0.0).then(|| format!("{} times their request", self.later_mem_factor));
        let time = (self.later_time_s > 0).then(|| format!("{} s", self.later_time_s));
        let memory = line("memory", self.mem_raises, size::shown(self.mem_most_bytes), memory);
        memory.into_iter().chain(line("time", self.time_raises, format!("{} s", self.time_most_s), time))
    }
}
