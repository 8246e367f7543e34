//! Connections of fake schedulers, nodes and commands.

use dc_model::cluster::MessageKindSpec;
use dc_net::{FrameRule, FrameRules, FrameSender, FrameSenderSet, LinkSettings};
use std::sync::Arc;

/// Accepts the messages of these tables from these parties. The send queue takes the largest message.
#[must_use]
pub fn settings(from: &[FrameSender], tables: &[&[MessageKindSpec]]) -> LinkSettings {
    let from = FrameSenderSet::new(from);
    let rule = |(kind, bytes): MessageKindSpec| FrameRule { kind, from, body_bytes_max: bytes };
    let rules: Vec<FrameRule> = tables.concat().into_iter().map(rule).collect();
    LinkSettings {
        outbox_bytes_max: 32 << 20,
        ..LinkSettings::new(Arc::new(FrameRules::new(&rules).unwrap()))
    }
}
