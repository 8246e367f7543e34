//! The lease: until when ranks may run, whether or not a client is connected. Measured by CLOCK_BOOTTIME,
//! which also runs while the machine sleeps and which nobody can set. The table is in docs/design/starter-states.md,
//! and a test compares the two.

use super::freezer::Freezer;
use super::suspension::Suspension;
use super::watchdog::Watchdog;
use crate::named_enum::named_enum;
use dc_model::lease::{LeaseTerms, OnLeaseEnd};
use nix::sys::time::{TimeSpec, TimeValLike};
use nix::sys::timerfd::{ClockId, Expiration, TimerFd, TimerFlags, TimerSetTimeFlags};
use nix::time::clock_gettime;
use std::sync::MutexGuard;
use std::time::Duration;

/// After the lease, the starter stays for this many lease lengths, so that its reports can be fetched.
pub const STORY_LEASES: u32 = 10;
/// The minimum time for which reports are retained, however short leases are.
const STORY_MIN: Duration = Duration::from_secs(1);

const INSTANT_NS_MAX: i64 = 100 * 365 * 24 * 3600 * 1_000_000_000;

named_enum! {
    State {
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
    Event {
        /// A new expiry time was received.
        Renewed = "renewed",
        RanOut = "ran out",
        /// The timer has fired under terms that keep the ranks.
        Expired = "expired",
        /// The scheduler has killed the attempts that it abandoned, and the lease is valid.
        Resumed = "resumed",
        /// No client is connected, nothing runs, and no retained report or output matters.
        Unneeded = "unneeded",
    }
}

named_enum! {
    Act {
        /// Set the timer to the new end of the lease.
        SetTimer = "set timer",
        /// Kill everything at once.
        KillAll = "kill all",
        /// Set the timer to the end of the report retention time.
        Stay = "stay",
        End = "end",
        /// Drop the attempts that have not started, apply the terms to the others, and set the timer to the outage
        /// limit.
        Pause = "pause",
        Thaw = "thaw",
    }
}

#[must_use]
pub fn next(state: State, event: Event) -> (State, &'static [Act]) {
    match (state, event) {
        (State::Awaited | State::Held | State::Over, Event::Renewed) => (State::Held, &[Act::SetTimer]),
        (State::Held, Event::Expired) => (State::Lapsed, &[Act::Pause]),
        (State::Lapsed, Event::Resumed) => (State::Held, &[Act::SetTimer, Act::Thaw]),
        (State::Awaited | State::Held, Event::RanOut | Event::Expired) => {
            (State::Over, &[Act::KillAll, Act::Stay])
        }
        (State::Lapsed, Event::RanOut | Event::Expired) => {
            (State::Over, &[Act::KillAll, Act::Thaw, Act::Stay])
        }
        (State::Over, Event::RanOut | Event::Expired) | (State::Lapsed | State::Over, Event::Unneeded) => {
            (State::Ended, &[Act::End])
        }
        (State::Lapsed, Event::Renewed) | (_, Event::Unneeded | Event::Resumed) | (State::Ended, _) => {
            (state, &[])
        }
    }
}

#[must_use]
pub fn boottime_ns() -> u64 {
    clock_gettime(nix::time::ClockId::CLOCK_BOOTTIME)
        .ok()
        .and_then(|now| u64::try_from(now.num_nanoseconds()).ok())
        .unwrap_or(0)
}

/// The lease and its timer.
#[derive(Debug)]
pub struct Lease {
    state: State,
    timer: TimerFd,
    /// The latest expiry time that was received; 0 if none was.
    said_ns: u64,
    ends_ns: u64,
    length: Duration,
    terms: LeaseTerms,
    watch: Watchdog,
    suspension: Suspension,
}

impl Lease {
    /// Creates a provisional lease of this length, which holds until the first real one is received.
    ///
    /// # Errors
    /// When no timer or thread is available.
    pub fn await_first(first: Duration) -> nix::Result<Self> {
        let timer =
            TimerFd::new(ClockId::CLOCK_BOOTTIME, TimerFlags::TFD_CLOEXEC | TimerFlags::TFD_NONBLOCK)?;
        let ends_ns = boottime_ns().saturating_add(nanoseconds(first));
        let suspension = Suspension::watch().map_err(|_| nix::errno::Errno::EAGAIN)?;
        let (state, watch) = (State::Awaited, Watchdog::start(suspension.clone())?);
        let lease = Self {
            state,
            timer,
            said_ns: 0,
            ends_ns,
            length: first,
            terms: LeaseTerms::default(),
            watch,
            suspension,
        };
        lease.set_to_end();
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
        matches!(self.state, State::Lapsed | State::Over | State::Ended)
    }

    #[must_use]
    pub fn has_lapsed(&self) -> bool {
        self.state == State::Lapsed
    }

    /// Whether the latest expiry time is still in the future.
    #[must_use]
    pub fn is_valid(&self) -> bool {
        boottime_ns() < self.ends_ns || self.suspension.reprieve_ns().is_some()
    }

    #[must_use]
    pub fn terms(&self) -> LeaseTerms {
        self.terms
    }

    pub fn set_terms(&mut self, terms: LeaseTerms) {
        self.terms = terms;
        if !self.is_over() {
            self.set_to_end();
        }
    }

    pub fn freezer(&self) -> MutexGuard<'_, Freezer> {
        self.watch.freezer()
    }

    /// Whether something may be launched. Looks at the clock too: the timer may have fired unnoticed.
    #[must_use]
    pub fn lets_launch(&self) -> bool {
        !self.is_over() && self.is_valid()
    }

    /// Whether the timer has fired since it was set; resets that. After a suspension the timer is rearmed instead.
    pub fn has_run_out(&mut self) -> bool {
        let mut count = [0; 8];
        let has_fired = nix::unistd::read(&self.timer, &mut count).is_ok_and(|bytes| bytes == count.len());
        if has_fired
            && !self.is_over()
            && let Some(until_ns) = self.suspension.reprieve_ns()
        {
            self.ends_ns = until_ns;
            self.set_to_end();
            return false;
        }
        has_fired
    }

    /// Applies a new expiry time. Returns whether it is accepted: it must be later than the previous one, and in the
    /// future unless it is the first.
    #[must_use]
    pub fn takes(&mut self, until_ns: u64) -> bool {
        let now_ns = boottime_ns();
        let is_news = until_ns > self.said_ns && (until_ns > now_ns || self.state == State::Awaited);
        if is_news {
            (self.said_ns, self.ends_ns) = (until_ns, until_ns);
            self.length = Duration::from_nanos(until_ns.saturating_sub(now_ns));
            self.suspension.set_lease(nanoseconds(self.length));
        }
        is_news
    }

    /// Applies an event; returns the resulting actions.
    pub fn on(&mut self, event: Event) -> &'static [Act] {
        let (state, acts) = next(self.state, event);
        self.state = state;
        acts
    }

    /// Sets the timer to the end of the lease.
    pub fn set_to_end(&self) {
        self.set(self.ends_ns);
        self.watch.expect(self.ends_ns, self.terms.on_end);
    }

    /// Sets the timer to the end of the time for which ranks outlive the lease.
    pub fn set_to_bound(&self) {
        let bound_ns = boottime_ns().saturating_add(self.terms.outage_max_ns);
        self.set(bound_ns);
        self.watch.expect(bound_ns, OnLeaseEnd::Kill);
    }

    /// Sets the timer to the end of the report retention time.
    pub fn set_to_story(&self) {
        self.watch.rest();
        let story = self.length.saturating_mul(STORY_LEASES).max(STORY_MIN);
        self.set(boottime_ns().saturating_add(nanoseconds(story)));
    }

    fn set(&self, until_ns: u64) {
        set_timer(&self.timer, until_ns);
    }
}

/// Sets a timer to an instant of its own clock, capped at a hundred years of uptime.
pub fn set_timer(timer: &TimerFd, at_ns: u64) {
    let at = TimeSpec::nanoseconds(i64::try_from(at_ns).unwrap_or(i64::MAX).min(INSTANT_NS_MAX));
    // Fails only for invalid times, and this one is capped.
    let _ = timer.set(Expiration::OneShot(at), TimerSetTimeFlags::TFD_TIMER_ABSTIME);
}

fn nanoseconds(duration: Duration) -> u64 {
    u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX)
}
