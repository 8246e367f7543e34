//! Messages between a command or node and a node's dcd, for data that is no stream: results that a command
//! fetches, copies of checkpoints and results that nodes keep for each other, files that are passed on to all nodes,
//! and visits to a running job: its ranks' stacks, or a command beside them.
//!
//! Long data comes in pieces ([`FromData::Piece`], [`ToData::Piece`]), one after another without a gap; the
//! receiver checks them against the length and checksum announced before. Pieces are not acknowledged: TCP's
//! flow control slows the sender down.
//!
//! Kinds 0xa0–0xaf come from the connecting side, 0xb0–0xbf from the node that accepted. No message names a
//! path: jobs, subtasks, attempts and steps are numbers, files to be passed on are named by their content.

use super::Kind;
use crate::{Attempt, JobUuid, Rank, Restart, ResultMeta, SubtaskId};

/// The most bytes of a piece.
pub const PIECE_BYTES_MAX: usize = 256 << 10;
/// The most results in one request.
pub const RESULTS_MAX: usize = 4096;
/// The most checkpoints in one request or list.
pub const COPIES_MAX: usize = 4096;
/// The most nodes that a file is passed on to.
pub const BELOW_MAX: usize = 65_536;
/// The most frames of a backtrace, and the longest text of one, in bytes.
pub const FRAMES_MAX: usize = 256;
pub const FRAME_BYTES_MAX: usize = 500;
/// The longest body of [`FromData::Run`], in bytes.
pub const RUN_BYTES_MAX: usize = 128 << 10;

/// The beginning of a node's notice that it makes no copies for a job.
pub const NOT_COPIED: &str = "checkpoints and results are not copied to another node";

/// What the connecting side may send.
pub const FROM_DATA: &[Kind] = &[
    (0xa0, "fetch results", 32 + RESULTS_MAX * 28),
    (0xa1, "put copy", 256),
    (0xa2, "piece", PIECE_BYTES_MAX + 4),
    (0xa3, "list copies", 64 + COPIES_MAX * 8),
    (0xa4, "get copy", 64),
    (0xa5, "push file", 8 << 20),
    (0xa6, "get file", 64),
    (0xa7, "forget", 16),
    (0xa8, "put file", 512),
    (0xa9, "watch copies", 16),
    (0xaa, "stacks", 64),
    (0xab, "run", RUN_BYTES_MAX),
    (0xac, "signal", 64),
    (0xad, "written", 64),
    (0xae, "items", 64),
    (0xaf, "put result", 128),
];

/// What the accepting node may send.
pub const TO_DATA: &[Kind] = &[
    (0xb0, "result", PIECE_BYTES_MAX + 64),
    (0xb1, "piece", PIECE_BYTES_MAX + 4),
    (0xb2, "no result", 8 << 10),
    (0xb3, "done", 0),
    (0xb4, "copies", 64 + COPIES_MAX * 16),
    (0xb5, "length", 16),
    (0xb6, "passed on", 8 << 20),
    (0xb7, "no", 8 << 10),
    (0xb8, "backtrace", (FRAMES_MAX + 8) * (FRAME_BYTES_MAX + 4)),
    (0xb9, "errors", PIECE_BYTES_MAX + 4),
    (0xba, "written", 64),
    (0xbb, "exited", 64),
];

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct WantedResult {
    pub subtask: SubtaskId,
    pub attempt: Attempt,
    /// Offset in its payload to start at, in bytes; the part before it was received on another connection.
    pub at: u64,
    /// The result's description from the journal.
    pub meta: ResultMeta,
}

/// Another node of the cluster.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct NodeAddress {
    pub name: String,
    /// Address of its peer port: host:port; empty when it has none.
    pub address: String,
    /// Its key's fingerprint, as text; empty when it has no key.
    pub fingerprint: String,
}

/// The stack of one thread of a rank's process.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Backtrace {
    pub rank: Rank,
    pub subtask: SubtaskId,
    pub pid: u32,
    pub program: String,
    /// Whether this is the process's first thread.
    pub is_main: bool,
    /// The innermost first, without addresses; at most [`FRAMES_MAX`].
    pub frames: Vec<String>,
    /// Why there are no frames.
    pub error: String,
}

