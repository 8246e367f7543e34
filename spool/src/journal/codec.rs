//! The encoding of journal records. Type numbers and layouts are part of the format and never change meaning; a new
//! kind of record gets a new number.

use dc_model::codec::{BoxLayout, ByteFormat, ByteWriter, DecodeError, EnumLayout, NotEncoded};
use dc_model::stored::StoredFormat;
use dc_model::{
    Attempt, GiveUp, LaunchStage, Outcome, Record, Restart, ResultMeta, StopReason, layout, layouts,
};

/// The type numbers of records and their names, as `docs/formats/spool-format.md` lists them.
#[cfg(test)]
pub const RECORD_TYPES: [(u16, &str); 21] = [
    (EPOCH_RECORD_TYPE, "Epoch"),
    (GRANTED_RECORD_TYPE, "Granted"),
    (LAUNCHED_RECORD_TYPE, "Launched"),
    (STARTED_RECORD_TYPE, "Started"),
    (DONE_RECORD_TYPE, "Done"),
    (ATTEMPT_FAILED_RECORD_TYPE, "AttemptFailed"),
    (GIVEN_UP_RECORD_TYPE, "GivenUp"),
    (STOPPING_RECORD_TYPE, "Stopping"),
    (MERGING_RECORD_TYPE, "Merging"),
    (MERGED_RECORD_TYPE, "Merged"),
    (ENDED_RECORD_TYPE, "Ended"),
    (NODE_RECORD_TYPE, "Node"),
    (MEASURED_RECORD_TYPE, "Measured"),
    (MEASURED_WORK_RECORD_TYPE, "MeasuredWork"),
    (RAISED_RECORD_TYPE, "Raised"),
    (ADJUSTED_RECORD_TYPE, "Adjusted"),
    (SPLIT_RECORD_TYPE, "Split"),
    (REBALANCED_RECORD_TYPE, "Rebalanced"),
    (LAUNCHED_ON_RECORD_TYPE, "LaunchedOn"),
    (RESULT_LOST_RECORD_TYPE, "ResultLost"),
    (REQUEUED_RECORD_TYPE, "Requeued"),
];

const EPOCH_RECORD_TYPE: u16 = 1;
const GRANTED_RECORD_TYPE: u16 = 2;
const LAUNCHED_RECORD_TYPE: u16 = 3;
const STARTED_RECORD_TYPE: u16 = 4;
const DONE_RECORD_TYPE: u16 = 5;
const ATTEMPT_FAILED_RECORD_TYPE: u16 = 6;
const GIVEN_UP_RECORD_TYPE: u16 = 7;
const STOPPING_RECORD_TYPE: u16 = 8;
const MERGING_RECORD_TYPE: u16 = 9;
const MERGED_RECORD_TYPE: u16 = 10;
const ENDED_RECORD_TYPE: u16 = 11;
const NODE_RECORD_TYPE: u16 = 80;
const MEASURED_RECORD_TYPE: u16 = 81;
/// The type number of a `Measured` record that includes the rank's time outside MPI; without that time the type is
/// [`MEASURED_RECORD_TYPE`].
const MEASURED_WORK_RECORD_TYPE: u16 = 82;
const RAISED_RECORD_TYPE: u16 = 96;
const ADJUSTED_RECORD_TYPE: u16 = 97;
const SPLIT_RECORD_TYPE: u16 = 98;
const REBALANCED_RECORD_TYPE: u16 = 99;
/// The type number of a `Launched` record for a node of a cluster; on one machine the type is [`LAUNCHED_RECORD_TYPE`].
const LAUNCHED_ON_RECORD_TYPE: u16 = 128;
const RESULT_LOST_RECORD_TYPE: u16 = 129;
const REQUEUED_RECORD_TYPE: u16 = 130;

/// The format of a job's journal.
struct JobJournalFormat;

impl ByteFormat for JobJournalFormat {}

