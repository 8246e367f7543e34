//! The client side of a node's peer port, for commands and for other nodes. Data goes this way, never through dcsched.
//!
//! - [`client`] for a job's output and standard input.
//! - [`fetch`] for results.
//! - [`push`] for a file for many nodes, which forward it along a [`tree`].
//! - [`pipe`] for the streams of a command that runs beside a job.
//! - [`duplex`] for items and their answers.
//! - [`dial`] connects, through a [`relay`] if necessary. [`blocking`] carries blocking messages for both sides.

pub mod client;
pub mod clock;
pub mod dial;
pub mod duplex;
pub mod fetch;
pub mod line;
pub mod pipe;
pub mod push;
pub mod relay;
pub mod tree;

use dc_model::cluster::Kind;
use dc_net::{BadRule, Parties, Party, Rule, Rules, Settings};
use std::sync::Arc;

/// Limit of the send queue of a connection, in bytes: bounds its memory.
const OUTBOX_BYTES_MAX: usize = 1 << 20;
const IDLE_NS: u64 = 60_000_000_000;
pub const ALIVE_NS: u64 = IDLE_NS / 3;

/// Link settings for one side of a connection.
pub fn settings(from: Parties, kinds: &[Kind]) -> Result<Settings, BadRule> {
    let rules: Vec<Rule> =
        kinds.iter().map(|(kind, _, bytes)| Rule { kind: *kind, from, body_bytes_max: *bytes }).collect();
    let mut settings = Settings::new(dc_model::VERSIONS, Arc::new(Rules::new(&rules)?));
    settings.outbox_bytes_max = OUTBOX_BYTES_MAX;
    settings.idle_ns = IDLE_NS;
    Ok(settings)
}

/// Who may dial a peer port.
pub const DIALLERS: Parties = Parties::of(&[Party::Client, Party::Submit, Party::Node, Party::Local]);
/// The peer that must answer at the address.
pub const DIALLED: Parties = Parties::of(&[Party::Node, Party::Local]);
