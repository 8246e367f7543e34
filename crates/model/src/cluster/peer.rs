//! Messages between a command and a node's dcd, bypassing dcsched, for streams: the output of a job's ranks
//! on that node, and their standard input.
//!
//! Output comes in the starter's frames, each with its end offset. The command acknowledges what it has received
//! ([`FromPeer::AckOutput`]), and the starter discards only that. So neither a lost connection nor a killed dcd loses
//! or duplicates a byte: a command that attaches again states the offset up to which it has everything. A replaced
//! starter starts its offsets anew.
//!
//! Kinds 0x80–0x8f come from the connecting side, 0x90–0x9f from the accepting node; the others up to 0xbf are for bulk
//! data.

use super::MessageKindSpec;
use crate::wire::{FromStarter, INPUT_BYTES_MAX, LINE_BYTES_MAX, OutputFrame, OutputPosition, ToStarter};
use crate::{Attempt, JobUuid, Rank, SubtaskId};

/// Upper bound of a starter frame's overhead beside its payload, in bytes.
const FRAME_OVERHEAD_BYTES: usize = 64;

/// The most streams in one [`ToPeer::Fetched`].
pub const FETCHED_STREAMS_MAX: usize = 4096;

/// The stream message kinds that the connecting side may send.
pub const FROM_PEER_KINDS: &[MessageKindSpec] = &[
    (0x80, "attach", 64),
    (0x81, "taken", 64),
    (0x82, "input", INPUT_BYTES_MAX as usize + FRAME_OVERHEAD_BYTES),
    (0x83, "job ended", 0),
    (0x8f, "alive", 0),
];

/// The stream message kinds that the accepting node may send.
pub const TO_PEER_KINDS: &[MessageKindSpec] = &[
    (0x90, "from", 64),
    (0x91, "output", 2 * LINE_BYTES_MAX + FRAME_OVERHEAD_BYTES),
    (0x92, "want input", 64),
    (0x93, "nothing", 0),
    (0x94, "refused", 8 << 10),
    (0x95, "elsewhere", 0),
    (0x96, "fetched", 64 + 16 * FETCHED_STREAMS_MAX),
    (0x9f, "alive", 0),
];

/// Messages from the connecting side to a node's dcd.
#[derive(Clone, PartialEq, Eq, Debug)]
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
    Input(Box<ToStarter>),
    /// The job has ended on all nodes: the node answers [`ToPeer::NoMoreOutput`] once it has no output left.
    JobEnded,
    /// Keepalive, for when nothing else was sent for a while.
    KeepAlive,
}

/// Identifies an attempt's output stream whose last frame was sent.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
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
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum ToPeer {
    /// The starter and the offset at which the following frames begin: the first message, repeated for each
    /// new starter.
    OutputStart(OutputPosition),
    Output {
        end: u64,
        frame: OutputFrame,
    },
    /// A [`FromStarter::WantInput`]. It may be repeated.
    WantInput(FromStarter),
    /// The node has no output of this job and will get none: all of it was received, or is lost. Sent only
    /// after [`FromPeer::JobEnded`], because until then the job may still be opened there.
    NoMoreOutput,
    /// Another client has attached to the job and receives its output. Output resumes on this connection when the other
    /// client is gone.
    Superseded,
    /// Streams that were fetched to their end over other connections; precedes [`ToPeer::NoMoreOutput`].
    Fetched(Vec<StreamEnd>),
    /// The node sends nothing more on this connection, for the given reason.
    Refused {
        text: String,
    },
    KeepAlive,
}
