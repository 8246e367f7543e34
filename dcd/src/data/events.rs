//! Events from connections to the daemon's loop, so that this module need not depend on the daemon.

use super::stream::StreamNotice;
use dc_model::JobUuid;
use dc_model::wire::ToStarter;
use dc_sys::mailbox::Mailbox;
use std::sync::Arc;

/// A message from a connection's thread to the daemon's loop.
#[derive(Debug)]
pub(crate) enum PeerPortEvent {
    /// A client's connection has attached to this job's standard streams; `to` receives the ranks' requests for input.
    Attach {
        job: JobUuid,
        number: u64,
        to: Mailbox<StreamNotice>,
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

/// Sends events from the peer port's threads to the daemon's loop.
#[derive(Clone)]
pub struct PeerPortEventSender(Arc<dyn Fn(PeerPortEvent) + Send + Sync>);

impl PeerPortEventSender {
    pub(crate) fn new(send: impl Fn(PeerPortEvent) + Send + Sync + 'static) -> Self {
        Self(Arc::new(send))
    }

    pub(super) fn send(&self, event: PeerPortEvent) {
        (self.0)(event);
    }
}

impl std::fmt::Debug for PeerPortEventSender {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("EventSender").finish_non_exhaustive()
    }
}
