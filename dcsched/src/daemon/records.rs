//! The scheduler's decisions as journal records: a type and a payload each, drawn in docs/journal-format.md.
//! A submission too long for one record is cut into pieces, which count once the last one is there.

use dc_model::cluster::{
    After, AllocationWants, Change, ClusterRecord, Consumed, NODE_NAME_BYTES_MAX, Wants,
};
use dc_model::codec::{DecodeError, Reader, Writer};
use dc_model::{Attempt, EndState, SubtaskId};
use dc_model::{Counts, CpuSet, Device, JobUuid};
use dcsched_store::{Described, PAYLOAD_BYTES_MAX, RecordRef, TYPE_EPOCH, undescribed};
use serde_json::{Value, json};
use std::sync::Arc;

pub const SUBMITTED: u16 = 16;
/// A piece of a [`SUBMITTED`], more follow.
pub const PIECE: u16 = 17;
pub const LAST_PIECE: u16 = 18;
/// A decision within a job.
pub const JOB: u16 = 19;
/// A job is removed from the state.
pub const FORGOTTEN: u16 = 20;
pub const NODE_SEEN: u16 = 21;
/// A node may be given work.
pub const NODE_UP: u16 = 22;
/// A node's lease has ended.
pub const NODE_LOST: u16 = 23;
pub const NODE_DRAIN: u16 = 24;
/// How long leases may be.
pub const LEASE_TOLD: u16 = 25;
/// The state directory of the dcd that owns a node's name.
pub const NODE_HOME: u16 = 26;
/// A node is removed for good.
pub const NODE_FORGOTTEN: u16 = 27;

/// A job's first launch, from which its time limit counts.
pub const JOB_BEGAN: u16 = 32;
pub const JOB_OVER: u16 = 33;
/// The time axis, by which recorded times are read.
pub const AXIS: u16 = 34;

pub const ALLOCATION: u16 = 35;
pub const ALLOCATION_HOLDS: u16 = 36;
pub const ALLOCATION_BEGAN: u16 = 37;
pub const ALLOCATION_FREED: u16 = 38;
pub const ALLOCATION_ENDED: u16 = 39;

/// A job does not wait for another one any more.
pub const WAIT_OVER: u16 = 40;
/// A job that waits is changed.
pub const CHANGED: u16 = 41;
/// A job was stopped, and waits again.
pub const REQUEUED: u16 = 42;
/// Nodes keep a job's files for a resume.
pub const FILES_KEPT: u16 = 43;

/// A user's usage in an account.
pub const CHARGED: u16 = 48;
/// A kernel's run time.
pub const TIMED: u16 = 49;
pub const PAUSED: u16 = 44;
pub const INTERRUPTED: u16 = 45;
pub const RERUN: u16 = 46;
pub const RESTORED: u16 = 47;
pub const ALLOCATION_DROPS: u16 = 50;

/// Bytes of a submission in one piece, so that piece, number and frame fit into a record.
const PIECE_BYTES: usize = PAYLOAD_BYTES_MAX - 4;

/// The longest reason of a drain, in bytes: as messages have it.
const REASON_BYTES_MAX: usize = 1024;
/// The longest reason of a job's end, in bytes.
const END_REASON_BYTES_MAX: usize = 4096;

/// Encodes a decision as type and payload; a long one as several records, in this order.
#[must_use]
pub fn encode(record: &ClusterRecord) -> Vec<(u16, Vec<u8>)> {
    let w = &mut Writer::new();
    let kind = put(record, w);
    let payload = std::mem::take(&mut w.bytes);
    if payload.len() <= PAYLOAD_BYTES_MAX {
        return vec![(kind, payload)];
    }
    let pieces = payload.chunks(PIECE_BYTES);
    let last = pieces.len().saturating_sub(1);
    pieces
        .enumerate()
        .map(|(number, piece)| {
            let mut w = Writer { bytes: Vec::with_capacity(piece.len() + 4) };
            w.u32(number as u32);
            w.raw(piece);
            (if number == last { LAST_PIECE } else { PIECE }, w.bytes)
        })
        .collect()
}

