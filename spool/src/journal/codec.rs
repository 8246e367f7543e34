//! The encoding of journal records. Type numbers and layouts are part of the format and never change meaning; a new
//! kind of record gets a new number.

use dc_model::codec::{ByteFormat, ByteWriter, DecodeError, EnumLayout, NotEncoded};
use dc_model::stored::StoredFormat;
use dc_model::{
    Attempt, GiveUp, LaunchStage, Outcome, Record, Restart, ResultMeta, StopReason, layout, layouts,
};

/// The type numbers of records and their names, as `docs/formats/spool-format.md` lists them.
pub const RECORD_TYPES: [(u16, &str); 18] = [
    (EPOCH, "Epoch"),
    (GRANTED, "Granted"),
    (LAUNCHED, "Launched"),
    (STARTED, "Started"),
    (DONE, "Done"),
    (ATTEMPT_FAILED, "AttemptFailed"),
    (GIVEN_UP, "GivenUp"),
    (STOPPING, "Stopping"),
    (MERGING, "Merging"),
    (MERGED, "Merged"),
    (ENDED, "Ended"),
    (NODE, "Node"),
    (MEASURED, "Measured"),
    (MEASURED_WORK, "MeasuredWork"),
    (RAISED, "Raised"),
    (ADJUSTED, "Adjusted"),
    (LAUNCHED_ON, "LaunchedOn"),
    (RESULT_LOST, "ResultLost"),
];

const EPOCH: u16 = 1;
const GRANTED: u16 = 2;
const LAUNCHED: u16 = 3;
const STARTED: u16 = 4;
const DONE: u16 = 5;
const ATTEMPT_FAILED: u16 = 6;
const GIVEN_UP: u16 = 7;
const STOPPING: u16 = 8;
const MERGING: u16 = 9;
const MERGED: u16 = 10;
const ENDED: u16 = 11;
const NODE: u16 = 80;
const MEASURED: u16 = 81;
/// The type number of a `Measured` record that includes the rank's time outside MPI; without that time the type is
/// [`MEASURED_RECORD_TYPE`].
const MEASURED_WORK: u16 = 82;
const RAISED: u16 = 96;
const ADJUSTED: u16 = 97;
/// The type number of a `Launched` record for a node of a cluster; on one machine the type is [`LAUNCHED_RECORD_TYPE`].
const LAUNCHED_ON: u16 = 128;
const RESULT_LOST: u16 = 129;

/// The format of a job's journal.
struct JobJournalFormat;

impl ByteFormat for JobJournalFormat {}

layouts! { JobJournalFormat;
    enum Record: u16, "type of record" {
        EPOCH => Epoch { epoch },
        GRANTED => Granted { subtask, attempt },
        LAUNCHED if *node == 0 => Launched { subtask, attempt, rank, node: NotEncoded, cpus },
        LAUNCHED_ON => Launched { subtask, attempt, rank, node: NodeNumber, cpus },
        STARTED => Started { subtask, attempt, from: Fixed },
        DONE => Done { subtask, attempt, result: Fixed },
        ATTEMPT_FAILED => AttemptFailed { subtask, attempt, outcome | advanced | retry: Fixed, checkpoint: Fixed },
        GIVEN_UP => GivenUp { subtask, attempt, why },
        STOPPING => Stopping { reason: Fixed },
        MERGING => Merging,
        MERGED => Merged,
        ENDED => Ended { status },
        NODE => Node { cores, usable, predicted_ns: Fixed, host },
        MEASURED if *worked_ns == 0 => Measured { subtask, attempt, ended_ns, ran_ns, kept_ns, worked_ns: NotEncoded },
        MEASURED_WORK => Measured { subtask, attempt, ended_ns, ran_ns, kept_ns, worked_ns: Positive },
        RAISED => Raised { subtask, mem_bytes, time_s },
        ADJUSTED => Adjusted(adjustment: StoredFormat),
        RESULT_LOST => ResultLost { subtask, attempt },
    }
    enum GiveUp: u8, "reason of giving up" { 1 => Stopped, 2 => StarterLost, 3 => RunLost, 4 => Gang, 5 => NodeLost }
}

struct NodeNumber;
layout!(NodeNumber: u32, 4,
    |node, w| w.u32(*node), |r| Some(r.u32()?).filter(|node| *node != 0).ok_or(DecodeError::Invalid("node")));

