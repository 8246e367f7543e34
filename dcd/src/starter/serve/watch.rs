//! A thread that enforces the end of the lease if the loop does not. Mostly the loop is in time; if it hangs
//! in a system call (a file system that does not answer) this thread kills the ranks.

use super::lease::{boottime_ns, set_timer};
use super::suspension::Suspension;
use crate::sweep::strike_from_beside;
use nix::errno::Errno;
use nix::sys::timerfd::{ClockId, TimerFd, TimerFlags};
use nix::unistd::read;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// How long after the lease's end the loop may take to kill the ranks itself.
const LOOP_MAX: Duration = Duration::from_millis(250);
/// Interval at which processes created meanwhile are killed.
const LOOK_AGAIN: Duration = Duration::from_millis(50);
const STACK_BYTES: usize = 256 << 10;

#[derive(Debug)]
struct Shared {
    timer: TimerFd,
    /// When this thread kills the ranks; 0: never.
    at_ns: AtomicU64,
    suspension: Suspension,
}

/// The loop's handle of the thread.
#[derive(Debug)]
pub struct Watch {
    shared: Arc<Shared>,
}

impl Watch {
    /// Starts the thread, without a deadline.
    ///
    /// # Errors
    /// When no thread or timer is available.
    pub fn start(suspension: Suspension) -> nix::Result<Self> {
        let timer = TimerFd::new(ClockId::CLOCK_BOOTTIME, TimerFlags::TFD_CLOEXEC)?;
        let shared = Arc::new(Shared { timer, at_ns: AtomicU64::new(0), suspension });
        let thread = std::thread::Builder::new().name("lease".to_owned()).stack_size(STACK_BYTES);
        let its = Arc::clone(&shared);
        thread.spawn(move || its.run()).map_err(|_| Errno::EAGAIN)?;
        Ok(Self { shared })
    }

    /// Sets the end of the lease, by CLOCK_BOOTTIME: the loop is expected to act on it.
    pub fn expect(&self, lease_ends_ns: u64) {
        let at_ns = lease_ends_ns.saturating_add(LOOP_MAX.as_nanos() as u64);
        self.shared.at_ns.store(at_ns, Ordering::Release);
        set_timer(&self.shared.timer, at_ns);
    }

    /// The loop has acted on the end of the lease: removes the deadline.
    pub fn rest(&self) {
        self.shared.at_ns.store(0, Ordering::Release);
    }
}

impl Shared {
    fn run(&self) {
        let mut count = [0; 8];
        loop {
            match read(&self.timer, &mut count) {
                Ok(_) | Err(Errno::EINTR) => {}
                Err(_) => return,
            }
            // The lease may have been renewed, or its end handled, in this moment.
            let is_due = || (1..=boottime_ns()).contains(&self.at_ns.load(Ordering::Acquire));
            while is_due() {
                if self.suspension.reprieve_ns().is_none() {
                    strike_from_beside();
                }
                std::thread::sleep(LOOK_AGAIN);
            }
        }
    }
}
