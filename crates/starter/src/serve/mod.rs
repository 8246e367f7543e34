//! A serving starter outlives its clients: it accepts connections in a job's directory on its node, and its lease
//! expires at a set time. A private starter has one connection, and its lease lasts as long as that socket.

mod end_reports;
mod freezer;
pub(super) mod lease;
pub(super) mod listener;
mod pause;
mod spool_watch;
mod suspension;
mod watchdog;

pub use end_reports::schedule_end_report_save;
pub use listener::IncomingStarterConnection;

use dc_model::lease::{LeaseExpiryAction, LeaseTerms};
use dc_spool::progress::ProgressSlots;
use lease::{StarterLease, StarterLeaseAction, StarterLeaseEvent};
use listener::StarterListener;
use nix::fcntl::OFlag;
use nix::unistd::dup3;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

/// Interval at which a starter without lease and client checks that its socket still exists.
pub(super) const SOCKET_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// How long output is kept after a job has ended without this node. A dcrun that waits for the node tries to connect
/// every two seconds.
const LATE_READER_WAIT: Duration = Duration::from_secs(5);

/// The additional state of a starter that outlives its clients: its listening socket and its lease.
#[derive(Debug)]
pub(super) struct ServingState {
    dir: PathBuf,
    pub spool_watch: spool_watch::SpoolWatch,
    listener: StarterListener,
    lease: StarterLease,
    /// Whether ranks are bound to their CPUs.
    binds_cpus: bool,
    /// The starter is to exit.
    should_exit: bool,
    pause: pause::LeasePause,
    /// End reports up to this sequence number are on disk.
    saved_seq: u64,
    /// When unread output may be dropped. It is set if ranks were abandoned because the lease expired, and nothing was
    /// launched since.
    output_kept_until: Option<Instant>,
    /// SIGTERM was received, and nothing was launched since.
    is_terminated: bool,
}

impl ServingState {
    pub fn new(dir: PathBuf, listener: StarterListener, lease: StarterLease, binds_cpus: bool) -> Self {
        Self {
            spool_watch: spool_watch::SpoolWatch::new(&dir),
            dir,
            listener,
            lease,
            binds_cpus,
            should_exit: false,
            pause: pause::LeasePause::default(),
            saved_seq: 0,
            output_kept_until: None,
            is_terminated: false,
        }
    }

    /// The job's directory on this node.
    pub fn dir(&self) -> &Path {
        &self.dir
    }

    pub fn binds_cpus(&self) -> bool {
        self.binds_cpus
    }

    /// An epoll descriptor that is readable when there are new connections, or the lease has expired.
    pub fn wakeup(&self) -> BorrowedFd<'_> {
        self.listener.epoll().0.as_fd()
    }

    pub fn take_connections(&mut self) -> Vec<IncomingStarterConnection> {
        self.listener.take_connections()
    }

    /// Records the cgroup in the lock file, for whoever finds this starter dead.
    pub fn record_cgroup(&self, dir: &[u8]) {
        self.listener.write_cgroup_to_lock_file(dir);
    }

    pub fn close(self) {
        self.listener.close();
    }

    pub fn lease(&self) -> &StarterLease {
        &self.lease
    }

    /// The lease's event, if its timer has fired.
    pub fn take_timer_event(&mut self) -> Option<StarterLeaseEvent> {
        if !self.lease.take_timer_expiry() {
            return None;
        }
        if self.lease.terms().keeps_ranks() {
            Some(StarterLeaseEvent::Expired)
        } else {
            Some(StarterLeaseEvent::RanOut)
        }
    }

    /// Applies an event to the lease; returns the resulting actions.
    pub fn apply_lease_event(&mut self, event: StarterLeaseEvent) -> &'static [StarterLeaseAction] {
        self.lease.apply_event(event)
    }

    /// Carries out what an action of the lease means for its timer and for this state. The event loop does the rest.
    pub fn on_lease_action(&mut self, action: StarterLeaseAction) {
        match action {
            StarterLeaseAction::SetTimer => {
                self.lease.arm_for_expiry();
                // The watchdog may have stopped the ranks a moment ago.
                if !self.is_suspended() {
                    self.lease.freezer().thaw();
                }
            }
            StarterLeaseAction::Pause => self.lease.arm_for_outage_limit(),
            StarterLeaseAction::Thaw => {}
            StarterLeaseAction::KillAll => self.on_ranks_lost(),
            StarterLeaseAction::Stay => self.lease.arm_for_report_retention(),
            StarterLeaseAction::End => self.should_exit = true,
        }
    }

    /// Whether the lease has lapsed without the event loop having seen its timer.
    pub fn has_unseen_lapse(&self) -> bool {
        self.lease.terms().keeps_ranks() && !self.lease.is_over() && !self.lease.is_valid()
    }

    /// Extends the lease; returns whether the new expiry time is accepted.
    pub fn try_extend_lease(&mut self, until_boottime_ns: u64) -> bool {
        self.lease.try_extend(until_boottime_ns)
    }

    pub fn set_lease_terms(&mut self, terms: LeaseTerms) {
        self.lease.set_terms(terms);
    }

    /// Whether the lease lets a new attempt start. If so, records that the job uses this node again.
    pub fn use_lease_for_launch(&mut self) -> bool {
        let is_held = self.lease.allows_launch();
        if is_held {
            self.output_kept_until = None;
            self.is_terminated = false;
        }
        is_held
    }

    /// Whether the lease's watchdog may have killed the ranks. Checks the clock, because the lease's timer may have
    /// fired unnoticed.
    pub fn may_watchdog_have_killed(&self) -> bool {
        !self.lease.allows_launch() && self.lease.terms().on_expiry != LeaseExpiryAction::Run
    }

    /// Records that the job goes on, or has ended, without this node's ranks.
    pub fn on_ranks_lost(&mut self) {
        self.output_kept_until = Some(Instant::now() + LATE_READER_WAIT);
    }

    /// Handles the end of the job on this node. If the lease had ended, the job has ended without this node.
    pub fn on_bye(&mut self) {
        if self.lease.has_lapsed() || self.output_kept_until.is_some() {
            self.on_ranks_lost();
        }
    }

    /// Whether no reader is expected any more, because the job has ended without this node.
    pub fn may_drop_output(&self) -> bool {
        matches!(self.output_kept_until, Some(until) if until <= Instant::now())
    }

    pub fn time_until_output_is_dropped(&self, now: Instant) -> Option<Duration> {
        self.output_kept_until?.checked_duration_since(now)
    }

    pub fn on_sigterm(&mut self) {
        self.is_terminated = true;
    }

    /// Whether the starter has no reason to wait for a client: it has got SIGTERM, or it has neither a lease nor a
    /// client, and without its socket none can ever connect again.
    pub fn is_abandoned(&self, has_client: bool) -> bool {
        self.is_terminated || self.lease.is_over() && !has_client && self.listener.is_removed()
    }

    pub fn should_exit(&self) -> bool {
        self.should_exit
    }
}

/// Creates the ranks' progress file at the descriptor that was reserved for it. A private starter inherits its file.
pub fn create_progress_file(ranks: u32, reserved: &mut OwnedFd) -> std::io::Result<()> {
    Ok(dup3(ProgressSlots::create(ranks)?.as_fd(), reserved, OFlag::O_CLOEXEC)?)
}

#[cfg(test)]
#[path = "tables_tests.rs"]
mod tests;
