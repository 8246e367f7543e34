//! Polls for conditions that no event announces, with a deadline.

use std::time::{Duration, Instant};

/// The factor for times within which a program must have started. The machine of tools/aarch64 is many times slower.
pub const SLOWDOWN: u64 = if option_env!("DC_TEST_EMULATED").is_some() { 10 } else { 1 };
/// The limit for any wait. Generous, because test machines are busy.
pub const DEADLINE: Duration = Duration::from_secs(60 * SLOWDOWN);
const PAUSE_MIN: Duration = Duration::from_millis(3);
const PAUSE_MAX: Duration = Duration::from_millis(250);

/// Polls until `probe` returns `Some`; panics after [`DEADLINE`].
pub fn until<T>(what: &str, probe: impl FnMut() -> Option<T>) -> T {
    within(DEADLINE, probe).unwrap_or_else(|| panic!("waited {DEADLINE:?} for {what}"))
}

/// Polls until the condition holds, for tests in which the limit matters.
pub fn holds_within(limit: Duration, what: &str, mut holds: impl FnMut() -> bool) {
    within(limit, || holds().then_some(())).unwrap_or_else(|| panic!("waited {limit:?} for {what}"));
}

/// As [`until`], with another deadline, and without a panic.
pub fn within<T>(limit: Duration, mut probe: impl FnMut() -> Option<T>) -> Option<T> {
    let start = Instant::now();
    loop {
        let before = Instant::now();
        if let Some(found) = probe() {
            return Some(found);
        }
        if start.elapsed() > limit {
            return None;
        }
        // A probe that starts a command is costly: in a long wait it must leave the CPU to other tests.
        std::thread::sleep(PAUSE_MIN + (before.elapsed() * 4).min(start.elapsed() / 4).min(PAUSE_MAX));
    }
}
