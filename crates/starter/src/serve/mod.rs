//! A serving starter outlives its clients: it accepts connections in a job's directory on its node, and its lease
//! expires at a set time. A private starter has one connection, and its lease lasts as long as that socket.

mod freezer;
pub(super) mod lease;
mod listener;
mod pause;
mod startup;
mod suspension;
mod watchdog;

pub use startup::main as serve;

use super::{Starter, StarterExitReason};
use crate::attempt::state_machine::AttemptState;
use crate::control::connection;
use crate::transfer;
use dc_host::sweep::kill_descendants_once;
use dc_model::lease::{LeaseExpiryAction, LeaseTerms};
use dc_spool::progress::ProgressSlots;
use lease::StarterLease;
use listener::{IncomingStarterConnection, StarterListener};
use nix::fcntl::OFlag;
use nix::libc::SIGKILL;
use nix::unistd::dup3;
use std::os::fd::AsFd;
use std::path::PathBuf;
use std::time::Duration;

/// Interval at which a starter without lease and client checks that its socket still exists.
pub(super) const SOCKET_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The additional state of a starter that outlives its clients: its listening socket and its lease.
#[derive(Debug)]
pub(super) struct ServingState {
    pub(super) dir: PathBuf,
    listener: StarterListener,
    lease: StarterLease,
    pub(super) starter_inc: u64,
    /// The starter is to exit.
    should_exit: bool,
    pause: pause::LeasePause,
    /// End reports up to this sequence number are on disk.
    pub(super) saved_seq: u64,
    /// Ranks were abandoned because the lease expired, and nothing was launched since.
    has_lost_ranks: bool,
    /// SIGTERM was received, and nothing was launched since.
    is_terminated: bool,
}

impl ServingState {
    fn new(dir: PathBuf, listener: StarterListener, lease: StarterLease, starter_inc: u64) -> Self {
        Self {
            dir,
            listener,
            lease,
            starter_inc,
            should_exit: false,
            pause: pause::LeasePause::default(),
            saved_seq: 0,
            has_lost_ranks: false,
            is_terminated: false,
        }
    }

    /// An epoll descriptor that is readable when there are new connections, or the lease has expired.
    pub(super) fn wakeup(&self) -> &nix::sys::epoll::Epoll {
        self.listener.epoll()
    }

    /// Records the cgroup in the lock file, for whoever finds this starter dead.
    pub(super) fn record_cgroup(&self, dir: &[u8]) {
        self.listener.write_cgroup_to_lock_file(dir);
    }

    pub(super) fn close(self) {
        self.listener.close();
    }
}

impl Starter {
    /// Whether this starter outlives its clients.
    pub(super) fn is_serving(&self) -> bool {
        self.serve.is_some()
    }

    /// Handles new connections and the lease's timer.
    pub(super) fn on_serve_ready(&mut self) {
        let Some(serve) = &mut self.serve else { return };
        let (received, dir) = (serve.listener.take_connections(), serve.dir.clone());
        if serve.lease.take_timer_expiry() {
            let keeps_ranks = serve.lease.terms().keeps_ranks();
            self.on_lease_event(if keeps_ranks {
                lease::StarterLeaseEvent::Expired
            } else {
                lease::StarterLeaseEvent::RanOut
            });
        }
        for received in received {
            match received {
                IncomingStarterConnection::Control(socket, frames) => {
                    self.link.new_connection = Some((socket, frames));
                    self.on_control_link_event(connection::ControlLinkEvent::Opened);
                }
                IncomingStarterConnection::Output(socket, frames, have) => {
                    self.output.attach_reader(socket, frames, have)
                }
                IncomingStarterConnection::Data(socket) => transfer::serve_data_connection(socket, &dir),
                IncomingStarterConnection::ExecSession(socket) => self.on_exec_session(&socket),
            }
        }
    }

    /// Handles an event of the lease.
    fn on_lease_event(&mut self, event: lease::StarterLeaseEvent) {
        let Some(serve) = &mut self.serve else { return };
        let actions = serve.lease.apply_event(event);
        for action in actions {
            let Some(serve) = &mut self.serve else { return };
            match action {
                lease::StarterLeaseAction::SetTimer => {
                    serve.lease.arm_for_expiry();
                    // The watchdog may have stopped the ranks a moment ago.
                    if !serve.pause.is_suspended {
                        serve.lease.freezer().thaw();
                    }
                }
                lease::StarterLeaseAction::Pause => {
                    serve.lease.arm_for_outage_limit();
                    let pauses = serve.lease.terms().on_expiry == LeaseExpiryAction::Pause;
                    self.drop_unstarted_attempts();
                    if pauses {
                        self.pause_ranks();
                    }
                }
                lease::StarterLeaseAction::Thaw => self.resume_ranks(),
                lease::StarterLeaseAction::KillAll => {
                    serve.has_lost_ranks = true;
                    self.kill_all_and_keep_serving();
                    self.control
                        .send_notice("the lease of this node has expired: everything it ran was killed");
                }
                lease::StarterLeaseAction::Stay => serve.lease.arm_for_report_retention(),
                lease::StarterLeaseAction::End => serve.should_exit = true,
            }
        }
    }

    /// Kills all of the job's processes at once, while the starter keeps accepting connections: the attempts' ends are
    /// reported as usual.
    pub(super) fn kill_all_and_keep_serving(&mut self) {
        // Attempts that have ended by themselves do not count as killed.
        self.reap_exited_children();
        self.stop_all_attempts(SIGKILL as u8);
        // Processes that have left their group are still descendants.
        kill_descendants_once();
        self.orphans.request_scan();
        self.cancel_all_deferred();
        self.set_suspended(false);
    }