fn put(record: &ClusterRecord, w: &mut Writer) -> u16 {
    match record {
        ClusterRecord::Submitted { job, uuid, key, uid, wants, record } => {
            w.u64(*job);
            w.raw(&uuid.0);
            w.raw(key);
            w.u32(*uid);
            w.bytes(&wants.to_bytes());
            w.bytes(record);
            SUBMITTED
        }
        ClusterRecord::Job { job, record } => {
            let (kind, payload) = dc_spool::journal::to_payload(record);
            w.u64(*job);
            w.u16(kind);
            w.raw(&payload);
            JOB
        }
        ClusterRecord::JobBegan { job, at } => {
            w.u64(*job);
            w.u64(*at);
            JOB_BEGAN
        }
        ClusterRecord::JobOver { job, at, reason, state } => {
            w.u64(*job);
            w.u64(*at);
            w.bytes(reason.as_bytes());
            state.iter().for_each(|state| w.u8(*state as u8));
            JOB_OVER
        }
        ClusterRecord::Paused { job, until, ns } => {
            [job, until, ns].into_iter().for_each(|value| w.u64(*value));
            PAUSED
        }
        ClusterRecord::Interrupted { job, subtask, attempt, node } => {
            w.u64(*job);
            [subtask.0, attempt.0, *node].into_iter().for_each(|value| w.u32(value));
            INTERRUPTED
        }
        ClusterRecord::Rerun { job, subtask } => {
            w.u64(*job);
            w.u32(subtask.0);
            RERUN
        }
        ClusterRecord::Restored { last_job, attempts } => {
            w.u64(*last_job);
            w.u32(*attempts);
            RESTORED
        }
        ClusterRecord::AllocationDrops { allocation, node } => {
            w.u64(*allocation);
            w.u32(*node);
            ALLOCATION_DROPS
        }
        ClusterRecord::Axis { boot, offset_ns } => {
            w.raw(boot);
            w.u64(*offset_ns);
            AXIS
        }
        ClusterRecord::Charged { account, uid, consumed } => {
            w.bytes(account.as_bytes());
            w.u32(*uid);
            consumed.encode(w);
            CHARGED
        }
        ClusterRecord::Timed { kernel, cells, ns } => {
            [kernel, cells, ns].into_iter().for_each(|value| w.u64(*value));
            TIMED
        }
        ClusterRecord::Forgotten { job } => {
            w.u64(*job);
            FORGOTTEN
        }
        ClusterRecord::Allocation { allocation, key, uid, wants } => {
            w.u64(*allocation);
            w.raw(key);
            w.u32(*uid);
            wants.encode(w);
            ALLOCATION
        }
        ClusterRecord::AllocationHolds { allocation, node, cpus, devices } => {
            w.u64(*allocation);
            w.u32(*node);
            cpus.encode(w);
            Device::encode_all(w, devices);
            ALLOCATION_HOLDS
        }
        ClusterRecord::AllocationBegan { allocation, at } => {
            w.u64(*allocation);
            w.u64(*at);
            ALLOCATION_BEGAN
        }
        ClusterRecord::AllocationFreed { allocation } => {
            w.u64(*allocation);
            ALLOCATION_FREED
        }
        ClusterRecord::AllocationEnded { allocation } => {
            w.u64(*allocation);
            ALLOCATION_ENDED
        }
        ClusterRecord::WaitOver { job, after } => {
            w.u64(*job);
            after.encode(w);
            WAIT_OVER
        }
        ClusterRecord::Changed { job, change } => {
            w.u64(*job);
            change.encode(w);
            CHANGED
        }
        ClusterRecord::FilesKept { job } => {
            w.u64(*job);
            FILES_KEPT
        }
        ClusterRecord::Requeued { job } => {
            w.u64(*job);
            REQUEUED
        }
        ClusterRecord::NodeSeen { node, name } => {
            w.u32(*node);
            w.bytes(name.as_bytes());
            NODE_SEEN
        }
        ClusterRecord::NodeUp { node } => {
            w.u32(*node);
            NODE_UP
        }
        ClusterRecord::NodeLost { node } => {
            w.u32(*node);
            NODE_LOST
        }
        ClusterRecord::LeaseTold { lease_ns } => {
            w.u64(*lease_ns);
            LEASE_TOLD
        }
        ClusterRecord::NodeHome { node, home } => {
            w.u32(*node);
            w.raw(home);
            NODE_HOME
        }
        ClusterRecord::NodeForgotten { node } => {
            w.u32(*node);
            NODE_FORGOTTEN
        }
        ClusterRecord::NodeDrain { node, drain, reason } => {
            w.u32(*node);
            w.u8(u8::from(*drain));
            w.bytes(reason.as_bytes());
            NODE_DRAIN
        }
    }
}

