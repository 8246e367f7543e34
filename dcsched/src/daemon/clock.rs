//! The scheduler's clock: CLOCK_BOOTTIME, which does not jump and runs on while the host sleeps, plus an
//! offset, so that times on disk keep their meaning after a restart of dcsched or its host.

use dc_model::{JobUuid, Tick};
use nix::time::{ClockId, clock_gettime};
use std::sync::atomic::{AtomicU64, Ordering};

static OFFSET_NS: AtomicU64 = AtomicU64::new(0);

fn read(clock: ClockId) -> u64 {
    // This never fails on Linux.
    clock_gettime(clock).map_or(0, |at| {
        let (s, ns) = (u64::try_from(at.tv_sec()).unwrap_or(0), u64::try_from(at.tv_nsec()).unwrap_or(0));
        s.saturating_mul(1_000_000_000).saturating_add(ns)
    })
}

/// Now, in ns.
#[must_use]
pub fn now() -> Tick {
    read(ClockId::CLOCK_BOOTTIME).saturating_add(OFFSET_NS.load(Ordering::Relaxed))
}

/// The time since the host's boot, in ns; unlike [`now`] it does not move with the axis.
#[must_use]
pub fn since_boot() -> Tick {
    read(ClockId::CLOCK_BOOTTIME)
}

/// The time of day in seconds, as an epoch that counting will not reach.
#[must_use]
pub fn epoch_of_day() -> u32 {
    u32::try_from(unix_ms() / 1000).unwrap_or(0)
}

/// The time of day, in ms since 1970.
#[must_use]
pub fn unix_ms() -> u64 {
    read(ClockId::CLOCK_REALTIME) / 1_000_000
}

/// A time of day, in ns since 1970, on this clock.
#[must_use]
pub fn of_day(unix_ns: u64) -> Tick {
    now().saturating_add(unix_ns).saturating_sub(read(ClockId::CLOCK_REALTIME))
}

/// Continues the journal's time axis (boot ID and offset) if the host has not rebooted since. After a reboot
/// the host's time of day tells how long it was down. Another host's clock may be ahead of this one's, so the axis
/// shows at least `now_min`. Gives the axis in force.
pub fn set_axis(known: Option<([u8; 16], u64)>, now_min: Tick) -> ([u8; 16], u64) {
    let text = std::fs::read_to_string("/proc/sys/kernel/random/boot_id").unwrap_or_default();
    let boot = JobUuid::parse(text.trim()).unwrap_or(JobUuid([0; 16])).0;
    let by_day = || read(ClockId::CLOCK_REALTIME).saturating_sub(read(ClockId::CLOCK_BOOTTIME));
    let offset_ns = known.filter(|(of, _)| *of == boot).map_or_else(by_day, |(_, offset_ns)| offset_ns);
    let offset_ns = offset_ns.max(now_min.saturating_sub(since_boot()));
    OFFSET_NS.store(offset_ns, Ordering::Relaxed);
    (boot, offset_ns)
}
