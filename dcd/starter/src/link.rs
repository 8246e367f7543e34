//! The control connection: one at a time. The table is in docs/design/starter-states.md, and a test compares the two.

use super::Starter;
use super::control::Gone;
use super::table::Entry;
use crate::named_enum::named_enum;
use dc_model::wire::{FrameBuffer, FromStarter, Known, KnownPhase, Launch, StarterState};
use std::os::unix::net::UnixStream;

named_enum! {
    State {
        Alone = "alone",
        Joined = "joined",
    }
}

named_enum! {
    Event {
        /// A new control connection was opened.
        Opened = "opened",
        /// The client has closed the connection.
        Lost = "lost",
        /// The client broke the protocol.
        Refused = "refused",
    }
}

named_enum! {
    Act {
        TellWhy = "tell why",
        /// Close the connection; received but unhandled messages are dropped.
        Drop = "drop",
        /// Take over the new connection, and send it the starter's state.
        TellState = "tell state",
        /// Send all unacknowledged reports again, in order, and ask again for input.
        Repeat = "repeat",
    }
}

#[must_use]
pub fn next(state: State, event: Event) -> (State, &'static [Act]) {
    match (state, event) {
        (State::Alone, Event::Opened) => (State::Joined, &[Act::TellState, Act::Repeat]),
        (State::Joined, Event::Opened) => (State::Joined, &[Act::Drop, Act::TellState, Act::Repeat]),
        (State::Joined, Event::Lost) => (State::Alone, &[Act::Drop]),
        (State::Joined, Event::Refused) => (State::Alone, &[Act::TellWhy, Act::Drop]),
        (State::Alone, Event::Lost | Event::Refused) => (State::Alone, &[]),
    }
}

/// Pending arguments for the actions of the connection state machine.
#[derive(Debug, Default)]
pub struct Link {
    /// The new connection, and the bytes that followed its first message.
    pub came: Option<(UnixStream, FrameBuffer)>,
    /// Why the client is refused.
    pub why: String,
}

impl Starter {
    /// Handles an event of the control connection.
    pub(super) fn on_link(&mut self, event: Event) {
        let state = if self.control.socket().is_some() { State::Joined } else { State::Alone };
        let (_, acts) = next(state, event);
        for act in acts {
            match act {
                Act::TellWhy => self.tell_why(),
                Act::Drop => self.control.leave(),
                Act::TellState => self.tell_state(),
                Act::Repeat => self.repeat(),
            }
        }
    }

    /// Records why the control connection is refused.
    pub(super) fn refuse(&mut self, why: impl Into<String>) -> Gone {
        self.link.why = why.into();
        Gone
    }

    fn tell_why(&mut self) {
        let text = std::mem::take(&mut self.link.why);
        self.control.tell(&FromStarter::Refused { text });
        self.control.flush();
    }

    fn tell_state(&mut self) {
        let Some((socket, frames)) = self.link.came.take() else { return };
        let late = self.admission.waiting().map(|launch| known(launch, KnownPhase::Waiting, None));
        let attempts = self.table.values().map(Entry::known).chain(late).collect();
        let state = StarterState {
            starter_inc: self.output.starter_inc(),
            pid: std::process::id(),
            job: self.job.as_ref().map(|job| job.uuid),
            lease_over: self.is_lease_over(),
            attempts,
            acked_seq: 0,
            next_seq: 1,
        };
        self.control.join(socket, frames, self.pause_report(), state);
        if self.job.is_some() {
            self.owe_progress();
        }
    }

    /// Attaches the ranks' progress file to the next message to the client.
    pub(super) fn owe_progress(&mut self) {
        if let Ok(progress) = self.progress.try_clone() {
            self.control.owe(progress);
        }
    }

    fn repeat(&mut self) {
        self.control.repeat();
        let hungry: Vec<_> = self
            .table
            .values()
            .filter_map(|entry| Some((entry.launch.subtask, entry.launch.attempt, entry.wants_input_at?)))
            .collect();
        for (subtask, attempt, at) in hungry {
            let room = dc_model::wire::INPUT_BYTES_MAX;
            self.control.tell(&FromStarter::WantInput { subtask, attempt, at, room });
        }
    }
}

/// Describes an attempt for the state that is sent to a new client.
pub(super) fn known(launch: &Launch, phase: KnownPhase, from: Option<dc_model::Restart>) -> Known {
    Known {
        subtask: launch.subtask,
        attempt: launch.attempt,
        rank: launch.rank,
        cpus: launch.cpus.clone(),
        devices: launch.resources.devices.clone(),
        phase,
        from,
    }
}
