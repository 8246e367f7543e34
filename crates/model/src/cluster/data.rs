//! Bulk data messages between a command or node and a node's dcd: fetching results, copying checkpoints and results to
//! a partner, broadcasting files, exec sessions in a running job (stack traces, or a command beside the ranks), and
//! reading a job's output without affecting it.
//!
//! Long data is sent in contiguous chunks ([`DataRequest::Chunk`], [`DataReply::Chunk`]). The receiver checks them
//! against the announced length and checksum. Chunks are not acknowledged: TCP's flow control slows the sender down.
//!
//! Only [`DataRequest::ReadFile`] contains a path: jobs, subtasks, attempts and steps are numbers, and broadcast files are
//! identified by their hash.

use super::MessageKindSpec;
use crate::codec::{BoundedList, TruncatedText};
use crate::wire::fields::{AsStored, AtMost, ByLayout, Chunk, CutText, NodeName, Reason, Text, checked};
use crate::wire::{OutputFrame, OutputPosition};
use crate::{Attempt, JobUuid, Rank, Restart, ResultMeta, SubtaskId};
use serde::{Deserialize, Deserializer, Serialize};

pub const CHUNK_BYTES_MAX: usize = 256 << 10;
/// The maximum number of results in one [`DataRequest::FetchResults`].
pub const FETCH_RESULTS_MAX: usize = 4096;
/// The maximum number of checkpoint copies in one request or list.
pub const CHECKPOINT_COPIES_MAX: usize = 4096;
/// Maximum number of nodes that a file is forwarded to.
pub const FORWARD_NODES_MAX: usize = 65_536;
/// The most frames of a backtrace, and the longest text of one, in bytes.
pub const BACKTRACE_FRAMES_MAX: usize = 256;
pub const BACKTRACE_FRAME_BYTES_MAX: usize = 500;
/// The longest body of [`DataRequest::Run`], in bytes.
pub const RUN_REQUEST_BYTES_MAX: usize = 128 << 10;

/// Prefix of a node's notice that it does not copy a job's checkpoints and results to another node.
pub const NO_REPLICATION_NOTICE: &str = "checkpoints and results are not copied to another node";

const REQUEST_KIND: u8 = 0xa0;
const REPLY_KIND: u8 = 0xb0;

/// The data message kinds that the connecting side may send.
pub const DATA_REQUEST_KINDS: &[MessageKindSpec] = &[(REQUEST_KIND, super::BODY_BYTES_MAX)];

/// The data message kinds that the accepting node may send.
pub const DATA_REPLY_KINDS: &[MessageKindSpec] = &[(REPLY_KIND, super::BODY_BYTES_MAX)];

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ResultRequest {
    pub subtask: SubtaskId,
    pub attempt: Attempt,
    /// Payload offset to start at, in bytes; the part before it was received on another connection.
    pub offset: u64,
    /// The result's length and checksum, as the journal has them.
    pub meta: ResultMeta,
}

/// Another node of the cluster.
#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub struct NodeAddress {
    #[serde(with = "NodeName")]
    pub name: String,
    /// The node's peer port as host:port; empty if it has none.
    #[serde(with = "Text::<4096>")]
    pub address: String,
    /// Fingerprint of the node's key, as text; empty if it has no key.
    #[serde(with = "Text::<100>")]
    pub fingerprint: String,
}

/// The stack of one thread of a rank's process.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ThreadBacktrace {
    pub rank: Rank,
    pub subtask: SubtaskId,
    pub pid: u32,
    #[serde(with = "CutText::<BACKTRACE_FRAME_BYTES_MAX>")]
    pub program: String,
    /// Whether this is the process's first thread.
    pub is_main: bool,
    /// Stack frames, innermost first, without addresses; at most [`BACKTRACE_FRAMES_MAX`].
    #[serde(
        with = "ByLayout::<BoundedList<TruncatedText<BACKTRACE_FRAME_BYTES_MAX>, BACKTRACE_FRAMES_MAX>>"
    )]
    pub frames: Vec<String>,
    /// Why there are no frames.
    #[serde(with = "CutText::<BACKTRACE_FRAME_BYTES_MAX>")]
    pub error: String,
}

/// Tells whether a path names the same file on two hosts.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct SharedFileId {
    pub inode: u64,
    /// Tells equal inode numbers on the disks of two hosts apart; 0 on a file system that several hosts may mount.
    pub disk: u64,
}

impl SharedFileId {
    #[must_use]
    pub fn is_same_file(self, other: Self) -> bool {
        self.inode == other.inode && (self.disk == other.disk || self.disk == 0 || other.disk == 0)
    }
}

/// A part of a file that a job's output goes to.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct FilePiece {
    pub file: SharedFileId,
    /// The length of the whole file, in bytes.
    pub file_bytes: u64,
    #[serde(with = "Chunk")]
    pub bytes: Vec<u8>,
}

