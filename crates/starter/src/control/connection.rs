//! The control connection: one at a time. The table is in docs/design/starter-states.md, and a test compares the two.

use super::socket::ClientGone;
use crate::Starter;
use crate::attempt::table::AttemptEntry;
use crate::named_enum::named_enum;
use dc_model::wire::{
    AttemptLaunch, FrameBuffer, FromStarter, StarterAttempt, StarterAttemptPhase, StarterState,
};
use std::os::unix::net::UnixStream;

named_enum! {
    ControlLinkState {
        Alone = "alone",
        Joined = "joined",
    }
}

named_enum! {
    ControlLinkEvent {
        /// A new control connection was opened.
        Opened = "opened",
        /// The client has closed the connection.
        Lost = "lost",
        /// The client broke the protocol.
        Refused = "refused",
    }
}

named_enum! {
    ControlLinkAction {
        SendRefusal = "tell why",
        /// Close the connection; received but unhandled messages are dropped.
        Drop = "drop",
        /// Take over the new connection, and send it the starter's state.
        SendState = "tell state",
        /// Send all unacknowledged reports again, in order, and ask again for input.
        Repeat = "repeat",
    }
}

#[must_use]
pub fn transition(
    state: ControlLinkState,
    event: ControlLinkEvent,
) -> (ControlLinkState, &'static [ControlLinkAction]) {
    match (state, event) {
        (ControlLinkState::Alone, ControlLinkEvent::Opened) => {
            (ControlLinkState::Joined, &[ControlLinkAction::SendState, ControlLinkAction::Repeat])
        }
        (ControlLinkState::Joined, ControlLinkEvent::Opened) => (
            ControlLinkState::Joined,
            &[ControlLinkAction::Drop, ControlLinkAction::SendState, ControlLinkAction::Repeat],
        ),
        (ControlLinkState::Joined, ControlLinkEvent::Lost) => {
            (ControlLinkState::Alone, &[ControlLinkAction::Drop])
        }
        (ControlLinkState::Joined, ControlLinkEvent::Refused) => {
            (ControlLinkState::Alone, &[ControlLinkAction::SendRefusal, ControlLinkAction::Drop])
        }
        (ControlLinkState::Alone, ControlLinkEvent::Lost | ControlLinkEvent::Refused) => {
            (ControlLinkState::Alone, &[])
        }
    }
}

/// Pending arguments for the actions of the connection state machine.
#[derive(Debug, Default)]
pub struct ControlLinkArgs {
    /// The new connection, and the bytes that followed its first message.
    pub new_connection: Option<(UnixStream, FrameBuffer)>,
    /// Why the client is refused.
    pub refusal_reason: String,
}

impl Starter {
    /// Handles an event of the control connection.
    pub(crate) fn on_control_link_event(&mut self, event: ControlLinkEvent) {
        let state =
            if self.control.socket().is_some() { ControlLinkState::Joined } else { ControlLinkState::Alone };
        let (_, actions) = transition(state, event);
        for action in actions {
            match action {
                ControlLinkAction::SendRefusal => self.send_refusal(),
                ControlLinkAction::Drop => self.control.disconnect(),
                ControlLinkAction::SendState => self.send_state(),
                ControlLinkAction::Repeat => self.resend_pending(),
            }
        }
    }

    /// Records why the client on the control connection is refused, and returns the error that closes the connection.
    pub(crate) fn reject_client(&mut self, why: impl Into<String>) -> ClientGone {
        self.link.refusal_reason = why.into();
        ClientGone
    }

    fn send_refusal(&mut self) {
        let text = std::mem::take(&mut self.link.refusal_reason);
        self.control.send(&FromStarter::Refused { text });
        self.control.flush();
    }

    fn send_state(&mut self) {
        let Some((socket, frames)) = self.link.new_connection.take() else { return };
        let late = self
            .admission
            .pending_launches()
            .map(|launch| attempt_summary(launch, StarterAttemptPhase::Waiting, None));
        let attempts = self.table.values().map(AttemptEntry::summary).chain(late).collect();
        let state = StarterState {
            starter_incarnation: self.output.starter_inc(),
            pid: std::process::id(),
            job: self.job.as_ref().map(|job| job.uuid),
            is_lease_expired: self.is_lease_over(),
            attempts,
            acked_seq: 0,
            next_seq: 1,
            is_script: self.is_script(),
            is_step: self.hello.as_ref().is_some_and(|hello| hello.options.mpi.is_step()),
        };
        self.control.attach_client(socket, frames, self.pause_report(), state);
        if self.job.is_some() {
            self.send_progress_fd();
        }
    }

    /// Attaches the ranks' progress file to the next message to the client.
    pub(crate) fn send_progress_fd(&mut self) {
        if let Ok(progress) = self.progress.try_clone() {
            self.control.attach_fd(progress);
        }
    }

    fn resend_pending(&mut self) {
        self.control.resend_unacked();
        let awaiting_input: Vec<_> = self
            .table
            .values()
            .filter_map(|entry| Some((entry.launch.subtask, entry.launch.attempt, entry.wants_input_at?)))
            .collect();
        for (subtask, attempt, at) in awaiting_input {
            let room = dc_model::wire::INPUT_BYTES_MAX;
            self.control.send(&FromStarter::WantInput { subtask, attempt, at, room });
        }
    }
}

/// Describes an attempt for the state that is sent to a new client.
pub(crate) fn attempt_summary(
    launch: &AttemptLaunch,
    phase: StarterAttemptPhase,
    from: Option<dc_model::Restart>,
) -> StarterAttempt {
    StarterAttempt {
        subtask: launch.subtask,
        attempt: launch.attempt,
        rank: launch.rank,
        cpus: launch.cpus.clone(),
        devices: launch.resources.devices.clone(),
        phase,
        from,
    }
}
