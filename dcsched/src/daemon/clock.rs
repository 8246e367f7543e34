//! The scheduler's clock, or time axis: CLOCK_BOOTTIME plus an offset, so that stored times keep their meaning after a
//! restart of dcsched or its host. CLOCK_BOOTTIME does not jump, and runs on during suspend. The cluster's date is a
//! second offset from the axis; it follows this host's wall clock while that is correct.

use dc_model::cluster::Waits;
use dc_model::{JobUuid, Tick};
use dcsched_accounting::record::TickAndUnixTime;
use nix::time::{ClockId, clock_gettime};
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};

static TIME_AXIS_OFFSET_NS: AtomicU64 = AtomicU64::new(0);
static DATE_OFFSET_NS: AtomicI64 = AtomicI64::new(0);

/// Resolution of the clock records in the journal, which bounds their number.
pub const CLOCK_RECORD_RESOLUTION_NS: u64 = 10_000_000;

fn read_clock_ns(clock: ClockId) -> u64 {
    // This never fails on Linux.
    let Ok(time) = clock_gettime(clock) else { return 0 };
    let seconds = u64::try_from(time.tv_sec()).unwrap_or(0);
    let ns = u64::try_from(time.tv_nsec()).unwrap_or(0);
    seconds.saturating_mul(1_000_000_000).saturating_add(ns)
}

/// The current time on the scheduler's time axis, in ns.
#[must_use]
pub fn now() -> Tick {
    read_clock_ns(ClockId::CLOCK_BOOTTIME).saturating_add(TIME_AXIS_OFFSET_NS.load(Ordering::Relaxed))
}

/// Returns the time since this host booted, in ns. Unlike [`now`] it does not include the offset of the scheduler's
/// time axis.
#[must_use]
pub fn ns_since_boot() -> Tick {
    read_clock_ns(ClockId::CLOCK_BOOTTIME)
}

/// This host's wall clock in seconds since 1970, which may be wrong.
#[must_use]
pub fn host_unix_s() -> u64 {
    read_clock_ns(ClockId::CLOCK_REALTIME) / 1_000_000_000
}

/// Returns the Unix time in seconds for use as an epoch number, which incrementing an earlier epoch will never reach.
#[must_use]
pub fn epoch_from_wall_clock() -> u32 {
    u32::try_from(host_unix_s()).unwrap_or(0)
}

/// Offset of this host's wall clock from the current tick `now`, in ns.
#[must_use]
pub fn host_offset_ns(now: Tick) -> i64 {
    read_clock_ns(ClockId::CLOCK_REALTIME).wrapping_sub(now).cast_signed()
}

/// Offset of a recorded wall-clock time from the time axis, in ns.
#[must_use]
pub fn recorded_offset_ns(TickAndUnixTime { tick, unix_ms }: TickAndUnixTime) -> i64 {
    unix_ms.saturating_mul(1_000_000).wrapping_sub(tick).cast_signed()
}

/// Offset of the cluster's date from the time axis, in ns.
#[must_use]
pub fn date_offset_ns() -> i64 {
    DATE_OFFSET_NS.load(Ordering::Relaxed)
}

pub fn set_date_offset(ns: i64) {
    DATE_OFFSET_NS.store(ns, Ordering::Relaxed);
}

/// Converts the scheduler tick `at` to the cluster's date, in ms since 1970.
#[must_use]
pub fn unix_ms_at_tick(at: Tick) -> u64 {
    at.saturating_add_signed(date_offset_ns()) / 1_000_000
}

/// The cluster's date, in ms since 1970.
#[must_use]
pub fn unix_ms() -> u64 {
    unix_ms_at_tick(now())
}

/// Converts a date, in ns since 1970, to a scheduler tick.
#[must_use]
pub fn tick_from_unix_ns(unix_ns: u64) -> Tick {
    unix_ns.saturating_add_signed(date_offset_ns().saturating_neg())
}

/// Converts a request's `--begin` time, a date or a delay, to a scheduler tick.
#[must_use]
pub fn tick_from_begin_time(begin_ns: u64) -> Tick {
    match begin_ns.checked_sub(Waits::RELATIVE_BEGIN_FLAG) {
        Some(delay_ns) => now().saturating_add(delay_ns),
        None => tick_from_unix_ns(begin_ns),
    }
}

/// Continues the journal's time axis (boot ID and offset) if the host has not rebooted. After a reboot, the time since
/// the last clock record is estimated from the wall clock, and the core checks that estimate. The axis reads at least
/// `now_min`. Returns the axis in use.
pub fn init_time_axis(
    known: Option<([u8; 16], u64)>,
    last_recorded: TickAndUnixTime,
    now_min: Tick,
) -> ([u8; 16], u64) {
    let text = std::fs::read_to_string("/proc/sys/kernel/random/boot_id").unwrap_or_default();
    let boot = JobUuid::parse(text.trim()).unwrap_or(JobUuid([0; 16])).0;
    set_date_offset(recorded_offset_ns(last_recorded));
    let offset_ns = match known {
        Some((known_boot, offset_ns)) if known_boot == boot => offset_ns,
        _ => {
            let guess = tick_from_unix_ns(read_clock_ns(ClockId::CLOCK_REALTIME))
                .max(last_recorded.tick.saturating_add(2 * CLOCK_RECORD_RESOLUTION_NS));
            guess.saturating_sub(ns_since_boot())
        }
    };
    let offset_ns = offset_ns.max(now_min.saturating_sub(ns_since_boot()));
    TIME_AXIS_OFFSET_NS.store(offset_ns, Ordering::Relaxed);
    (boot, offset_ns)
}