/// A node's copy of output that is meant for a dcrun.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct HeldOutput {
    /// Whether output before these frames is no longer on the node.
    pub has_gap: bool,
    pub frames: Vec<OutputFrame>,
    /// The position after these frames; `None` if the node has no output of the job.
    pub end: Option<OutputPosition>,
    /// Whether a dcrun is fetching the output, so that more may come even after the job's end.
    pub is_being_fetched: bool,
}

/// Messages from the connecting side to a node's dcd.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum DataRequest {
    /// Requests results, which are sent one after another and followed by [`DataReply::Done`]. More may be requested
    /// before that.
    FetchResults {
        job: JobUuid,
        /// At most [`FETCH_RESULTS_MAX`].
        #[serde(deserialize_with = "AtMost::<FETCH_RESULTS_MAX>::deserialize")]
        results: Vec<ResultRequest>,
    },
    /// Asks the node to store a copy of a checkpoint. [`DataReply::Length`] says whether to send its chunks,
    /// [`DataReply::Done`] that it is on disk.
    PutCopy {
        job: JobUuid,
        subtask: SubtaskId,
        restart: Restart,
        /// Length of the whole file, in bytes.
        bytes: u64,
        /// The sending node; if it is lost, the copy is forwarded.
        #[serde(with = "Text::<64>")]
        from: String,
        /// The subtask's checkpoints to retain when newer ones arrive, at most two; empty: unchanged.
        #[serde(deserialize_with = "AtMost::<2>::deserialize")]
        retained: Vec<Restart>,
        /// Whether this is a forwarded copy of a copy: `retained` then adds to the earlier list, which may be newer.
        is_forwarded: bool,
    },
    /// The next bytes of the announced data.
    Chunk(#[serde(with = "Chunk")] Vec<u8>),
    /// Asks for the newest checkpoints that the node has of each of these subtasks, from attempts before
    /// the given ones.
    ListCopies {
        job: JobUuid,
        /// Subtask, and its attempt that is about to be launched; at most [`CHECKPOINT_COPIES_MAX`].
        #[serde(deserialize_with = "AtMost::<CHECKPOINT_COPIES_MAX>::deserialize")]
        below: Vec<(SubtaskId, Attempt)>,
    },
    GetCopy {
        job: JobUuid,
        subtask: SubtaskId,
        restart: Restart,
    },
    /// Asks the node to store a file and forward it to other nodes. The chunks follow once [`DataReply::Length`] has
    /// asked for them.
    PushFile {
        /// SHA-256 of the file's content.
        hash: [u8; 32],
        /// The file's length, in bytes.
        bytes: u64,
        /// The file's owner. Trusted only from a node; for a command, the authenticated user counts.
        uid: u32,
        /// The nodes to forward the file to; at most [`FORWARD_NODES_MAX`].
        #[serde(deserialize_with = "AtMost::<FORWARD_NODES_MAX>::deserialize")]
        below: Vec<NodeAddress>,
    },
    /// Requests the broadcast file with this hash.
    GetFile {
        /// SHA-256.
        hash: [u8; 32],
        uid: u32,
    },
    /// Copies of this job's checkpoints and results are no longer needed.
    DropCopies {
        job: JobUuid,
    },
    /// To a starter: a file to place beside the job's kernel. The chunks follow; the reply is [`DataReply::Done`] once
    /// it is in place.
    PutFile {
        /// The file's name, valid by [`super::files::is_valid_file_name`].
        #[serde(deserialize_with = "file_name")]
        name: String,
        /// The file's length, in bytes.
        bytes: u64,
    },
    /// To a starter: report each subtask's newest checkpoint by [`DataReply::Copies`], at once and whenever there is a
    /// newer one.
    WatchCopies {
        job: JobUuid,
    },
    /// Requests a [`DataReply::Backtrace`] of each thread of the job's ranks on this node, then [`DataReply::Done`].
    Stacks {
        job: JobUuid,
    },
    /// Runs a command beside the job's ranks until [`DataReply::Exited`]. Its standard input follows in chunks, ended
    /// by an empty one. Each side sends one chunk of a stream and waits until it is written.
    Run {
        job: JobUuid,
        #[serde(serialize_with = "AsStored::serialize", deserialize_with = "command_line")]
        argv: Vec<Vec<u8>>,
        /// The one task of an array beside which it runs.
        task: Option<SubtaskId>,
    },
    /// Sends a signal to the process group of the command started by [`DataRequest::Run`].
    Signal(u8),
    /// Acknowledges that the latest chunk of the exec session's stdout or stderr has been written.
    Written,
    /// Starts the node dispatcher of a job with `--items`. From here on, chunks and `Written` carry a byte stream in
    /// each direction (dc-link's `duplex.rs`); the node sends first.
    Items {
        job: JobUuid,
        is_framed: bool,
        deaths_max: u32,
    },
    /// Starts forwarding the clients of a step's X display. As after [`DataRequest::Items`], a byte stream follows.
    X11 {
        job: JobUuid,
    },
    /// Asks the node to store a copy of a result file; answered like [`DataRequest::PutCopy`].
    PutResult {
        job: JobUuid,
        subtask: SubtaskId,
        attempt: Attempt,
        /// The job's user, where jobs belong to several users.
        uid: Option<u32>,
        /// Length of the whole file, in bytes.
        bytes: u64,
        /// The sending node's name; if that node is lost, the copy is forwarded.
        #[serde(with = "Text::<64>")]
        from: String,
    },
    /// Asks which job of the user `uid` has the TCP connection from this port of the node.
    JobOfConnection {
        uid: u32,
        port: u16,
    },
    /// Requests the [`DataReply::ChangeTime`] of a file that the user `uid` owns.
    ChangeTime {
        uid: u32,
        #[serde(with = "serde_bytes")]
        path: Vec<u8>,
    },
    /// Requests a [`DataReply::FilePiece`] of a file that the user `uid` owns.
    ReadFile {
        uid: u32,
        /// An absolute path, or one that begins with a job's uuid, for a file in that job's directory.
        #[serde(with = "serde_bytes")]
        path: Vec<u8>,
        offset: u64,
        /// The most bytes to send; at most [`CHUNK_BYTES_MAX`] are.
        limit: u32,
    },
    /// Requests the [`DataReply::HeldOutput`] after a position.
    ReadOutput {
        job: JobUuid,
        after: Option<OutputPosition>,
    },
}

