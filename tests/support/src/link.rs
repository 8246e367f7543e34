//! Connections of fake schedulers, nodes and commands.

use dc_model::cluster::Kind;
use dc_net::{Parties, Party, Rule, Rules, Settings};
use std::sync::Arc;

/// Accepts the messages of these tables from these parties. The send queue takes the largest message.
#[must_use]
pub fn settings(from: &[Party], tables: &[&[Kind]]) -> Settings {
    let from = Parties::of(from);
    let rule = |(kind, _, bytes): Kind| Rule { kind, from, body_bytes_max: bytes };
    let rules: Vec<Rule> = tables.concat().into_iter().map(rule).collect();
    Settings {
        outbox_bytes_max: 32 << 20,
        ..Settings::new(dc_model::VERSIONS, Arc::new(Rules::new(&rules).unwrap()))
    }
}