/// A decision from its type and payload; not for pieces.
pub fn decode(kind: u16, payload: &[u8]) -> Result<ClusterRecord, DecodeError> {
    let r = &mut Reader::new(payload);
    let record = match kind {
        SUBMITTED => ClusterRecord::Submitted {
            job: r.u64()?,
            uuid: JobUuid(r.array()?),
            key: r.array()?,
            uid: r.u32()?,
            wants: Box::new(Wants::from_bytes(r.bytes()?)?),
            record: Arc::from(r.bytes()?),
        },
        JOB => {
            let (job, number) = (r.u64()?, r.u16()?);
            let rest = r.rest();
            let record = dc_spool::journal::from_payload(number, rest)?;
            return Ok(ClusterRecord::Job { job, record });
        }
        JOB_BEGAN => ClusterRecord::JobBegan { job: r.u64()?, at: r.u64()? },
        JOB_OVER => ClusterRecord::JobOver {
            job: r.u64()?,
            at: r.u64()?,
            reason: text(r, END_REASON_BYTES_MAX)?,
            state: r.appended(|r| EndState::from_number(r.u8()?))?,
        },
        PAUSED => ClusterRecord::Paused { job: r.u64()?, until: r.u64()?, ns: r.u64()? },
        INTERRUPTED => ClusterRecord::Interrupted {
            job: r.u64()?,
            subtask: SubtaskId(r.u32()?),
            attempt: Attempt(r.u32()?),
            node: r.u32()?,
        },
        RERUN => ClusterRecord::Rerun { job: r.u64()?, subtask: SubtaskId(r.u32()?) },
        RESTORED => ClusterRecord::Restored { last_job: r.u64()?, attempts: r.u32()? },
        ALLOCATION_DROPS => ClusterRecord::AllocationDrops { allocation: r.u64()?, node: r.u32()? },
        AXIS => ClusterRecord::Axis { boot: r.array()?, offset_ns: r.u64()? },
        CHARGED => ClusterRecord::Charged {
            account: text(r, NODE_NAME_BYTES_MAX)?,
            uid: r.u32()?,
            consumed: Consumed::decode(r)?,
        },
        TIMED => ClusterRecord::Timed { kernel: r.u64()?, cells: r.u64()?, ns: r.u64()? },
        FORGOTTEN => ClusterRecord::Forgotten { job: r.u64()? },
        ALLOCATION => ClusterRecord::Allocation {
            allocation: r.u64()?,
            key: r.array()?,
            uid: r.u32()?,
            wants: Box::new(AllocationWants::decode(r)?),
        },
        ALLOCATION_HOLDS => ClusterRecord::AllocationHolds {
            allocation: r.u64()?,
            node: r.u32()?,
            cpus: CpuSet::decode(r)?,
            devices: Device::decode_all(r)?,
        },
        ALLOCATION_BEGAN => ClusterRecord::AllocationBegan { allocation: r.u64()?, at: r.u64()? },
        ALLOCATION_FREED => ClusterRecord::AllocationFreed { allocation: r.u64()? },
        ALLOCATION_ENDED => ClusterRecord::AllocationEnded { allocation: r.u64()? },
        WAIT_OVER => ClusterRecord::WaitOver { job: r.u64()?, after: After::decode(r)? },
        CHANGED => ClusterRecord::Changed { job: r.u64()?, change: Box::new(Change::decode(r)?) },
        FILES_KEPT => ClusterRecord::FilesKept { job: r.u64()? },
        REQUEUED => ClusterRecord::Requeued { job: r.u64()? },
        NODE_SEEN => ClusterRecord::NodeSeen { node: r.u32()?, name: text(r, NODE_NAME_BYTES_MAX)? },
        NODE_UP => ClusterRecord::NodeUp { node: r.u32()? },
        NODE_LOST => ClusterRecord::NodeLost { node: r.u32()? },
        LEASE_TOLD => ClusterRecord::LeaseTold { lease_ns: r.u64()? },
        NODE_HOME => ClusterRecord::NodeHome { node: r.u32()?, home: r.array()? },
        NODE_FORGOTTEN => ClusterRecord::NodeForgotten { node: r.u32()? },
        NODE_DRAIN => {
            ClusterRecord::NodeDrain { node: r.u32()?, drain: r.bool()?, reason: text(r, REASON_BYTES_MAX)? }
        }
        _ => return Err(DecodeError::Unknown("type of record")),
    };
    r.end()?;
    Ok(record)
}