struct Positive;
layout!(Positive: u64, 8,
    |ns, w| w.u64(*ns), |r| Some(r.u64()?).filter(|ns| *ns != 0).ok_or(DecodeError::Invalid("time")));

/// Fixed-length encoding of options and enums; unused bytes are zero.
struct Fixed;

layout!(Fixed: Option<u64>, 12,
|ns, w| JobJournalFormat::put(&ns.map_or((0, 0), |ns| (1u32, ns)), w),
|r| match (r.u32()?, r.u64()?) {
    (0, 0) => Ok(None),
    (1, ns) => Ok(Some(ns)),
    _ => Err(DecodeError::Invalid("prediction")),
});

layout!(Fixed: Option<Restart>, 16,
|at, w| JobJournalFormat::put(&at.map_or((0, 0, 0), |at| (1u32, at.attempt.0, at.step)), w),
|r| match (r.u32()?, r.u32()?, r.u64()?) {
    (0, 0, 0) => Ok(None),
    (1, attempt, step) => Ok(Some(Restart { attempt: Attempt(attempt), step })),
    _ => Err(DecodeError::Invalid("checkpoint")),
});

layout!(Fixed: Option<ResultMeta>, 16,
|meta, w| JobJournalFormat::put(&meta.map_or((0, 0, 0), |meta| (1u32, meta.crc, meta.len)), w),
|r| match (r.u32()?, r.u32()?, r.u64()?) {
    (0, 0, 0) => Ok(None),
    (1, crc, len) => Ok(Some(ResultMeta { len, crc })),
    _ => Err(DecodeError::Invalid("result")),
});

layout!(Fixed: StopReason, 2,
|reason, w| w.raw(&match *reason {
    StopReason::SubtaskFailed => [1, 0],
    StopReason::TimeLimit => [2, 0],
    StopReason::Interrupted => [3, 0],
    StopReason::Signal(signal) => [4, signal],
    StopReason::BrokenPipe => [5, 0],
    StopReason::Error => [6, 0],
}),
|r| Ok(match r.array()? {
    [1, 0] => StopReason::SubtaskFailed,
    [2, 0] => StopReason::TimeLimit,
    [3, 0] => StopReason::Interrupted,
    [4, signal] => StopReason::Signal(signal),
    [5, 0] => StopReason::BrokenPipe,
    [6, 0] => StopReason::Error,
    _ => return Err(DecodeError::Unknown("reason of stopping")),
}));

// The two flags are stored between the outcome's fields.
layout!(Fixed: (Outcome, bool, bool), 8,
|&(outcome, advanced, retry), w| {
    let (kind, value, errno) = match outcome {
        Outcome::Exited(status) => (1, status, 0),
        Outcome::Signalled(signal) => (2, signal, 0),
        Outcome::NotLaunched { stage, errno } => (3, stage as u8, errno),
        Outcome::OutOfMemory => (4, 0, 0),
    };
    w.raw(&[kind, value, advanced.into(), retry.into()]);
    w.i32(errno);
},
|r| {
    let ([kind, value], advanced, retry) = (r.array()?, r.bool()?, r.bool()?);
    let outcome = match (kind, value, r.i32()?) {
        (1, status, 0) => Outcome::Exited(status),
        (2, signal, 0) => Outcome::Signalled(signal),
        (3, stage, errno) => Outcome::NotLaunched {
            stage: LaunchStage::from_number(stage).ok_or(DecodeError::Unknown("launch stage"))?,
            errno,
        },
        (4, 0, 0) => Outcome::OutOfMemory,
        _ => return Err(DecodeError::Unknown("outcome")),
    };
    Ok((outcome, advanced, retry))
});

/// The type number of a record.
pub(super) fn type_number(record: &Record) -> u16 {
    JobJournalFormat::tag(record)
}

pub(super) fn encode(record: &Record, w: &mut ByteWriter) {
    JobJournalFormat::put_fields(record, w);
}

/// Decodes a record of the given type number.
pub(super) fn decode(type_number: u16, payload: &[u8]) -> Result<Record, DecodeError> {
    JobJournalFormat::from_payload(type_number, payload)
}

#[cfg(test)]
#[path = "codec_tests.rs"]
mod tests;
