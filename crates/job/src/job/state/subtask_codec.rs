//! Encodes a subtask's durable state. The common cases, not started or successful at the first attempt, are short.
//! Numbers are varints: seven bits per byte, lowest first, with the top bit set if more follow.

use super::subtask::{CheckpointHistory, DurableSubtaskState, SubtaskPhase};
use dc_model::codec::{ByteReader, ByteWriter, DecodeError};
use dc_model::{Attempt, LaunchStage, Outcome, Rank, Restart, ResultMeta};

/// Smallest size of an encoded subtask state, in bytes.
pub(crate) const SUBTASK_STATE_BYTES_MIN: usize = 1;

// The first byte: the phase in its lowest three bits, then these flags.
const PHASE_MASK: u8 = 0b0000_0111;
/// Flag of an encoded subtask state: the last attempt ended with status 0.
const SUCCEEDED_FLAG: u8 = 0b0000_1000;
/// Flag of an encoded subtask state: the outcome of the last attempt follows.
const LAST_OUTCOME_FLAG: u8 = 0b0001_0000;
const RESULT_FLAG: u8 = 0b0010_0000;
const CHECKPOINTS_FLAG: u8 = 0b0100_0000;
/// Flag of an encoded subtask state: attempt, rank, node and failure count follow. Without it all are 0.
const ATTEMPT_NUMBERS_FLAG: u8 = 0b1000_0000;

pub(crate) fn put_subtask_state(w: &mut ByteWriter, entry: &DurableSubtaskState) {
    let numbers = [entry.attempt.0, entry.rank.0, entry.node, entry.failures];
    let has_succeeded = entry.last_outcome == Some(Outcome::Exited(0));
    let has = [
        (has_succeeded, SUCCEEDED_FLAG),
        (entry.last_outcome.is_some() && !has_succeeded, LAST_OUTCOME_FLAG),
        (entry.result.is_some(), RESULT_FLAG),
        (entry.checkpoints.is_some(), CHECKPOINTS_FLAG),
        (numbers != [0; 4], ATTEMPT_NUMBERS_FLAG),
    ];
    let phase = SubtaskPhase::ALL.iter().position(|phase| *phase == entry.phase).unwrap_or(0) as u8;
    w.u8(has.into_iter().filter(|(is, _)| *is).fold(phase, |bits, (_, bit)| bits | bit));
    if numbers != [0; 4] {
        numbers.into_iter().for_each(|number| w.varint(u64::from(number)));
    }
    if let Some(last) = entry.last_outcome.filter(|_| !has_succeeded) {
        let (kind, value, errno) = match last {
            Outcome::Exited(status) => (1, status, 0),
            Outcome::Signalled(signal) => (2, signal, 0),
            Outcome::NotLaunched { stage, errno } => (3, stage as u8, errno),
            Outcome::OutOfMemory => (4, 0, 0),
        };
        w.u8(kind);
        w.u8(value);
        w.i32(errno);
    }
    if let Some(result) = &entry.result {
        w.varint(result.len);
        w.u32(result.crc);
    }
    if let Some(checkpoints) = &entry.checkpoints {
        let CheckpointHistory { restarted_from, newest, suspect, restart_before } = checkpoints.as_ref();
        put_restart(w, *restarted_from);
        put_restart(w, *newest);
        put_restart(w, suspect.map(|(at, _)| at));
        w.u32(suspect.map_or(0, |(_, count)| count));
        put_restart(w, *restart_before);
    }
}

