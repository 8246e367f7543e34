//! The scheduler's clock: CLOCK_BOOTTIME, which does not jump and runs on while the host sleeps, plus an
//! offset, so that times on disk keep their meaning after a restart of dcsched or its host. The cluster's date is
//! a second offset from that; `clocks.rs` keeps it with this host's time of day while that is right.

use dc_model::cluster::Waits;
use dc_model::{JobUuid, Tick};
use dcsched_accounting::note::Clock;
use nix::time::{ClockId, clock_gettime};
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};

static OFFSET_NS: AtomicU64 = AtomicU64::new(0);
static DATE_OFFSET_NS: AtomicI64 = AtomicI64::new(0);

/// Resolution of the clock notes in the journal: it bounds their number.
pub const NOTE_NS: u64 = 10_000_000;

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

/// This host's time of day in seconds since 1970, right or wrong.
#[must_use]
pub fn own_unix_s() -> u64 {
    read(ClockId::CLOCK_REALTIME) / 1_000_000_000
}

/// The time of day in seconds, as an epoch that counting will not reach.
#[must_use]
pub fn epoch_of_day() -> u32 {
    u32::try_from(own_unix_s()).unwrap_or(0)
}

/// By how much this host's time of day is ahead of a time on the axis that is now, in ns.
#[must_use]
pub fn own_offset_ns(now: Tick) -> i64 {
    read(ClockId::CLOCK_REALTIME).wrapping_sub(now).cast_signed()
}

/// By how much a time of day was ahead of the axis, in ns.
#[must_use]
pub fn offset_ns(Clock { tick, unix_ms }: Clock) -> i64 {
    unix_ms.saturating_mul(1_000_000).wrapping_sub(tick).cast_signed()
}

/// By how much the cluster's date is ahead of the axis, in ns.
#[must_use]
pub fn date_offset_ns() -> i64 {
    DATE_OFFSET_NS.load(Ordering::Relaxed)
}

pub fn set_date_offset(ns: i64) {
    DATE_OFFSET_NS.store(ns, Ordering::Relaxed);
}

/// The cluster's date at a time, in ms since 1970.
#[must_use]
pub fn date_ms(at: Tick) -> u64 {
    at.saturating_add_signed(date_offset_ns()) / 1_000_000
}

/// The cluster's date, in ms since 1970.
#[must_use]
pub fn unix_ms() -> u64 {
    date_ms(now())
}

/// A date, in ns since 1970, on this clock.
#[must_use]
pub fn of_day(unix_ns: u64) -> Tick {
    unix_ns.saturating_add_signed(date_offset_ns().saturating_neg())
}

/// The begin time of a request on this clock.
#[must_use]
pub fn of_begin(begin_ns: u64) -> Tick {
    begin_ns
        .checked_sub(Waits::DELAY)
        .map_or_else(|| of_day(begin_ns), |delay_ns| now().saturating_add(delay_ns))
}

/// Continues the journal's time axis (boot ID and offset) if the host has not rebooted since. On another boot the
/// host's time of day guesses how much time has passed since the last clock note, and the core checks that. The axis
/// shows at least `now_min`. Gives the axis in force.
pub fn set_axis(known: Option<([u8; 16], u64)>, noted: Clock, now_min: Tick) -> ([u8; 16], u64) {
    let text = std::fs::read_to_string("/proc/sys/kernel/random/boot_id").unwrap_or_default();
    let boot = JobUuid::parse(text.trim()).unwrap_or(JobUuid([0; 16])).0;
    set_date_offset(offset_ns(noted));
    let by_day = || {
        let guess = of_day(read(ClockId::CLOCK_REALTIME)).max(noted.tick.saturating_add(2 * NOTE_NS));
        guess.saturating_sub(since_boot())
    };
    let offset_ns = known.filter(|(of, _)| *of == boot).map_or_else(by_day, |(_, offset_ns)| offset_ns);
    let offset_ns = offset_ns.max(now_min.saturating_sub(since_boot()));
    OFFSET_NS.store(offset_ns, Ordering::Relaxed);
    (boot, offset_ns)
}
