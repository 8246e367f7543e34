//! Messages between a command and a node's dcd, bypassing dcsched, for streams: the output of a job's ranks
//! on that node, and their standard input.
//!
//! Output comes in the starter's frames, each with its end offset. The command acknowledges what it has received
//! ([`FromPeer::AckOutput`]), and the starter discards only that. So neither a lost connection nor a killed dcd loses
//! or duplicates a byte: a command that attaches again states the offset up to which it has everything. A replaced
//! starter starts its offsets anew.

use super::{MessageKindSpec, SHORT_BODY_BYTES_MAX};
use crate::wire::fields::{AtMost, Reason, checked};
use crate::wire::{FromStarter, INPUT_BYTES_MAX, LINE_BYTES_MAX, OutputFrame, OutputPosition, ToStarter};
use crate::{Attempt, JobUuid, Rank, SubtaskId};
use serde::{Deserialize, Deserializer, Serialize};

const FROM_PEER_KIND: u8 = 0x80;
pub const TO_PEER_KIND: u8 = 0x90;
/// The kinds of keepalives from the connecting and from the accepting side. Transfers of data send them too.
pub const KEEP_ALIVE_KINDS: [u8; 2] = [0x8f, 0x9f];

/// The most streams in one [`ToPeer::Fetched`].
pub const FETCHED_STREAMS_MAX: usize = 4096;

/// The stream message kinds that the connecting side may send.
pub const FROM_PEER_KINDS: &[MessageKindSpec] = &[
    (FROM_PEER_KIND, INPUT_BYTES_MAX as usize + SHORT_BODY_BYTES_MAX),
    (KEEP_ALIVE_KINDS[0], SHORT_BODY_BYTES_MAX),
];

/// The stream message kinds that the accepting node may send.
pub const TO_PEER_KINDS: &[MessageKindSpec] =
    &[(TO_PEER_KIND, 2 * LINE_BYTES_MAX + SHORT_BODY_BYTES_MAX), (KEEP_ALIVE_KINDS[1], SHORT_BODY_BYTES_MAX)];

/// Messages from the connecting side to a node's dcd.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum FromPeer {
    /// The first message: asks for the streams of a job on this node. If the job is not there yet, the node waits for
    /// it. A command already attached to the job there is suspended until this one is gone ([`ToPeer::Superseded`]).
    Attach {
        job: JobUuid,
        /// The offset up to which the client has received all output; `None`: it wants all output that is kept.
        received: Option<OutputPosition>,
    },
    /// Acknowledges all output up to an offset.
    AckOutput {
        /// The end of the last received frame.
        at: OutputPosition,
    },
    Input(#[serde(deserialize_with = "only_input")] Box<ToStarter>),
    /// The job has ended on all nodes: the node answers [`ToPeer::NoMoreOutput`] once it has no output left.
    JobEnded,
    /// Keepalive, for when nothing else was sent for a while.
    KeepAlive,
}

/// Identifies an attempt's output stream whose last frame was sent.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct StreamEnd {
    pub subtask: SubtaskId,
    pub attempt: Attempt,
    pub rank: Rank,
}

impl From<&OutputFrame> for StreamEnd {
    fn from(frame: &OutputFrame) -> Self {
        Self { subtask: frame.subtask, attempt: frame.attempt, rank: frame.rank }
    }
}

/// Messages from a node's dcd to the connecting side.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum ToPeer {
    /// The starter and the offset at which the following frames begin: the first message, repeated for each
    /// new starter.
    OutputStart(OutputPosition),
    Output {
        end: u64,
        frame: OutputFrame,
    },
    /// A [`FromStarter::WantInput`]. It may be repeated.
    WantInput(#[serde(deserialize_with = "only_want_input")] FromStarter),
    /// The node has no output of this job and will get none: all of it was received, or is lost. Sent only
    /// after [`FromPeer::JobEnded`], because until then the job may still be opened there.
    NoMoreOutput,
    /// Another client has attached to the job and receives its output. Output resumes on this connection when the other
    /// client is gone.
    Superseded,
    /// Streams that were fetched to their end over other connections; precedes [`ToPeer::NoMoreOutput`].
    Fetched(#[serde(deserialize_with = "AtMost::<FETCHED_STREAMS_MAX>::deserialize")] Vec<StreamEnd>),
    /// The node sends nothing more on this connection, for the given reason.
    Refused {
        #[serde(with = "Reason")]
        text: String,
    },
    KeepAlive,
}

/// A command must not give a starter any other order.
fn only_input<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Box<ToStarter>, D::Error> {
    checked(deserializer, |order| matches!(order, ToStarter::Input { .. })).map(Box::new)
}

fn only_want_input<'de, D: Deserializer<'de>>(deserializer: D) -> Result<FromStarter, D::Error> {
    checked(deserializer, |report| matches!(report, FromStarter::WantInput { .. }))
}

impl FromPeer {
    #[must_use]
    pub fn kind(&self) -> u8 {
        if matches!(self, Self::KeepAlive) { KEEP_ALIVE_KINDS[0] } else { FROM_PEER_KIND }
    }
}

impl ToPeer {
    #[must_use]
    pub fn kind(&self) -> u8 {
        if matches!(self, Self::KeepAlive) { KEEP_ALIVE_KINDS[1] } else { TO_PEER_KIND }
    }
}

crate::wire::encoding::bodies!(FromPeer, ToPeer);
