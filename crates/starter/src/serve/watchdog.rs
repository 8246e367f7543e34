//! A thread that enforces the lease's expiry if the event loop does not. If the loop hangs in a system call, as on an
//! unresponsive file system, this thread kills or pauses the ranks.

use super::freezer::RankFreezer;
use super::lease::{boottime_ns, set_timer};
use super::suspension::SuspensionDetector;
use dc_host::sweep::kill_descendants_from_other_thread;
use dc_model::lease::LeaseExpiryAction;
use nix::errno::Errno;
use nix::sys::timerfd::{ClockId, TimerFd, TimerFlags};
use nix::unistd::read;
use std::sync::Arc;
use std::sync::{Mutex, MutexGuard, PoisonError};

use std::time::Duration;

/// How long after the lease's end the watchdog waits for the event loop to kill the ranks itself.
const EVENT_LOOP_GRACE: Duration = Duration::from_millis(250);
/// Interval at which the watchdog repeats killing or pausing, to catch processes created meanwhile.
const ENFORCE_INTERVAL: Duration = Duration::from_millis(50);
const WATCHDOG_STACK_BYTES: usize = 256 << 10;

#[derive(Debug)]
struct WatchdogShared {
    timer: TimerFd,
    /// Locked while this thread acts, so that it does not act after a renewal.
    deadline: Mutex<Option<(u64, LeaseExpiryAction)>>,
    freezer: Mutex<RankFreezer>,
    suspension: SuspensionDetector,
}

/// The event loop's handle of the watchdog thread.
#[derive(Debug)]
pub struct LeaseWatchdog {
    shared: Arc<WatchdogShared>,
}

impl LeaseWatchdog {
    /// Starts the thread, without a deadline.
    ///
    /// # Errors
    /// When no thread or timer is available.
    pub fn start(suspension: SuspensionDetector) -> nix::Result<Self> {
        let timer = TimerFd::new(ClockId::CLOCK_BOOTTIME, TimerFlags::TFD_CLOEXEC)?;
        let shared = Arc::new(WatchdogShared {
            timer,
            deadline: Mutex::default(),
            freezer: Mutex::default(),
            suspension,
        });
        let thread = std::thread::Builder::new().name("lease".to_owned()).stack_size(WATCHDOG_STACK_BYTES);
        let its = Arc::clone(&shared);
        thread.spawn(move || its.run()).map_err(|_| Errno::EAGAIN)?;
        Ok(Self { shared })
    }

    /// Arms the watchdog for the lease's expiry, by CLOCK_BOOTTIME; the loop is expected to act first.
    pub fn arm(&self, lease_ends_ns: u64, on_end: LeaseExpiryAction) {
        let at_ns = lease_ends_ns.saturating_add(EVENT_LOOP_GRACE.as_nanos() as u64);
        *lock(&self.shared.deadline) = Some((at_ns, on_end));
        set_timer(&self.shared.timer, at_ns);
    }

    /// Removes the deadline, after the loop has handled the lease's expiry.
    pub fn disarm(&self) {
        *lock(&self.shared.deadline) = None;
    }

    pub fn freezer(&self) -> MutexGuard<'_, RankFreezer> {
        lock(&self.shared.freezer)
    }
}

impl WatchdogShared {
    fn run(&self) {
        let mut count = [0; 8];
        loop {
            match read(&self.timer, &mut count) {
                Ok(_) | Err(Errno::EINTR) => {}
                Err(_) => return,
            }
            while self.enforce_deadline() {
                std::thread::sleep(ENFORCE_INTERVAL);
            }
        }
    }

    /// Kills or pauses the ranks if the deadline has passed; returns whether it has.
    fn enforce_deadline(&self) -> bool {
        let deadline = lock(&self.deadline);
        let Some((_, on_end)) = deadline.filter(|(at_ns, _)| *at_ns <= boottime_ns()) else { return false };
        match on_end {
            _ if self.suspension.extension_until_ns().is_some() => {}
            LeaseExpiryAction::Kill => kill_descendants_from_other_thread(),
            LeaseExpiryAction::Pause => lock(&self.freezer).stop_other_programs(),
            LeaseExpiryAction::Run => {}
        }
        true
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
