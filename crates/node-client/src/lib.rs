//! The client side of a node's peer port, for commands and for other nodes. Data goes this way, never through dcsched.
//!
//! - [`client`] for a job's output and standard input.
//! - [`fetch`] for results.
//! - [`push`] for a file for many nodes, which forward it along a [`tree`].
//! - [`output_file`] for the files that a job's output goes to.
//! - [`pipe`] for the streams of a command that runs beside a job.
//! - [`duplex`] for items and their answers.
//! - [`tunnel`] for the clients of a forwarded X display, whose formats are in [`x11`].
//! - [`dial`] connects, through a [`relay`] if necessary. [`blocking`] carries blocking messages for both sides.

pub mod blocking;
pub mod client;
pub mod clock;
pub mod dial;
pub mod duplex;
pub mod fetch;
pub mod output_file;
pub mod pipe;
pub mod push;
pub mod relay;
pub mod tree;
pub mod tunnel;
pub mod x11;

use dc_model::cluster::MessageKindSpec;
use dc_net::{FrameRule, FrameRuleError, FrameRules, FrameSender, FrameSenderSet, LinkSettings};
use std::sync::Arc;

/// Limit of the send queue of a connection, in bytes: bounds its memory.
const OUTBOX_BYTES_MAX: usize = 1 << 20;
const IDLE_TIMEOUT_NS: u64 = 60_000_000_000;
pub const KEEP_ALIVE_INTERVAL_NS: u64 = IDLE_TIMEOUT_NS / 3;

/// Builds the session settings for one side of a connection to a node's peer port: it accepts the message `kinds` from
/// the senders in `from`.
pub fn peer_port_settings(
    from: FrameSenderSet,
    kinds: &[MessageKindSpec],
) -> Result<LinkSettings, FrameRuleError> {
    let rules: Vec<FrameRule> =
        kinds.iter().map(|(kind, bytes)| FrameRule { kind: *kind, from, body_bytes_max: *bytes }).collect();
    let mut peer_port_settings = LinkSettings::new(Arc::new(FrameRules::new(&rules)?));
    peer_port_settings.outbox_bytes_max = OUTBOX_BYTES_MAX;
    peer_port_settings.idle_timeout_ns = IDLE_TIMEOUT_NS;
    Ok(peer_port_settings)
}

/// The kinds of peers that may dial a node's peer port.
pub const PEER_PORT_CLIENTS: FrameSenderSet =
    FrameSenderSet::new(&[FrameSender::Client, FrameSender::Submit, FrameSender::Node, FrameSender::Local]);
/// The kinds of peers that may answer at a peer port's address: a node, or a local process.
pub const PEER_PORT_SERVERS: FrameSenderSet = FrameSenderSet::new(&[FrameSender::Node, FrameSender::Local]);
