//! Carries out what a serving starter's lease, its new connections and an operator's suspension mean for the attempts.

use super::Starter;
use crate::attempt::signals::ForwardedSignal;
use crate::control::connection::{ControlLinkArgs, ControlLinkEvent};
use crate::serve::IncomingStarterConnection;
use crate::serve::lease::{StarterLeaseAction, StarterLeaseEvent};
use crate::table::state_machine::AttemptState;
use crate::transfer;
use dc_host::sweep::kill_descendants_once;
use dc_model::lease::LeaseExpiryAction;
use nix::libc::{SIGCONT, SIGKILL};

impl Starter {
    /// Handles new connections and the lease's timer.
    pub(super) fn on_serve_ready(&mut self) {
        let Some(serve) = &mut self.serve else { return };
        let connections = serve.take_connections();
        let dir = serve.dir().to_owned();
        if let Some(event) = serve.take_timer_event() {
            self.on_lease_event(event);
        }
        for connection in connections {
            match connection {
                IncomingStarterConnection::Control(socket, frames) => {
                    let args =
                        ControlLinkArgs { new_connection: Some((socket, frames)), ..Default::default() };
                    self.on_control_link_event(ControlLinkEvent::Opened, args);
                }
                IncomingStarterConnection::Output(socket, frames, have) => {
                    self.io.socket_mut().attach_reader(socket, frames, have)
                }
                IncomingStarterConnection::Data(socket) => transfer::serve_data_connection(socket, &dir),
                IncomingStarterConnection::ExecSession(socket, only) => self.on_exec_session(&socket, only),
            }
        }
    }

    pub(super) fn on_lease_event(&mut self, event: StarterLeaseEvent) {
        let Some(serve) = &mut self.serve else { return };
        for action in serve.apply_lease_event(event) {
            let Some(serve) = &mut self.serve else { return };
            serve.on_lease_action(*action);
            match action {
                StarterLeaseAction::Pause => {
                    self.drop_unstarted_attempts();
                    if let Some(serve) = &mut self.serve
                        && serve.lease().terms().on_expiry == LeaseExpiryAction::Pause
                    {
                        serve.pause_ranks(self.cgroups.job_cgroup(), &mut self.table, &mut self.timers);
                    }
                }
                StarterLeaseAction::Thaw => {
                    serve.resume_ranks(
                        self.cgroups.job_cgroup(),
                        &mut self.table,
                        &mut self.control,
                        &mut self.timers,
                    );
                    self.signal_suspended_tasks(self.table.keys());
                }
                StarterLeaseAction::KillAll => {
                    self.kill_all_and_keep_serving();
                    self.control
                        .send_notice("the lease of this node has expired: everything it ran was killed");
                }
                StarterLeaseAction::SetTimer | StarterLeaseAction::Stay | StarterLeaseAction::End => {}
            }
        }
    }

    /// Extends the lease. A private starter's lease has no expiry time.
    pub(super) fn renew_lease(&mut self, until_boottime_ns: u64) {
        // A renewal must not hide a lapse that the loop has not seen: attempts may have been abandoned during it.
        if let Some(serve) = &self.serve
            && serve.has_unseen_lapse()
        {
            self.on_lease_event(StarterLeaseEvent::Expired);
        }
        if let Some(serve) = &mut self.serve
            && serve.try_extend_lease(until_boottime_ns)
        {
            self.on_lease_event(StarterLeaseEvent::Renewed);
        }
    }

    /// Ends the attempts that have not started: they must not start without a lease.
    fn drop_unstarted_attempts(&mut self) {
        self.reap_exited_children();
        for key in self.table.keys() {
            if matches!(
                self.table.state(key),
                AttemptState::Following
                    | AttemptState::Held
                    | AttemptState::Picking
                    | AttemptState::Launching
            ) {
                self.stop_with_signal(key, SIGKILL as u8);
            }
        }
        self.admission.cancel_all(&mut self.control);
    }

    /// Kills all of the job's processes at once, while the starter keeps accepting connections: the attempts' ends are
    /// reported as usual.
    pub(super) fn kill_all_and_keep_serving(&mut self) {
        // Attempts that have ended by themselves do not count as killed.
        self.reap_exited_children();
        self.stop_all_attempts(SIGKILL as u8);
        // Processes that have left their group are still descendants.
        kill_descendants_once();
        self.leftovers.request_scan();
        self.admission.cancel_all(&mut self.control);
        self.set_suspended(false);
    }

    pub(super) fn set_suspended(&mut self, is_suspended: bool) {
        let Some(serve) = self.serve.as_mut().filter(|serve| serve.is_suspended() != is_suspended) else {
            return;
        };
        serve.set_suspended(is_suspended);
        if is_suspended {
            serve.pause_ranks(self.cgroups.job_cgroup(), &mut self.table, &mut self.timers);
        } else if !serve.lease().has_lapsed() {
            serve.resume_ranks(
                self.cgroups.job_cgroup(),
                &mut self.table,
                &mut self.control,
                &mut self.timers,
            );
            // Attempts that were launched meanwhile have got SIGSTOP.
            let signal = SIGCONT as u8;
            self.forward_signal(ForwardedSignal {
                signal,
                only: None,
                leaders_only: false,
                wants_checkpoint: false,
            });
        }
        self.table.set_frozen(is_suspended);
    }

    /// Decides whether a starter whose lease has ended should exit: when no client needs its reports, or their
    /// retention time has passed.
    pub(super) fn should_exit_without_lease(&mut self, is_idle: bool) -> bool {
        let has_client = self.control.socket().is_some();
        let Some(serve) = &self.serve else { return !has_client };
        if serve.is_abandoned(has_client) {
            if serve.lease().has_lapsed() {
                self.on_lease_event(StarterLeaseEvent::RanOut);
            }
            if self.table.is_empty() && !has_client {
                return true;
            }
        }
        if let Some(serve) = &self.serve
            && serve.lease().is_over()
            && is_idle
            && !has_client
            && !self.control.has_unacked_natural_end()
            && !self.io.socket().has_unacked_final_output()
        {
            self.on_lease_event(StarterLeaseEvent::Unneeded);
        }
        matches!(&self.serve, Some(serve) if serve.should_exit())
    }
}
