//! A job's checkpoints in one place: a local directory of this user, another node, or the starter of another
//! user's job. All support the same operations, and checkpoints can be copied between any two.

use super::handlers::read_in_pieces;
use crate::client::NodeJobDir;
use dc_model::cluster::data::{CHECKPOINT_COPIES_MAX, DataReply, DataRequest};
use dc_model::codec::DecodeError;
use dc_model::{Attempt, JobUuid, Restart, SubtaskId};
use dc_net::LinkConn;
use dc_node_client::blocking::{BlockingConn, BlockingConnError};
use dc_node_client::client::NodeDialTarget;
use dc_node_client::dial::dial;
use dc_spool::checkpoint::{CHECKPOINT_SETS_MAX, CheckpointStore};
use dc_sys::files::OpenDir;
use std::path::Path;

/// Maximum number of checkpoints per subtask in a listing of a job's checkpoints.
pub const LISTED_PER_SUBTASK_MAX: usize = 2 * CHECKPOINT_SETS_MAX;
pub const CONNECT_TIMEOUT_NS: u64 = 2_000_000_000;
/// How long to wait for a peer's list of checkpoints, in ns.
const LIST_TIMEOUT_NS: u64 = 5_000_000_000;
/// Timeout for the next piece of a file, in ns.
const PIECE_TIMEOUT_NS: u64 = 5_000_000_000;
/// Timeout for storing a checkpoint, in ns: the peer writes it to disk before answering.
const STORE_TIMEOUT_NS: u64 = 60_000_000_000;