fn text(r: &mut Reader<'_>, bytes_max: usize) -> Result<String, DecodeError> {
    let bytes = r.bytes()?;
    if bytes.len() > bytes_max {
        return Err(DecodeError::Impossible("length of a text"));
    }
    std::str::from_utf8(bytes).map(str::to_owned).map_err(|_| DecodeError::Impossible("text"))
}

/// Reassembles decisions from the journal's records. Pieces without a last one are from a run that was
/// killed, and were never acknowledged.
#[derive(Default, Debug)]
pub struct Assembler {
    pieces: Vec<u8>,
    count: u32,
}

impl Assembler {
    /// Takes the next record; gives a decision when it is complete. The store's own records and notes are skipped.
    ///
    /// # Errors
    /// When it is no decision, or a piece out of order.
    pub fn push(&mut self, record: RecordRef<'_>) -> Result<Option<ClusterRecord>, DecodeError> {
        if !matches!(record.kind, PIECE | LAST_PIECE) {
            self.clear();
            return if record.kind == TYPE_EPOCH || super::noted::name(record.kind).is_some() {
                Ok(None)
            } else {
                decode(record.kind, record.payload).map(Some)
            };
        }
        let r = &mut Reader::new(record.payload);
        let number = r.u32()?;
        if number == 0 {
            self.clear();
        }
        if number != self.count {
            return Err(DecodeError::Impossible("piece of a submission"));
        }
        self.pieces.extend_from_slice(r.rest());
        self.count += 1;
        if record.kind == PIECE {
            return Ok(None);
        }
        let whole = decode(SUBMITTED, &self.pieces);
        self.clear();
        whole.map(Some)
    }

