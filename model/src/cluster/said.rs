//! Progress that ranks report: a hint, passed from a node to dcsched and on to the job's followers. Never
//! written to disk.

use super::lists::{get_list, put_list};
use crate::codec::{DecodeError, Reader, Writer};
use crate::{Attempt, SubtaskId};

/// The most ranks in one message: above the number of cores of any node.
pub const SAID_MAX: usize = 1 << 14;
/// Encoded size of an entry, in bytes.
const SAID_BYTES: usize = 20;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Said {
    pub subtask: SubtaskId,
    pub attempt: Attempt,
    /// Cells done, by the rank's own count.
    pub cells: u64,
    /// Checkpoints that this attempt has written.
    pub checkpoints: u32,
}

pub(super) fn put_said(w: &mut Writer, said: &[Said]) {
    put_list(w, said, |w, said| {
        w.u32(said.subtask.0);
        w.u32(said.attempt.0);
        w.u64(said.cells);
        w.u32(said.checkpoints);
    });
}

pub(super) fn get_said(r: &mut Reader<'_>) -> Result<Vec<Said>, DecodeError> {
    let said = get_list(r, SAID_BYTES, |r| {
        Ok(Said {
            subtask: SubtaskId(r.u32()?),
            attempt: Attempt(r.u32()?),
            cells: r.u64()?,
            checkpoints: r.u32()?,
        })
    })?;
    if said.len() > SAID_MAX { Err(DecodeError::Impossible("number of ranks")) } else { Ok(said) }
}
