//! A job's checkpoints in one place: a local directory of this user, another node, or the starter of another
//! user's job. All support the same operations, and checkpoints can be copied between any two.

use super::answers::pieces;
use crate::client::JobDir;
use dc_model::cluster::data::{COPIES_MAX, FromData, ToData};
use dc_model::codec::DecodeError;
use dc_model::{Attempt, JobUuid, Restart, SubtaskId};
use dc_net::Conn;
use dc_node_client::client::NodeAt;
use dc_node_client::dial::dial;
use dc_node_client::line::{Line, LineError};
use dc_spool::checkpoint::{Checkpoints, SETS_MAX};
use dc_sys::files::Dir;
use std::path::Path;

/// How many checkpoints of a subtask are listed.
pub const LISTED: usize = 2 * SETS_MAX;
pub const UP_NS: u64 = 2_000_000_000;
/// Timeout for a list, in ns.
const LIST_NS: u64 = 5_000_000_000;
/// Timeout for the next piece of a file, in ns.
const PIECE_NS: u64 = 5_000_000_000;
/// Timeout for storing a checkpoint, in ns: the peer writes it to disk before answering.
const DONE_NS: u64 = 60_000_000_000;

/// Receives the pieces of a file.
pub type PieceSink<'a> = &'a mut dyn FnMut(Vec<u8>) -> Result<(), LineError>;
/// Sends all pieces of a file.
pub type PieceSource<'a> = &'a mut dyn FnMut(PieceSink<'_>) -> Result<(), LineError>;

pub enum Location<'a> {
    Local(Checkpoints),
    /// The checkpoints of this job on the peer.
    Remote(JobUuid, Line<'a>),
}

fn refused(error: impl ToString) -> LineError {
    LineError::Refused(error.to_string())
}

/// The oldest and the newest of a subtask's sorted checkpoints. A rank that runs ahead of others on its node has many,
/// and its gang's sets are the oldest.
pub(super) fn listed(mut all: Vec<Restart>) -> Vec<Restart> {
    if all.len() > LISTED {
        all.drain(SETS_MAX..all.len() - SETS_MAX);
    }
    all
}

/// Copies a checkpoint; `false` if `from` does not have it.
pub fn copy(
    from: &mut Location<'_>,
    to: &mut Location<'_>,
    subtask: SubtaskId,
    restart: Restart,
) -> Result<bool, LineError> {
    from.read(subtask, restart, |bytes, give| to.write(subtask, restart, bytes, give))
}

impl<'a> Location<'a> {
    /// A job's own checkpoints on this node; `conn` holds the connection if one is needed.
    pub fn of(job_dir: &JobDir, conn: &'a mut Option<Conn>) -> Result<Self, LineError> {
        if !job_dir.is_other_users() {
            return Location::here(job_dir.dir(), job_dir.job());
        }
        let line = Line::dialled(conn.insert(super::dial(job_dir)?), UP_NS)?;
        Ok(Self::Remote(job_dir.job(), line))
    }

    /// A job's checkpoints on another node; `at` is `None` if the node is unknown.
    pub fn of_node(at: Option<NodeAt>, job: JobUuid, conn: &'a mut Option<Conn>) -> Result<Self, LineError> {
        let at = at.ok_or_else(|| refused("its address or key is not known"))?;
        let conn = conn.insert(dial(&at).map_err(refused)?);
        Ok(Self::Remote(job, Line::dialled(conn, UP_NS)?))
    }

    /// Closes the connection cleanly, if there is one.
    pub fn close(self) {
        if let Self::Remote(_, line) = self {
            line.close();
        }
    }
}

impl Location<'_> {
    /// The checkpoints in a job's directory.
    pub fn here(dir: &Path, job: JobUuid) -> Result<Self, LineError> {
        Dir::open(dir).and_then(|dir| Checkpoints::open(&dir, job)).map(Self::Local).map_err(refused)
    }

    /// The checkpoints of each subtask from attempts before the given one; at most [`LISTED`] for each. They
    /// are listed by name: reading them would take minutes where they are large.
    pub fn newest(
        &mut self,
        below: &[(SubtaskId, Attempt)],
        mut alive: impl FnMut() -> Result<(), LineError>,
    ) -> Result<Vec<(SubtaskId, Restart)>, LineError> {
        let mut found = Vec::new();
        match self {
            Self::Local(own) => {
                for (subtask, attempt) in below {
                    let mut all = own.list(*subtask).unwrap_or_default();
                    all.retain(|restart| restart.attempt < *attempt);
                    found.extend(listed(all).into_iter().rev().map(|restart| (*subtask, restart)));
                    alive()?;
                }
            }
            Self::Remote(job, line) => {
                for below in below.chunks(COPIES_MAX / LISTED) {
                    line.say(&FromData::ListCopies { job: *job, below: below.to_vec() })?;
                    match line.hear(LIST_NS)? {
                        ToData::Copies(list) => found.extend(list),
                        ToData::No(why) => return Err(LineError::Refused(why)),
                        _ => return Err(DecodeError::Impossible("answer").into()),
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
        to: impl FnOnce(u64, PieceSource<'_>) -> Result<(), LineError>,
    ) -> Result<bool, LineError> {
        match self {
            Self::Local(own) => {
                let Ok(file) = own.raw(subtask, restart) else { return Ok(false) };
                to(file.len_bytes(), &mut |take| pieces(&file, take))?;
            }
            Self::Remote(job, line) => {
                line.say(&FromData::GetCopy { job: *job, subtask, restart })?;
                let bytes = match line.hear(LIST_NS)? {
                    ToData::Length(Some(bytes)) => bytes,
                    ToData::Length(None) => return Ok(false),
                    ToData::No(why) => return Err(LineError::Refused(why)),
                    _ => return Err(DecodeError::Impossible("answer").into()),
                };
                to(bytes, &mut |take| line.hear_pieces::<ToData>(bytes, PIECE_NS, take))?;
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
        give: PieceSource<'_>,
    ) -> Result<(), LineError> {
        match self {
            Self::Local(own) => {
                let mut incoming = own.take(subtask, restart, bytes).map_err(refused)?;
                give(&mut |piece| incoming.append(&piece).map_err(refused))?;
                incoming.finish().map_err(refused)
            }
            Self::Remote(job, line) => {
                let (job, from, held) = (*job, String::new(), Vec::new());
                upload(
                    line,
                    &FromData::PutCopy { job, subtask, restart, bytes, from, held, is_passed_on: false },
                    give,
                )
            }
        }
    }
}

/// Offers a file by this request, and sends its pieces if the peer lacks it. A refusal leaves the connection usable,
/// unless it comes from `send_pieces`.
pub fn upload(line: &mut Line<'_>, request: &FromData, give: PieceSource<'_>) -> Result<(), LineError> {
    line.say(request)?;
    match line.hear(DONE_NS)? {
        ToData::Length(None) => return Ok(()),
        ToData::Length(Some(_)) => {}
        ToData::No(why) => return Err(LineError::Refused(why)),
        _ => return Err(DecodeError::Impossible("answer").into()),
    }
    give(&mut |piece| line.say(&FromData::Piece(piece)))?;
    match line.hear(DONE_NS)? {
        ToData::Done => Ok(()),
        ToData::No(why) => Err(LineError::Refused(why)),
        _ => Err(DecodeError::Impossible("answer").into()),
    }
}
