//! A warning when a job is predicted to end after its time limit.

use dc_model::format::format_duration;
use std::time::Duration;

/// Warns if the predicted time exceeds the job's own limit or the end of the Slurm job, whichever is earlier.
#[must_use]
pub(crate) fn overrun_warning(
    predicted_ns: u64,
    time_limit: Option<Duration>,
    slurm_left: Option<Duration>,
    is_resumable: bool,
) -> Option<String> {
    let limit_ns = time_limit.map(|limit| u64::try_from(limit.as_nanos()).unwrap_or(u64::MAX));
    let advice = match is_resumable {
        true => "dcrun --resume then continues the job",
        false => "the job can go on after that only if it is started with --continue DIR",
    };
    overrun_text(predicted_ns, limit_ns, slurm_left.map(|left| left.as_secs()))
        .map(|text| format!("{text}; {advice}"))
}

fn overrun_text(predicted_ns: u64, limit_ns: Option<u64>, slurm_left_s: Option<u64>) -> Option<String> {
    let own = limit_ns.map(|ns| (ns, "the time limit"));
    let slurm = slurm_left_s.map(|s| (s.saturating_mul(1_000_000_000), "the end of the Slurm job"));
    let (limit_ns, name) = own.into_iter().chain(slurm).min()?;
    if predicted_ns <= limit_ns {
        return None;
    }
    let predicted = format_duration(predicted_ns);
    let limit = format_duration(limit_ns);
    Some(format!("predicted to take {predicted}, but {name} comes after {limit}"))
}

#[cfg(test)]
mod tests {
    use super::overrun_text;

    const HOUR_NS: u64 = 3_600_000_000_000;

    #[test]
    fn overrun_warning_uses_the_earlier_limit() {
        assert_eq!(overrun_text(HOUR_NS, None, None), None);
        assert_eq!(overrun_text(HOUR_NS, Some(HOUR_NS), Some(3600)), None);
        let text = overrun_text(2 * HOUR_NS, Some(3 * HOUR_NS), Some(3600)).unwrap();
        assert!(text.contains("the Slurm job comes after 1:00:00"), "{text}");
        let text = overrun_text(2 * HOUR_NS, Some(HOUR_NS), Some(7200)).unwrap();
        assert!(text.contains("the time limit comes after 1:00:00"), "{text}");
    }
}
