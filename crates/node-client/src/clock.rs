//! The clock of data connections, and dcd's only one: CLOCK_BOOTTIME, which cannot be set and counts while the host sleeps. Lease deadlines
//! for starters use it too.

use nix::time::{ClockId, clock_gettime};

#[must_use]
pub fn boottime_ns() -> u64 {
    // Linux has had it since 2.6.39; if it fails, 0 is safe, as a lease then ends in the past.
    clock_gettime(ClockId::CLOCK_BOOTTIME).map_or(0, |now| {
        let (s, ns) = (now.tv_sec().max(0) as u64, now.tv_nsec().max(0) as u64);
        s.saturating_mul(1_000_000_000).saturating_add(ns)
    })
}