    pub(super) fn stop_all_attempts(&mut self, signal: u8) {
        // Prelaunched attempts are stopped first: they would start when their predecessor is killed.
        let (held, others): (Vec<_>, Vec<_>) = self
            .table
            .keys()
            .into_iter()
            .partition(|key| self.table.get(*key).is_some_and(|e| e.state == AttemptState::Held));
        for key in held.into_iter().chain(others) {
            self.stop_with_signal(key, signal);
        }
    }

    /// Records a SIGTERM. Returns whether this is a serving starter whose lease still allows the ranks their grace
    /// period.
    pub(super) fn record_sigterm(&mut self) -> bool {
        self.set_suspended(false);
        self.serve.as_mut().is_some_and(|serve| {
            serve.is_terminated = true;
            !serve.lease.is_over()
        })
    }

    /// Whether a serving starter has neither a lease nor a client.
    pub(super) fn has_no_lease_or_client(&self) -> bool {
        self.is_serving() && self.is_lease_over() && self.control.socket().is_none()
    }

    /// Extends the lease. A private starter's lease has no expiry time.
    pub(super) fn renew_lease(&mut self, until_boottime_ns: u64) {
        // A renewal must not hide a lapse that the loop has not seen: attempts may have been abandoned during it.
        let is_late =
            |lease: &StarterLease| lease.terms().keeps_ranks() && !lease.is_over() && !lease.is_valid();
        if self.serve.as_ref().is_some_and(|serve| is_late(&serve.lease)) {
            self.on_lease_event(lease::StarterLeaseEvent::Expired);
        }
        if self.serve.as_mut().is_some_and(|serve| serve.lease.try_extend(until_boottime_ns)) {
            self.on_lease_event(lease::StarterLeaseEvent::Renewed);
        }
    }

    pub(super) fn on_lease_terms(&mut self, terms: LeaseTerms) {
        self.serve.iter_mut().for_each(|serve| serve.lease.set_terms(terms));
    }

    pub(super) fn on_bye(&mut self) {
        self.has_received_bye = true;
        // The job has ended without this node.
        self.serve.iter_mut().for_each(|serve| serve.has_lost_ranks |= serve.lease.has_lapsed());
    }

    pub(super) fn on_resume(&mut self) {
        if self.serve.as_ref().is_some_and(|serve| serve.lease.is_valid()) {
            self.on_lease_event(lease::StarterLeaseEvent::Resumed);
        }
    }

    /// Whether the starter's lease lets a new attempt start. If so, records that the job uses this node again.
    pub(super) fn use_lease_for_launch(&mut self) -> bool {
        self.serve.as_mut().is_none_or(|serve| {
            let is_held = serve.lease.allows_launch();
            serve.has_lost_ranks &= !is_held;
            serve.is_terminated &= !is_held;
            is_held
        })
    }

    /// Whether the lease's watchdog may have killed the ranks. Checks the clock, because the lease's timer may have
    /// fired unnoticed.
    pub(super) fn may_watchdog_have_killed(&self) -> bool {
        self.serve.as_ref().is_some_and(|serve| {
            !serve.lease.allows_launch() && serve.lease.terms().on_expiry != LeaseExpiryAction::Run
        })
    }

    pub(super) fn is_lease_over(&self) -> bool {
        self.serve.as_ref().map_or(self.control.socket().is_none(), |serve| serve.lease.is_over())
    }

    /// Creates the ranks' progress file and passes it to the client. A private starter has inherited its file.
    pub(super) fn create_progress_file(&mut self, ranks: u32) -> std::io::Result<()> {
        if self.is_serving() {
            dup3(ProgressSlots::create(ranks)?.as_fd(), &mut self.progress, OFlag::O_CLOEXEC)?;
            self.send_progress_fd();
        }
        Ok(())
    }

    /// Decides whether a starter whose lease has ended should exit: when no client needs its reports, or their
    /// retention time has passed.
    pub(super) fn lease_exit_reason(&mut self, is_idle: bool) -> Option<StarterExitReason> {
        // Without its socket no client can ever connect again.
        if let Some(serve) = &self.serve
            && (serve.is_terminated || self.has_no_lease_or_client() && serve.listener.is_removed())
        {
            if serve.lease.has_lapsed() {
                self.on_lease_event(lease::StarterLeaseEvent::RanOut);
            }
            if self.table.is_empty() && self.control.socket().is_none() {
                return Some(StarterExitReason::Closed);
            }
        }
        let has_undelivered =
            || self.control.has_unacked_natural_end() || self.output.has_unacked_final_output();
        let is_over = self.is_lease_over();
        if is_over && is_idle && self.control.socket().is_none() && !has_undelivered() {
            self.on_lease_event(lease::StarterLeaseEvent::Unneeded);
        }
        self.serve.as_ref().map_or(is_over, |serve| serve.should_exit).then_some(StarterExitReason::Closed)
    }

    /// Whether the ranks' output will never be read: the job ended without this node, and no reader is attached.
    pub(super) fn is_output_abandoned(&self) -> bool {
        self.serve.as_ref().is_some_and(|serve| serve.has_lost_ranks) && self.output.socket().is_none()
    }
}

#[cfg(test)]
#[path = "tables_tests.rs"]
mod tests;