    fn clear(&mut self) {
        (self.pieces, self.count) = (Vec::new(), 0);
    }
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

/// A record in words, for `dcsched dump`.
#[must_use]
pub fn describe(kind: u16, payload: &[u8]) -> Described {
    let named = |name: &str, fields: Vec<(&str, Value)>| Described {
        name: name.to_owned(),
        fields: fields.into_iter().map(|(name, value)| (name.to_owned(), value)).collect(),
    };
    if let (PIECE | LAST_PIECE, Some((number, rest))) = (kind, payload.split_first_chunk::<4>()) {
        let name = if kind == PIECE { "submitted-piece" } else { "submitted-last-piece" };
        let number = u32::from_le_bytes(*number);
        return named(name, vec![("piece", json!(number)), ("bytes", json!(rest.len()))]);
    }
    if let Some(name) = super::noted::name(kind) {
        return named(name, vec![("kind", json!(kind)), ("bytes", json!(payload.len()))]);
    }
    match decode(kind, payload) {
        Ok(ClusterRecord::Submitted { job, uuid, uid, wants, record, .. }) => {
            let nodes = &wants.nodes;
            let mut fields = vec![
                ("job", json!(job)),
                ("uuid", json!(uuid.to_string())),
                ("uid", json!(uid)),
                ("record_bytes", json!(record.len())),
                ("detached", json!(wants.detached)),
            ];
            if nodes.nodes_min > 0 {
                fields.push(("nodes_min", json!(nodes.nodes_min)));
            }
            if nodes.exclusive {
                fields.push(("exclusive", json!(true)));
            }
            named("submitted", fields)
        }
        Ok(ClusterRecord::Job { job, record }) => {
            named("job", vec![("job", json!(job)), ("decision", json!(format!("{record:?}")))])
        }
        Ok(ClusterRecord::JobBegan { job, at }) => {
            named("job-began", vec![("job", json!(job)), ("at_ns", json!(at))])
        }
        Ok(ClusterRecord::JobOver { job, at, reason, state }) => {
            let mut fields = vec![("job", json!(job)), ("at_ns", json!(at)), ("reason", json!(reason))];
            fields.extend(state.map(|state| ("state", json!(state.word()))));
            named("job-over", fields)
        }
        Ok(ClusterRecord::Paused { job, until, ns }) => {
            named("paused", vec![("job", json!(job)), ("until_ns", json!(until)), ("ns", json!(ns))])
        }
        Ok(ClusterRecord::Interrupted { job, subtask, attempt, node }) => named(
            "interrupted",
            vec![
                ("job", json!(job)),
                ("subtask", json!(subtask.0)),
                ("attempt", json!(attempt.0)),
                ("node", json!(node)),
            ],
        ),
        Ok(ClusterRecord::Rerun { job, subtask }) => {
            named("rerun", vec![("job", json!(job)), ("subtask", json!(subtask.0))])
        }
        Ok(ClusterRecord::Restored { last_job, attempts }) => {
            named("restored", vec![("last_job", json!(last_job)), ("attempts", json!(attempts))])
        }
        Ok(ClusterRecord::AllocationDrops { allocation, node }) => {
            named("allocation-drops", vec![("allocation", json!(allocation)), ("node", json!(node))])
        }
        Ok(ClusterRecord::Axis { offset_ns, .. }) => named("axis", vec![("offset_ns", json!(offset_ns))]),
        Ok(ClusterRecord::Charged { account, uid, consumed }) => named(
            "charged",
            vec![("account", json!(account)), ("uid", json!(uid)), ("core_ms", json!(consumed.total_ms))],
        ),
        Ok(ClusterRecord::Timed { kernel, cells, ns }) => named(
            "timed",
            vec![("kernel", json!(format!("{kernel:016x}"))), ("cells", json!(cells)), ("ns", json!(ns))],
        ),
        Ok(ClusterRecord::Forgotten { job }) => named("forgotten", vec![("job", json!(job))]),
        Ok(ClusterRecord::Allocation { allocation, uid, wants, .. }) => {
            let nodes = wants.nodes.nodes_min.max(1);
            let fields = [("nodes", json!(nodes)), ("cores", json!(wants.cores))];
            let of = vec![("allocation", json!(allocation)), ("uid", json!(uid))];
            named("allocation", of.into_iter().chain(fields).collect())
        }
        Ok(ClusterRecord::AllocationHolds { allocation, node, cpus, devices }) => {
            let cpus = json!(cpus.to_string());
            named(
                "allocation-holds",
                vec![
                    ("allocation", json!(allocation)),
                    ("node", json!(node)),
                    ("cpus", cpus),
                    ("resources", json!(Counts::of(&devices).to_string())),
                ],
            )
        }
        Ok(ClusterRecord::AllocationBegan { allocation, at }) => {
            named("allocation-began", vec![("allocation", json!(allocation)), ("at_ns", json!(at))])
        }
        Ok(ClusterRecord::AllocationFreed { allocation }) => {
            named("allocation-freed", vec![("allocation", json!(allocation))])
        }
        Ok(ClusterRecord::AllocationEnded { allocation }) => {
            named("allocation-ended", vec![("allocation", json!(allocation))])
        }
        Ok(ClusterRecord::WaitOver { job, after }) => {
            named("wait-over", vec![("job", json!(job)), ("after", json!(after.to_string()))])
        }
        Ok(ClusterRecord::Changed { job, change }) => {
            named("changed", vec![("job", json!(job)), ("change", json!(format!("{change:?}")))])
        }
        Ok(ClusterRecord::FilesKept { job }) => named("files-kept", vec![("job", json!(job))]),
        Ok(ClusterRecord::Requeued { job }) => named("requeued", vec![("job", json!(job))]),
        Ok(ClusterRecord::NodeSeen { node, name }) => {
            named("node-seen", vec![("node", json!(node)), ("name", json!(name))])
        }
        Ok(ClusterRecord::NodeUp { node }) => named("node-up", vec![("node", json!(node))]),
        Ok(ClusterRecord::NodeLost { node }) => named("node-lost", vec![("node", json!(node))]),
        Ok(ClusterRecord::LeaseTold { lease_ns }) => named("lease-told", vec![("lease_ns", json!(lease_ns))]),
        Ok(ClusterRecord::NodeHome { node, home }) => {
            named("node-home", vec![("node", json!(node)), ("home", json!(hex(&home)))])
        }
        Ok(ClusterRecord::NodeForgotten { node }) => named("node-forgotten", vec![("node", json!(node))]),
        Ok(ClusterRecord::NodeDrain { node, drain, reason }) => named(
            if drain { "node-drain" } else { "node-resume" },
            vec![("node", json!(node)), ("reason", json!(reason))],
        ),
        Err(_) => undescribed(kind, payload),
    }
}

#[cfg(test)]
#[path = "records_tests.rs"]
mod tests;