/// A callback that receives a file piece by piece.
pub type PieceSink<'a> = &'a mut dyn FnMut(Vec<u8>) -> Result<(), BlockingConnError>;
/// A callback that passes all pieces of a file to a [`PieceSink`].
pub type PieceSource<'a> = &'a mut dyn FnMut(PieceSink<'_>) -> Result<(), BlockingConnError>;

pub enum CheckpointLocation<'a> {
    Local(CheckpointStore),
    /// The checkpoints of this job on the peer.
    Remote(JobUuid, BlockingConn<'a>),
}

fn refusal_error(error: impl ToString) -> BlockingConnError {
    BlockingConnError::Refused(error.to_string())
}

/// Shortens a subtask's sorted list of checkpoints to the oldest and the newest ones. A rank that runs ahead of others
/// on its node has many, and its gang's sets are the oldest.
pub(super) fn oldest_and_newest(mut all: Vec<Restart>) -> Vec<Restart> {
    if all.len() > LISTED_PER_SUBTASK_MAX {
        all.drain(CHECKPOINT_SETS_MAX..all.len() - CHECKPOINT_SETS_MAX);
    }
    all
}

/// Copies a checkpoint; `false` if `from` does not have it.
pub fn copy_checkpoint(
    from: &mut CheckpointLocation<'_>,
    to: &mut CheckpointLocation<'_>,
    subtask: SubtaskId,
    restart: Restart,
) -> Result<bool, BlockingConnError> {
    from.read(subtask, restart, |bytes, send_pieces| to.write(subtask, restart, bytes, send_pieces))
}

impl<'a> CheckpointLocation<'a> {
    /// A job's own checkpoints on this node; `conn` holds the connection if one is needed.
    pub fn from_job_dir(
        job_dir: &NodeJobDir,
        conn: &'a mut Option<LinkConn>,
    ) -> Result<Self, BlockingConnError> {
        if !job_dir.belongs_to_other_user() {
            return CheckpointLocation::from_local_dir(job_dir.dir(), job_dir.job());
        }
        let line =
            BlockingConn::dialled(conn.insert(super::open_data_connection(job_dir)?), CONNECT_TIMEOUT_NS)?;
        Ok(Self::Remote(job_dir.job(), line))
    }

    /// A job's checkpoints on another node; `at` is `None` if the node is unknown.
    pub fn from_remote_node(
        at: Option<NodeDialTarget>,
        job: JobUuid,
        conn: &'a mut Option<LinkConn>,
    ) -> Result<Self, BlockingConnError> {
        let at = at.ok_or_else(|| refusal_error("its address or key is not known"))?;
        let conn = conn.insert(dial(&at).map_err(refusal_error)?);
        Ok(Self::Remote(job, BlockingConn::dialled(conn, CONNECT_TIMEOUT_NS)?))
    }

    /// Closes the connection cleanly, if there is one.
    pub fn close(self) {
        if let Self::Remote(_, line) = self {
            line.close();
        }
    }
}

impl CheckpointLocation<'_> {
    /// The checkpoints in a job's directory.
    pub fn from_local_dir(dir: &Path, job: JobUuid) -> Result<Self, BlockingConnError> {
        OpenDir::open(dir)
            .and_then(|dir| CheckpointStore::open(&dir, job))
            .map(Self::Local)
            .map_err(refusal_error)
    }

    /// Lists the checkpoints of each subtask from attempts before the given one; at most [`LISTED_PER_SUBTASK_MAX`] for
    /// each. They are listed by name: reading them would take minutes where they are large.
    pub fn list_newest(
        &mut self,
        below: &[(SubtaskId, Attempt)],
        mut alive: impl FnMut() -> Result<(), BlockingConnError>,
    ) -> Result<Vec<(SubtaskId, Restart)>, BlockingConnError> {
        let mut found = Vec::new();
        match self {
            Self::Local(own) => {
                for (subtask, attempt) in below {
                    let mut all = own.list(*subtask).unwrap_or_default();
                    all.retain(|restart| restart.attempt < *attempt);
                    found.extend(oldest_and_newest(all).into_iter().rev().map(|restart| (*subtask, restart)));
                    alive()?;
                }
            }
            Self::Remote(job, line) => {
                for below in below.chunks(CHECKPOINT_COPIES_MAX / LISTED_PER_SUBTASK_MAX) {
                    line.send(&DataRequest::ListCopies { job: *job, below: below.to_vec() })?;
                    match line.receive(LIST_TIMEOUT_NS)? {
                        DataReply::Copies(list) => found.extend(list),
                        DataReply::Refused(why) => return Err(BlockingConnError::Refused(why)),
                        _ => return Err(DecodeError::Invalid("answer").into()),
                    }
                }
            }
        }
        Ok(found)
    }

    /// Reads a checkpoint: `to` gets its length and a function that sends its pieces. `false` if it does not
    /// exist.
    pub fn read(
        &mut self,
        subtask: SubtaskId,
        restart: Restart,
        to: impl FnOnce(u64, PieceSource<'_>) -> Result<(), BlockingConnError>,
    ) -> Result<bool, BlockingConnError> {
        match self {
            Self::Local(own) => {
                let Ok(file) = own.open_unverified(subtask, restart) else { return Ok(false) };
                to(file.len_bytes(), &mut |take| read_in_pieces(&file, take))?;
            }
            Self::Remote(job, line) => {
                line.send(&DataRequest::GetCopy { job: *job, subtask, restart })?;
                let bytes = match line.receive(LIST_TIMEOUT_NS)? {
                    DataReply::Length(Some(bytes)) => bytes,
                    DataReply::Length(None) => return Ok(false),
                    DataReply::Refused(why) => return Err(BlockingConnError::Refused(why)),
                    _ => return Err(DecodeError::Invalid("answer").into()),
                };
                to(bytes, &mut |take| line.receive_pieces::<DataReply>(bytes, PIECE_TIMEOUT_NS, take))?;
            }
        }
        Ok(true)
    }

    /// Stores a checkpoint of this length; it is on disk when this returns. If the peer already has it, `send_pieces`
    /// is not called.
    pub fn write(
        &mut self,
        subtask: SubtaskId,
        restart: Restart,
        bytes: u64,
        send_pieces: PieceSource<'_>,
    ) -> Result<(), BlockingConnError> {
        match self {
            Self::Local(own) => {
                let mut incoming = own.receive(subtask, restart, bytes).map_err(refusal_error)?;
                send_pieces(&mut |piece| incoming.append(&piece).map_err(refusal_error))?;
                incoming.finish().map_err(refusal_error)
            }
            Self::Remote(job, line) => {
                let job = *job;
                let from = String::new();
                let retained = Vec::new();
                upload_file(
                    line,
                    &DataRequest::PutCopy {
                        job,
                        subtask,
                        restart,
                        bytes,
                        from,
                        retained,
                        is_forwarded: false,
                    },
                    send_pieces,
                )
            }
        }
    }
}

/// Offers a file to the peer with `request`, and sends its pieces if the peer lacks it. A refusal leaves the connection
/// usable, unless it comes from `send_pieces`.
pub fn upload_file(
    line: &mut BlockingConn<'_>,
    request: &DataRequest,
    send_pieces: PieceSource<'_>,
) -> Result<(), BlockingConnError> {
    line.send(request)?;
    match line.receive(STORE_TIMEOUT_NS)? {
        DataReply::Length(None) => return Ok(()),
        DataReply::Length(Some(_)) => {}
        DataReply::Refused(why) => return Err(BlockingConnError::Refused(why)),
        _ => return Err(DecodeError::Invalid("answer").into()),
    }
    send_pieces(&mut |piece| line.send(&DataRequest::Chunk(piece)))?;
    match line.receive(STORE_TIMEOUT_NS)? {
        DataReply::Done => Ok(()),
        DataReply::Refused(why) => Err(BlockingConnError::Refused(why)),
        _ => Err(DecodeError::Invalid("answer").into()),
    }
}
