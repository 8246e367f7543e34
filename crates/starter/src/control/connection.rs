//! The control connection: one at a time. The table is in docs/design/starter-states.md, and a test compares the two.

use crate::named_enum::named_enum;
use dc_model::wire::FrameBuffer;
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

/// The arguments for the actions of the connection state machine.
#[derive(Debug, Default)]
pub struct ControlLinkArgs {
    /// The new connection, and the bytes that followed its first message.
    pub new_connection: Option<(UnixStream, FrameBuffer)>,
    /// Why the client is refused.
    pub refusal_reason: String,
}

/// The client broke the protocol, for this reason.
#[derive(Debug)]
pub struct ClientRefused(pub String);

impl ClientRefused {
    pub fn new(why: impl Into<String>) -> Self {
        Self(why.into())
    }
}