/// Messages from the connecting side to a node's dcd.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum FromData {
    /// Requests results, sent one after another, with [`ToData::Done`] after the last. More may be requested
    /// before that.
    FetchResults {
        job: JobUuid,
        /// At most [`RESULTS_MAX`].
        wanted: Vec<WantedResult>,
    },
    /// Asks the node to keep a copy of a checkpoint: [`ToData::Length`] tells whether its pieces are wanted,
    /// [`ToData::Done`] that it is on disk.
    PutCopy {
        job: JobUuid,
        subtask: SubtaskId,
        restart: Restart,
        /// Length of the whole file, in bytes.
        bytes: u64,
        /// The sending node: when it is lost, the copy is passed on. This field and the next two are of version 7.
        from: String,
        /// The subtask's checkpoints that stay when newer ones come, at most two; empty: the same as before.
        held: Vec<Restart>,
        /// This is a copy of a copy: `held` adds to those of before, which may be newer.
        is_passed_on: bool,
    },
    /// The next bytes of the announced data.
    Piece(Vec<u8>),
    /// Asks for the newest checkpoints that the node has of each of these subtasks, from attempts before
    /// the given ones.
    ListCopies {
        job: JobUuid,
        /// Subtask, and its attempt that is about to be launched; at most [`COPIES_MAX`].
        below: Vec<(SubtaskId, Attempt)>,
    },
    GetCopy {
        job: JobUuid,
        subtask: SubtaskId,
        restart: Restart,
    },
    /// Asks the node to keep a file and pass it on to other nodes. Its pieces follow once [`ToData::Length`]
    /// has said that they are wanted.
    PushFile {
        /// SHA-256 of its content.
        hash: [u8; 32],
        /// Its length, in bytes.
        bytes: u64,
        /// The file's owner. Believed only from a node; for a command, the authenticated user counts.
        uid: u32,
        /// The nodes to pass it on to; at most [`BELOW_MAX`].
        below: Vec<NodeAddress>,
    },
    /// Requests the file with this content.
    GetFile {
        /// SHA-256.
        hash: [u8; 32],
        uid: u32,
    },
    /// Copies of this job's checkpoints and results are no longer needed.
    Forget {
        job: JobUuid,
    },
    /// To a starter: a file to be placed beside the job's kernel. Its pieces follow; [`ToData::Done`] answers
    /// when it is there.
    PutFile {
        /// Its name, which [`super::files::is_name`] takes.
        name: String,
        /// Its length, in bytes.
        bytes: u64,
    },
    /// To a starter: report each subtask's newest checkpoint by [`ToData::Copies`], at once and whenever
    /// there is a newer one.
    WatchCopies {
        job: JobUuid,
    },
    /// Requests a [`ToData::Backtrace`] of each thread of the job's ranks on this node, then [`ToData::Done`].
    /// This message and those below are of version 6.
    Stacks {
        job: JobUuid,
    },
    /// Runs a command beside the job's ranks until [`ToData::Exited`]. Its standard input follows in pieces, of
    /// which an empty one is the last. Each side sends one piece of a stream, and waits until that is written.
    Run {
        job: JobUuid,
        argv: Vec<Vec<u8>>,
    },
    /// For the command's process group.
    Signal(u8),
    /// The last piece of the command's output or errors is written.
    Written,
    /// Starts the dealer of a job with `--items`. From here on pieces and `Written` carry a stream of bytes in each
    /// direction (`crates/node-client/src/duplex.rs`); the node sends first.
    Items {
        job: JobUuid,
        is_framed: bool,
        deaths_max: u32,
    },
    /// Asks the node to keep a copy of a result's file; answered like [`FromData::PutCopy`]. Of version 7.
    PutResult {
        job: JobUuid,
        subtask: SubtaskId,
        attempt: Attempt,
        /// The job's user, where jobs belong to several users.
        uid: Option<u32>,
        /// Length of the whole file, in bytes.
        bytes: u64,
        /// The sending node's name: when it is lost, the copy is passed on.
        from: String,
    },
}

/// Messages from a node's dcd to the connecting side.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum ToData {
    /// A result, with the first piece of it; the rest follows in pieces.
    Result {
        /// Index in the request's list, from 0.
        index: u32,
        /// Type of the values, as spool numbers it.
        dtype: u8,
        /// The order of the values, as spool numbers it.
        layout: u8,
        values_per_cell: u32,
        /// Length from the requested offset on, in bytes.
        bytes: u64,
        piece: Vec<u8>,
    },
    /// The next bytes of the announced data.
    Piece(Vec<u8>),
    /// The node does not have this result.
    NoResult {
        index: u32,
        why: String,
    },
    /// All requested data is sent, or all received data is on disk.
    Done,
    /// Checkpoints that this node has.
    Copies(Vec<(SubtaskId, Restart)>),
    /// Length of a file whose bytes follow or (when it is offered) are wanted. `None`: an offered file is
    /// here already, a requested one does not exist.
    Length(Option<u64>),
    /// The file is here, and on all nodes it was to be passed on to, except these.
    PassedOn {
        /// Their names, and why each lacks the file.
        failed: Vec<(String, String)>,
    },
    /// The request failed, and why. The connection can be used again.
    No(String),
    Backtrace(Backtrace),
    /// A piece of the command's standard error; its standard output comes as [`ToData::Piece`].
    Errors(Vec<u8>),
    /// The last piece of the command's input is written.
    Written,
    /// The command's status, as a shell shows it.
    Exited(u8),
}