/// Messages from a node's dcd to the connecting side.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum DataReply {
    /// A result's header and first chunk; the remaining chunks follow.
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
        #[serde(with = "Chunk")]
        chunk: Vec<u8>,
    },
    /// The next bytes of the announced data.
    Chunk(#[serde(with = "Chunk")] Vec<u8>),
    /// The node does not have this result.
    NoResult {
        index: u32,
        #[serde(with = "Reason")]
        why: String,
    },
    /// All requested data is sent, or all received data is on disk.
    Done,
    /// Checkpoints that this node has.
    Copies(
        #[serde(deserialize_with = "AtMost::<CHECKPOINT_COPIES_MAX>::deserialize")] Vec<(SubtaskId, Restart)>,
    ),
    /// The length of a requested file, whose bytes follow, or of an offered file, whose bytes are wanted. `None`: an
    /// offered file is here already, a requested one does not exist.
    Length(Option<u64>),
    /// The file has reached this node and all target nodes except those in `failed`.
    Forwarded {
        /// Names of the nodes that lack the file, each with the reason.
        #[serde(deserialize_with = "AtMost::<FORWARD_NODES_MAX>::deserialize")]
        failed: Vec<(String, String)>,
    },
    /// The request failed for this reason. The connection remains usable.
    Refused(#[serde(with = "Reason")] String),
    Backtrace(ThreadBacktrace),
    /// A chunk of the exec session's standard error; its standard output comes as [`DataReply::Chunk`].
    Stderr(#[serde(with = "Chunk")] Vec<u8>),
    /// Acknowledges that the latest chunk of the exec session's input has been written.
    Written,
    /// The exit status of the exec session's command, as a shell shows it.
    Exited(u8),
    /// `None`: the file does not exist.
    FilePiece(Option<FilePiece>),
    /// When a file was last written, in milliseconds since 1970; `None` if there is no such file.
    ChangeTime(Option<u64>),
    /// The job's number, as `SLURM_JOB_ID` has it; `None` if that is unknown.
    JobOfConnection(Option<u64>),
    HeldOutput(HeldOutput),
}

fn command_line<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<Vec<u8>>, D::Error> {
    let argv: Vec<Vec<u8>> = AsStored::deserialize(deserializer)?;
    match argv.iter().map(|word| word.len() + 1).sum() {
        0..=RUN_REQUEST_BYTES_MAX => Ok(argv),
        _ => Err(serde::de::Error::custom("a command line that is too long")),
    }
}

fn file_name<'de, D: Deserializer<'de>>(deserializer: D) -> Result<String, D::Error> {
    checked(deserializer, |name: &String| name.len() <= 255 && super::files::is_valid_file_name(name))
}

impl DataRequest {
    #[must_use]
    pub fn kind(&self) -> u8 {
        REQUEST_KIND
    }
}

impl DataReply {
    #[must_use]
    pub fn kind(&self) -> u8 {
        REPLY_KIND
    }
}

crate::wire::encoding::bodies!(DataRequest, DataReply);
