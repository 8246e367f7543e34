//! The caller's settings for a session.

use crate::frames::FrameRules;
use std::sync::Arc;

/// Limits and timeouts of a session.
#[derive(Clone, Debug)]
pub struct LinkSettings {
    /// [`dc_model::PROTOCOL`], except in tests.
    pub protocol: u16,
    /// Time from the start until both sides are authenticated and have greeted, in ns.
    pub handshake_timeout_ns: u64,
    /// The longest silence, and the longest time in which nothing can be sent, in ns.
    pub idle_timeout_ns: u64,
    /// Capacity of the send queue, in bytes; no frame may be longer.
    pub outbox_bytes_max: usize,
    /// Which frames are accepted.
    pub rules: Arc<FrameRules>,
    /// A leading scheduler's epoch, for its greeting; else 0.
    pub epoch: u32,
}

impl LinkSettings {
    /// Creates the defaults: 5 s for the handshake, 60 s of silence, and a 4 MiB send queue.
    #[must_use]
    pub fn new(rules: Arc<FrameRules>) -> Self {
        Self {
            protocol: dc_model::PROTOCOL,
            handshake_timeout_ns: 5_000_000_000,
            idle_timeout_ns: 60_000_000_000,
            outbox_bytes_max: 4 << 20,
            rules,
            epoch: 0,
        }
    }
}
