//! The lease: until when ranks may run, whether or not a client is connected. Measured by CLOCK_BOOTTIME,
//! which also runs while the machine sleeps and which nobody can set. The table is in docs/design/starter-states.md,
//! and a test compares the two.

use super::freezer::RankFreezer;
use super::suspension::SuspensionDetector;
use super::watchdog::LeaseWatchdog;
use crate::named_enum::named_enum;
use dc_model::lease::{LeaseExpiryAction, LeaseTerms};
use nix::sys::time::{TimeSpec, TimeValLike};
use nix::sys::timerfd::{ClockId, Expiration, TimerFd, TimerFlags, TimerSetTimeFlags};
use nix::time::clock_gettime;
use std::sync::MutexGuard;
use std::time::Duration;

/// For how many lease lengths a starter keeps running after its lease has ended, so that its reports can be fetched.
pub const REPORT_RETENTION_LEASES: u32 = 10;
/// The minimum time for which reports are retained, however short leases are.
const REPORT_RETENTION_MIN: Duration = Duration::from_secs(1);

const TIMER_INSTANT_NS_MAX: i64 = 100 * 365 * 24 * 3600 * 1_000_000_000;

named_enum! {
    StarterLeaseState {
        /// No lease was received yet.
        Awaited = "awaited",
        Held = "held",
        /// The lease has expired: ranks are paused or keep running, as the terms say, and none is launched.
        Lapsed = "lapsed",
        /// The lease has expired, and nothing runs.
        Over = "over",
        /// The starter is to exit: its reports were fetched, or the time for that is over.
        Ended = "ended",
    }
}

named_enum! {
    StarterLeaseEvent {
        /// A new expiry time was received.
        Renewed = "renewed",
        RanOut = "ran out",
        /// The lease's timer has fired, and the lease's terms say that ranks are not killed yet.
        Expired = "expired",
        /// The scheduler has killed the attempts that it abandoned, and the lease is valid.
        Resumed = "resumed",
        /// No client is connected, nothing runs, and no retained report or output matters.
        Unneeded = "unneeded",
    }
}

named_enum! {
    StarterLeaseAction {
        /// Set the timer to the new end of the lease.
        SetTimer = "set timer",
        /// Kill everything at once.
        KillAll = "kill all",
        /// Set the timer to the end of the report retention time.
        Stay = "stay",
        End = "end",
        /// Drop the attempts that have not started, pause the others if the lease's terms say so, and set the timer to
        /// the outage limit.
        Pause = "pause",
        Thaw = "thaw",
    }
}

#[must_use]
pub fn transition(
    state: StarterLeaseState,
    event: StarterLeaseEvent,
) -> (StarterLeaseState, &'static [StarterLeaseAction]) {
    match (state, event) {
        (
            StarterLeaseState::Awaited | StarterLeaseState::Held | StarterLeaseState::Over,
            StarterLeaseEvent::Renewed,
        ) => (StarterLeaseState::Held, &[StarterLeaseAction::SetTimer]),
        (StarterLeaseState::Held, StarterLeaseEvent::Expired) => {
            (StarterLeaseState::Lapsed, &[StarterLeaseAction::Pause])
        }
        (StarterLeaseState::Lapsed, StarterLeaseEvent::Resumed) => {
            (StarterLeaseState::Held, &[StarterLeaseAction::SetTimer, StarterLeaseAction::Thaw])
        }
        (
            StarterLeaseState::Awaited | StarterLeaseState::Held,
            StarterLeaseEvent::RanOut | StarterLeaseEvent::Expired,
        ) => (StarterLeaseState::Over, &[StarterLeaseAction::KillAll, StarterLeaseAction::Stay]),
        (StarterLeaseState::Lapsed, StarterLeaseEvent::RanOut | StarterLeaseEvent::Expired) => (
            StarterLeaseState::Over,
            &[StarterLeaseAction::KillAll, StarterLeaseAction::Thaw, StarterLeaseAction::Stay],
        ),
        (
            StarterLeaseState::Over,
            StarterLeaseEvent::RanOut | StarterLeaseEvent::Expired | StarterLeaseEvent::Unneeded,
        ) => (StarterLeaseState::Ended, &[StarterLeaseAction::End]),
        (StarterLeaseState::Lapsed, StarterLeaseEvent::Renewed)
        | (_, StarterLeaseEvent::Unneeded | StarterLeaseEvent::Resumed)
        | (StarterLeaseState::Ended, _) => (state, &[]),
    }
}

#[must_use]
pub fn boottime_ns() -> u64 {
    clock_gettime(nix::time::ClockId::CLOCK_BOOTTIME)
        .ok()
        .and_then(|now| u64::try_from(now.num_nanoseconds()).ok())
        .unwrap_or(0)
}

/// A starter's lease (until when it may run ranks without hearing from the scheduler), with its timer and watchdog.
#[derive(Debug)]
pub struct StarterLease {
    state: StarterLeaseState,
    timer: TimerFd,
    /// The latest expiry time that was received; 0 if none was.
    received_expiry_ns: u64,
    expiry_ns: u64,
    length: Duration,
    terms: LeaseTerms,
    watchdog: LeaseWatchdog,
    suspension: SuspensionDetector,
}