layouts! { JobJournalFormat;
    enum Record: u16, "type of record" {
        EPOCH_RECORD_TYPE => Epoch { epoch },
        GRANTED_RECORD_TYPE => Granted { subtask, attempt },
        LAUNCHED_RECORD_TYPE if *node == 0 => Launched { subtask, attempt, rank, node: NotEncoded, cpus },
        LAUNCHED_ON_RECORD_TYPE => Launched { subtask, attempt, rank, node: NodeNumberFormat, cpus },
        STARTED_RECORD_TYPE => Started { subtask, attempt, from: FixedLength },
        DONE_RECORD_TYPE => Done { subtask, attempt, result: FixedLength },
        ATTEMPT_FAILED_RECORD_TYPE => AttemptFailed { subtask, attempt, outcome | advanced | retry: FixedLength, checkpoint: FixedLength },
        GIVEN_UP_RECORD_TYPE => GivenUp { subtask, attempt, why },
        STOPPING_RECORD_TYPE => Stopping { reason: FixedLength },
        MERGING_RECORD_TYPE => Merging,
        MERGED_RECORD_TYPE => Merged,
        ENDED_RECORD_TYPE => Ended { status },
        NODE_RECORD_TYPE => Node { cores, usable, predicted_ns: FixedLength, host },
        MEASURED_RECORD_TYPE if *worked_ns == 0 => Measured { subtask, attempt, ended_ns, ran_ns, kept_ns, worked_ns: NotEncoded },
        MEASURED_WORK_RECORD_TYPE => Measured { subtask, attempt, ended_ns, ran_ns, kept_ns, worked_ns: NonZeroNsFormat },
        RAISED_RECORD_TYPE => Raised { subtask, mem_bytes, time_s },
        ADJUSTED_RECORD_TYPE => Adjusted(adjustment: StoredFormat),
        SPLIT_RECORD_TYPE => Split(split: BoxLayout<StoredFormat>),
        REBALANCED_RECORD_TYPE => Rebalanced(reason: StoredFormat),
        RESULT_LOST_RECORD_TYPE => ResultLost { subtask, attempt },
        REQUEUED_RECORD_TYPE => Requeued { subtask },
    }
    enum GiveUp: u8, "reason of giving up" { 1 => Stopped, 2 => StarterLost, 3 => RunLost, 4 => Gang, 5 => NodeLost }
}

struct NodeNumberFormat;
layout!(NodeNumberFormat: u32, 4,
    |node, w| w.u32(*node), |r| Some(r.u32()?).filter(|node| *node != 0).ok_or(DecodeError::Invalid("node")));

struct NonZeroNsFormat;
layout!(NonZeroNsFormat: u64, 8,
    |ns, w| w.u64(*ns), |r| Some(r.u64()?).filter(|ns| *ns != 0).ok_or(DecodeError::Invalid("time")));

/// Fixed-length encoding of options and enums; unused bytes are zero.
struct FixedLength;

layout!(FixedLength: Option<u64>, 12,
|ns, w| JobJournalFormat::put(&ns.map_or((0, 0), |ns| (1u32, ns)), w),
|r| match (r.u32()?, r.u64()?) {
    (0, 0) => Ok(None),
    (1, ns) => Ok(Some(ns)),
    _ => Err(DecodeError::Invalid("prediction")),
});

layout!(FixedLength: Option<Restart>, 16,
|at, w| JobJournalFormat::put(&at.map_or((0, 0, 0), |at| (1u32, at.attempt.0, at.step)), w),
|r| match (r.u32()?, r.u32()?, r.u64()?) {
    (0, 0, 0) => Ok(None),
    (1, attempt, step) => Ok(Some(Restart { attempt: Attempt(attempt), step })),
    _ => Err(DecodeError::Invalid("checkpoint")),
});

layout!(FixedLength: Option<ResultMeta>, 16,
|meta, w| JobJournalFormat::put(&meta.map_or((0, 0, 0), |meta| (1u32, meta.crc, meta.len)), w),
|r| match (r.u32()?, r.u32()?, r.u64()?) {
    (0, 0, 0) => Ok(None),
    (1, crc, len) => Ok(Some(ResultMeta { len, crc })),
    _ => Err(DecodeError::Invalid("result")),
});

layout!(FixedLength: StopReason, 2,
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
layout!(FixedLength: (Outcome, bool, bool), 8,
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