pub(crate) fn get_subtask_state(r: &mut ByteReader<'_>) -> Result<DurableSubtaskState, DecodeError> {
    let has = r.u8()?;
    let phase = SubtaskPhase::ALL.get((has & PHASE_MASK) as usize).copied();
    let phase = phase.ok_or(DecodeError::Unknown("state of a subtask"))?;
    let mut numbers = [0; 4];
    if has & ATTEMPT_NUMBERS_FLAG != 0 {
        for number in &mut numbers {
            *number = u32::try_from(r.varint()?).map_err(|_| DecodeError::Invalid("number"))?;
        }
    }
    let [attempt, rank, node, failures] = numbers;
    let last_outcome = match has & (LAST_OUTCOME_FLAG | SUCCEEDED_FLAG) {
        0 => None,
        SUCCEEDED_FLAG => Some(Outcome::Exited(0)),
        LAST_OUTCOME_FLAG => Some(get_outcome(r)?),
        _ => return Err(DecodeError::Invalid("end of an attempt")),
    };
    let result = match has & RESULT_FLAG {
        0 => None,
        _ => Some(Box::new(ResultMeta { len: r.varint()?, crc: r.u32()? })),
    };
    let checkpoints = if has & CHECKPOINTS_FLAG == 0 { None } else { Some(Box::new(get_checkpoints(r)?)) };
    Ok(DurableSubtaskState {
        phase,
        attempt: Attempt(attempt),
        rank: Rank(rank),
        node,
        failures,
        last_outcome,
        result,
        checkpoints,
    })
}

pub(crate) fn get_checkpoints(r: &mut ByteReader<'_>) -> Result<CheckpointHistory, DecodeError> {
    let (restarted_from, newest, suspect) = (get_restart(r)?, get_restart(r)?, get_restart(r)?);
    let count = r.u32()?;
    let suspect = suspect.map(|at| (at, count));
    Ok(CheckpointHistory { restarted_from, newest, suspect, restart_before: get_restart(r)? })
}

pub(crate) fn get_outcome(r: &mut ByteReader<'_>) -> Result<Outcome, DecodeError> {
    Ok(match (r.u8()?, r.u8()?, r.i32()?) {
        (1, status, 0) => Outcome::Exited(status),
        (2, signal, 0) => Outcome::Signalled(signal),
        (3, stage, errno) => Outcome::NotLaunched {
            stage: LaunchStage::from_number(stage).ok_or(DecodeError::Unknown("launch stage"))?,
            errno,
        },
        (4, 0, 0) => Outcome::OutOfMemory,
        _ => return Err(DecodeError::Unknown("outcome")),
    })
}

fn put_restart(w: &mut ByteWriter, at: Option<Restart>) {
    w.u8(u8::from(at.is_some()));
    w.u32(at.map_or(0, |at| at.attempt.0));
    w.u64(at.map_or(0, |at| at.step));
}

fn get_restart(r: &mut ByteReader<'_>) -> Result<Option<Restart>, DecodeError> {
    match (r.bool()?, Attempt(r.u32()?), r.u64()?) {
        (false, Attempt(0), 0) => Ok(None),
        (true, attempt, step) => Ok(Some(Restart { attempt, step })),
        _ => Err(DecodeError::Invalid("checkpoint")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn bytes(entry: &DurableSubtaskState) -> Vec<u8> {
        let mut w = ByteWriter::new();
        put_subtask_state(&mut w, entry);
        let r = &mut ByteReader::new(&w.bytes);
        assert_eq!(get_subtask_state(r).as_ref(), Ok(entry));
        assert_eq!(r.expect_end(), Ok(()));
        w.bytes
    }

    #[test]
    fn common_subtask_states_encode_compactly() {
        let new = DurableSubtaskState::new(1);
        assert_eq!(bytes(&new), [0]);
        let last_outcome = Some(Outcome::Exited(0));
        let done = DurableSubtaskState {
            phase: SubtaskPhase::Computed,
            attempt: Attempt(1),
            rank: Rank(300),
            last_outcome,
            ..new.clone()
        };
        assert_eq!(bytes(&done), [0x8b, 1, 0xac, 2, 0, 0]);
        let at = Restart { attempt: Attempt(2), step: 9 };
        let checkpoints = CheckpointHistory {
            restarted_from: Some(at),
            newest: None,
            suspect: Some((at, 1)),
            restart_before: None,
        };
        let failed = DurableSubtaskState {
            phase: SubtaskPhase::Failed,
            last_outcome: Some(Outcome::NotLaunched { stage: LaunchStage::Exec, errno: 2 }),
            failures: u32::MAX,
            result: Some(Box::new(ResultMeta { len: u64::MAX, crc: 7 })),
            checkpoints: Some(Box::new(checkpoints)),
            ..done
        };
        assert_eq!(bytes(&failed).len(), 1 + 9 + 6 + 14 + 4 * 13 + 4);
    }
}
