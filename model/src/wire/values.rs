//! Encodings shared by several messages.

use crate::codec::{DecodeError, Reader, Writer};
use crate::{Attempt, LaunchStage, Outcome, Restart};

pub(super) fn put_list(w: &mut Writer, list: &[impl AsRef<[u8]>]) {
    w.u32(list.len() as u32);
    list.iter().for_each(|item| w.bytes(item.as_ref()));
}

pub(super) fn get_list(r: &mut Reader<'_>) -> Result<Vec<Vec<u8>>, DecodeError> {
    (0..r.count(4)?).map(|_| r.bytes().map(<[u8]>::to_vec)).collect()
}

pub(super) fn put_option<T>(w: &mut Writer, value: Option<T>, put: impl FnOnce(&mut Writer, T)) {
    w.u8(u8::from(value.is_some()));
    if let Some(value) = value {
        put(w, value);
    }
}

pub(super) fn get_option<'a, T>(
    r: &mut Reader<'a>,
    get: impl FnOnce(&mut Reader<'a>) -> Result<T, DecodeError>,
) -> Result<Option<T>, DecodeError> {
    Ok(if r.bool()? { Some(get(r)?) } else { None })
}

pub(super) fn put_restart(w: &mut Writer, from: Restart) {
    w.u32(from.attempt.0);
    w.u64(from.step);
}

pub(super) fn get_restart(r: &mut Reader<'_>) -> Result<Restart, DecodeError> {
    Ok(Restart { attempt: Attempt(r.u32()?), step: r.u64()? })
}

pub(super) fn put_outcome(w: &mut Writer, outcome: Outcome) {
    match outcome {
        Outcome::Exited(status) => {
            w.u8(1);
            w.u8(status);
        }
        Outcome::Signalled(signal) => {
            w.u8(2);
            w.u8(signal);
        }
        Outcome::NotLaunched { stage, errno } => {
            w.u8(3);
            w.u8(stage as u8);
            w.i32(errno);
        }
        Outcome::OutOfMemory => w.u8(4),
    }
}

pub(super) fn get_outcome(r: &mut Reader<'_>) -> Result<Outcome, DecodeError> {
    Ok(match r.u8()? {
        1 => Outcome::Exited(r.u8()?),
        2 => Outcome::Signalled(r.u8()?),
        3 => Outcome::NotLaunched {
            stage: LaunchStage::from_number(r.u8()?).ok_or(DecodeError::Unknown("launch stage"))?,
            errno: r.i32()?,
        },
        4 => Outcome::OutOfMemory,
        _ => return Err(DecodeError::Unknown("outcome")),
    })
}
