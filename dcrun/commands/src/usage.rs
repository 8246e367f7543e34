//! How dcqueue and dcinfo show what jobs use against what they were given.

use dc_model::format::format_short_memory;
use dc_model::usage::{CurrentUsage, UsageTotals};
use serde::Serialize;

/// How busy `given` cores or GPUs are, as a percentage.
pub(crate) fn format_busy(busy_milli: Option<u64>, given: u64) -> String {
    let percent =
        busy_milli.and_then(|milli| (milli / 5).checked_div(given)).map(|halves| halves.div_ceil(2));
    percent.map(|percent| format!("{percent}%")).unwrap_or_default()
}

/// Memory in use and requested, such as `313.0M/4.0G`, or the one that is known.
pub(crate) fn format_memory_use(used: Option<u64>, requested: Option<u64>) -> String {
    match (used.map(format_short_memory), requested.map(format_short_memory)) {
        (used, Some(requested)) => format!("{}/{requested}", used.as_deref().unwrap_or("-")),
        (used, None) => used.unwrap_or_default(),
    }
}

pub(crate) fn format_bytes(bytes: Option<u64>) -> String {
    bytes.map(format_short_memory).unwrap_or_default()
}

/// The object `used` in JSON.
#[derive(Serialize)]
pub(crate) struct UsageJson {
    cores: f64,
    memory_bytes: u64,
    read_bytes_per_s: u64,
    written_bytes_per_s: u64,
    gpus: f64,
    gpu_memory_bytes: u64,
    #[serde(flatten)]
    totals: Option<TotalsJson>,
}

#[derive(Serialize)]
struct TotalsJson {
    cpu_ms: u64,
    peak_bytes: u64,
    read_bytes: u64,
    written_bytes: u64,
}

impl UsageJson {
    pub(crate) fn new(current: CurrentUsage, totals: Option<UsageTotals>) -> Self {
        Self {
            cores: current.cores_milli as f64 / 1e3,
            memory_bytes: current.mem_bytes,
            read_bytes_per_s: current.read_bytes_per_s,
            written_bytes_per_s: current.written_bytes_per_s,
            gpus: current.gpus_milli as f64 / 1e3,
            gpu_memory_bytes: current.gpu_bytes,
            totals: totals.map(|it| TotalsJson {
                cpu_ms: it.cpu_us / 1000,
                peak_bytes: it.peak_bytes,
                read_bytes: it.read_bytes,
                written_bytes: it.written_bytes,
            }),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn use_is_shown_against_what_was_given() {
        let busy = [(Some(1996), 2), (Some(1004), 4), (Some(3000), 1), (Some(5), 0), (None, 2)];
        assert_eq!(busy.map(|(milli, given)| format_busy(milli, given)), ["100%", "25%", "300%", "", ""]);
        let memory =
            [(Some(1 << 20), Some(1 << 30)), (None, Some(1 << 30)), (Some(1 << 20), None), (None, None)];
        assert_eq!(
            memory.map(|(used, asked)| format_memory_use(used, asked)),
            ["1.0M/1.0G", "-/1.0G", "1.0M", ""]
        );
    }
}