impl StarterLease {
    /// Creates a provisional lease of this length, which holds until the first real one is received.
    ///
    /// # Errors
    /// When no timer or thread is available.
    pub fn new_provisional(first: Duration) -> nix::Result<Self> {
        let timer =
            TimerFd::new(ClockId::CLOCK_BOOTTIME, TimerFlags::TFD_CLOEXEC | TimerFlags::TFD_NONBLOCK)?;
        let expiry_ns = boottime_ns().saturating_add(nanoseconds(first));
        let suspension = SuspensionDetector::watch().map_err(|_| nix::errno::Errno::EAGAIN)?;
        let state = StarterLeaseState::Awaited;
        let watchdog = LeaseWatchdog::start(suspension.clone())?;
        let lease = Self {
            state,
            timer,
            received_expiry_ns: 0,
            expiry_ns,
            length: first,
            terms: LeaseTerms::default(),
            watchdog,
            suspension,
        };
        lease.arm_for_expiry();
        Ok(lease)
    }

    /// The timer's descriptor: readable when the timer has fired.
    #[must_use]
    pub fn timer(&self) -> &TimerFd {
        &self.timer
    }

    /// Whether the lease has expired, so that nothing may start.
    #[must_use]
    pub fn is_over(&self) -> bool {
        matches!(self.state, StarterLeaseState::Lapsed | StarterLeaseState::Over | StarterLeaseState::Ended)
    }

    #[must_use]
    pub fn has_lapsed(&self) -> bool {
        self.state == StarterLeaseState::Lapsed
    }

    /// Whether the lease's latest expiry time is still in the future.
    #[must_use]
    pub fn is_valid(&self) -> bool {
        boottime_ns() < self.expiry_ns || self.suspension.extension_until_ns().is_some()
    }

    #[must_use]
    pub fn terms(&self) -> LeaseTerms {
        self.terms
    }

    pub fn set_terms(&mut self, terms: LeaseTerms) {
        self.terms = terms;
        if !self.is_over() {
            self.arm_for_expiry();
        }
    }

    pub fn freezer(&self) -> MutexGuard<'_, RankFreezer> {
        self.watchdog.freezer()
    }

    /// Whether the lease allows launching an attempt. Looks at the clock too: the timer may have fired unnoticed.
    #[must_use]
    pub fn allows_launch(&self) -> bool {
        !self.is_over() && self.is_valid()
    }

    /// Returns whether the lease's timer has fired since it was set, and resets that. If this process was just
    /// suspended, the timer is rearmed instead.
    pub fn take_timer_expiry(&mut self) -> bool {
        let mut count = [0; 8];
        let has_fired = nix::unistd::read(&self.timer, &mut count) == Ok(count.len());
        if has_fired
            && !self.is_over()
            && let Some(until_ns) = self.suspension.extension_until_ns()
        {
            self.expiry_ns = until_ns;
            self.arm_for_expiry();
            return false;
        }
        has_fired
    }

    /// Extends the lease to a new expiry time. Returns whether that is accepted: it must be later than the previous
    /// one, and in the future unless it is the first.
    #[must_use]
    pub fn try_extend(&mut self, until_ns: u64) -> bool {
        let now_ns = boottime_ns();
        let is_new = until_ns > self.received_expiry_ns
            && (until_ns > now_ns || self.state == StarterLeaseState::Awaited);
        if is_new {
            self.received_expiry_ns = until_ns;
            self.expiry_ns = until_ns;
            self.length = Duration::from_nanos(until_ns.saturating_sub(now_ns));
            self.suspension.set_lease_length(nanoseconds(self.length));
        }
        is_new
    }

    /// Applies an event to the lease's state machine; returns the resulting actions.
    pub fn apply_event(&mut self, event: StarterLeaseEvent) -> &'static [StarterLeaseAction] {
        let (state, actions) = transition(self.state, event);
        self.state = state;
        actions
    }

    /// Sets the timer to the end of the lease.
    pub fn arm_for_expiry(&self) {
        self.set_timer_at(self.expiry_ns);
        self.watchdog.arm(self.expiry_ns, self.terms.on_expiry);
    }

    /// Sets the lease's timer to the outage limit: the end of the time for which ranks may outlive an expired lease.
    pub fn arm_for_outage_limit(&self) {
        let bound_ns = boottime_ns().saturating_add(self.terms.outage_max_ns);
        self.set_timer_at(bound_ns);
        self.watchdog.arm(bound_ns, LeaseExpiryAction::Kill);
    }

    /// Sets the timer to the end of the report retention time.
    pub fn arm_for_report_retention(&self) {
        self.watchdog.disarm();
        let retention = self.length.saturating_mul(REPORT_RETENTION_LEASES).max(REPORT_RETENTION_MIN);
        self.set_timer_at(boottime_ns().saturating_add(nanoseconds(retention)));
    }

    fn set_timer_at(&self, until_ns: u64) {
        set_timer(&self.timer, until_ns);
    }
}

/// Sets a timer to an instant of its own clock, capped at a hundred years of uptime.
pub fn set_timer(timer: &TimerFd, at_ns: u64) {
    let at = TimeSpec::nanoseconds(i64::try_from(at_ns).unwrap_or(i64::MAX).min(TIMER_INSTANT_NS_MAX));
    // Fails only for invalid times, and this one is capped.
    let _ = timer.set(Expiration::OneShot(at), TimerSetTimeFlags::TFD_TIMER_ABSTIME);
}

fn nanoseconds(duration: Duration) -> u64 {
    u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX)
}
