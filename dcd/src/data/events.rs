//! Events from connections to the daemon's loop, so that this module need not depend on the daemon.

use super::mailbox::Mailbox;
use super::stream::ToStream;
use dc_model::JobUuid;
use dc_model::wire::ToStarter;
use std::sync::Arc;

/// A message from a connection's thread to the daemon's loop.
#[derive(Debug)]
pub(crate) enum PortEvent {
    /// The connection has attached to this job; `to` receives the input requests.
    Attach {
        job: JobUuid,
        number: u64,
        to: Mailbox<ToStream>,
    },
    Detach {
        job: JobUuid,
        number: u64,
    },
    Input {
        job: JobUuid,
        input: Box<ToStarter>,
    },
}

/// Sends messages to the daemon's loop.
#[derive(Clone)]
pub struct EventSender(Arc<dyn Fn(PortEvent) + Send + Sync>);

impl EventSender {
    pub(crate) fn new(send: impl Fn(PortEvent) + Send + Sync + 'static) -> Self {
        Self(Arc::new(send))
    }

    pub(super) fn send(&self, ask: PortEvent) {
        (self.0)(ask);
    }
}

impl std::fmt::Debug for EventSender {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("EventSender").finish_non_exhaustive()
    }
}
