//! The control connection: one at a time. The table is in docs/design/starter-states.md, and a test compares the two.

use crate::attempt::table::{AttemptEntry, AttemptTable};
use crate::job::StarterJob;
use crate::named_enum::named_enum;
use dc_model::wire::{AttemptLaunch, FrameBuffer, StarterAttempt, StarterAttemptPhase, StarterState};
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

/// The state that is sent to a new client. `waiting` are the launches that are accepted but not in the table yet.
pub fn describe_starter<'a>(
    job: Option<&StarterJob>,
    table: &AttemptTable,
    waiting: impl Iterator<Item = &'a AttemptLaunch>,
    starter_incarnation: u64,
    is_lease_expired: bool,
) -> StarterState {
    let mut attempts: Vec<_> = table.values().map(AttemptEntry::summary).collect();
    for launch in waiting {
        attempts.push(attempt_summary(launch, StarterAttemptPhase::Waiting, None));
    }
    StarterState {
        starter_incarnation,
        pid: std::process::id(),
        job: job.map(|job| job.uuid),
        is_lease_expired,
        attempts,
        acked_seq: 0,
        next_seq: 1,
        is_script: matches!(job, Some(job) if job.is_script()),
        is_step: matches!(job, Some(job) if job.hello.options.mpi.is_step()),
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
        cpus: launch.usable_cpus(),
        devices: launch.resources.devices.clone(),
        phase,
        from,
    }
}
