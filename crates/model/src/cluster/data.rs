//! Bulk data messages between a command or node and a node's dcd: fetching results, copying checkpoints and results to
//! a partner, broadcasting files, exec sessions in a running job (stack traces, or a command beside the ranks), and
//! reading a job's output without affecting it.
//!
//! Long data is sent in contiguous chunks ([`DataRequest::Chunk`], [`DataReply::Chunk`]). The receiver checks them
//! against the announced length and checksum. Chunks are not acknowledged: TCP's flow control slows the sender down.
//!
//! Kinds 0xa0–0xaf and 0xe0–0xef come from the connecting side, 0xb0–0xbf from the accepting node. Only
//! [`DataRequest::ReadFile`] contains a path: jobs, subtasks, attempts and steps are numbers, and broadcast files are
//! identified by their hash.

use super::MessageKindSpec;
use crate::wire::{OutputFrame, OutputPosition};
use crate::{Attempt, JobUuid, Rank, Restart, ResultMeta, SubtaskId};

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

/// The data message kinds that the connecting side may send.
pub const DATA_REQUEST_KINDS: &[MessageKindSpec] = &[
    (0xa0, "fetch results", 32 + FETCH_RESULTS_MAX * 28),
    (0xa1, "put copy", 256),
    (0xa2, "piece", CHUNK_BYTES_MAX + 4),
    (0xa3, "list copies", 64 + CHECKPOINT_COPIES_MAX * 8),
    (0xa4, "get copy", 64),
    (0xa5, "push file", 8 << 20),
    (0xa6, "get file", 64),
    (0xa7, "forget", 16),
    (0xa8, "put file", 512),
    (0xa9, "watch copies", 16),
    (0xaa, "stacks", 64),
    (0xab, "run", RUN_REQUEST_BYTES_MAX),
    (0xac, "signal", 64),
    (0xad, "written", 64),
    (0xae, "items", 64),
    (0xaf, "put result", 128),
    (0xe0, "read file", 8 << 10),
    (0xe1, "read output", 64),
    (0xe2, "x11", 64),
    (0xe3, "change time", 8 << 10),
    (0xe4, "job of connection", 64),
];

/// The data message kinds that the accepting node may send.
pub const DATA_REPLY_KINDS: &[MessageKindSpec] = &[
    (0xb0, "result", CHUNK_BYTES_MAX + 64),
    (0xb1, "piece", CHUNK_BYTES_MAX + 4),
    (0xb2, "no result", 8 << 10),
    (0xb3, "done", 0),
    (0xb4, "copies", 64 + CHECKPOINT_COPIES_MAX * 16),
    (0xb5, "length", 16),
    (0xb6, "passed on", 8 << 20),
    (0xb7, "no", 8 << 10),
    (0xb8, "backtrace", (BACKTRACE_FRAMES_MAX + 8) * (BACKTRACE_FRAME_BYTES_MAX + 4)),
    (0xb9, "errors", CHUNK_BYTES_MAX + 4),
    (0xba, "written", 64),
    (0xbb, "exited", 64),
    (0xbc, "file piece", CHUNK_BYTES_MAX + 64),
    (0xbd, "held output", 2 * CHUNK_BYTES_MAX),
    (0xbe, "change time", 64),
    (0xbf, "job of connection", 64),
];

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ResultRequest {
    pub subtask: SubtaskId,
    pub attempt: Attempt,
    /// Payload offset to start at, in bytes; the part before it was received on another connection.
    pub offset: u64,
    /// The result's length and checksum, as the journal has them.
    pub meta: ResultMeta,
}

/// Another node of the cluster.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct NodeAddress {
    pub name: String,
    /// The node's peer port as host:port; empty if it has none.
    pub address: String,
    /// Fingerprint of the node's key, as text; empty if it has no key.
    pub fingerprint: String,
}

/// The stack of one thread of a rank's process.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ThreadBacktrace {
    pub rank: Rank,
    pub subtask: SubtaskId,
    pub pid: u32,
    pub program: String,
    /// Whether this is the process's first thread.
    pub is_main: bool,
    /// Stack frames, innermost first, without addresses; at most [`BACKTRACE_FRAMES_MAX`].
    pub frames: Vec<String>,
    /// Why there are no frames.
    pub error: String,
}

/// Tells whether a path names the same file on two hosts.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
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
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct FilePiece {
    pub file: SharedFileId,
    /// The length of the whole file, in bytes.
    pub file_bytes: u64,
    pub bytes: Vec<u8>,
}

/// A node's copy of output that is meant for a dcrun.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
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
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum DataRequest {
    /// Requests results, which are sent one after another and followed by [`DataReply::Done`]. More may be requested
    /// before that.
    FetchResults {
        job: JobUuid,
        /// At most [`FETCH_RESULTS_MAX`].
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
        from: String,
        /// The subtask's checkpoints to retain when newer ones arrive, at most two; empty: unchanged.
        retained: Vec<Restart>,
        /// Whether this is a forwarded copy of a copy: `retained` then adds to the earlier list, which may be newer.
        is_forwarded: bool,
    },
    /// The next bytes of the announced data.
    Chunk(Vec<u8>),
    /// Asks for the newest checkpoints that the node has of each of these subtasks, from attempts before
    /// the given ones.
    ListCopies {
        job: JobUuid,
        /// Subtask, and its attempt that is about to be launched; at most [`CHECKPOINT_COPIES_MAX`].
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
        path: Vec<u8>,
    },
    /// Requests a [`DataReply::FilePiece`] of a file that the user `uid` owns.
    ReadFile {
        uid: u32,
        /// An absolute path, or one that begins with a job's uuid, for a file in that job's directory.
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
#[derive(Clone, PartialEq, Eq, Debug)]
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
        chunk: Vec<u8>,
    },
    /// The next bytes of the announced data.
    Chunk(Vec<u8>),
    /// The node does not have this result.
    NoResult {
        index: u32,
        why: String,
    },
    /// All requested data is sent, or all received data is on disk.
    Done,
    /// Checkpoints that this node has.
    Copies(Vec<(SubtaskId, Restart)>),
    /// The length of a requested file, whose bytes follow, or of an offered file, whose bytes are wanted. `None`: an
    /// offered file is here already, a requested one does not exist.
    Length(Option<u64>),
    /// The file has reached this node and all target nodes except those in `failed`.
    Forwarded {
        /// Names of the nodes that lack the file, each with the reason.
        failed: Vec<(String, String)>,
    },
    /// The request failed for this reason. The connection remains usable.
    Refused(String),
    Backtrace(ThreadBacktrace),
    /// A chunk of the exec session's standard error; its standard output comes as [`DataReply::Chunk`].
    Stderr(Vec<u8>),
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
