//! A warning when a job is predicted to end after its time limit.

use super::amount::duration;
use std::time::Duration;

/// Warns if the predicted time exceeds the job's own limit or the end of the Slurm job, whichever is earlier.
#[must_use]
pub fn line(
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
    past(predicted_ns, limit_ns, slurm_left.map(|left| left.as_secs()))
        .map(|text| format!("{text}; {advice}"))
}

fn past(predicted_ns: u64, limit_ns: Option<u64>, slurm_left_s: Option<u64>) -> Option<String> {
    let own = limit_ns.map(|ns| (ns, "the time limit"));
    let slurm = slurm_left_s.map(|s| (s.saturating_mul(1_000_000_000), "the end of the Slurm job"));
    let (limit_ns, name) = own.into_iter().chain(slurm).min()?;
    (predicted_ns > limit_ns).then(|| {
        format!("predicted to take {}, but {name} comes after {}", duration(predicted_ns), duration(limit_ns))
    })
}

#[cfg(test)]
mod tests {
    use super::past;

    const HOUR: u64 = 3_600_000_000_000;

    #[test]
    fn the_earlier_limit_counts() {
        assert_eq!(past(HOUR, None, None), None);
        assert_eq!(past(HOUR, Some(HOUR), Some(3600)), None);
        let text = past(2 * HOUR, Some(3 * HOUR), Some(3600)).unwrap();
        assert!(text.contains("the Slurm job comes after 1:00:00"), "{text}");
        let text = past(2 * HOUR, Some(HOUR), Some(7200)).unwrap();
        assert!(text.contains("the time limit comes after 1:00:00"), "{text}");
    }
}
