//! Encodes the scheduler's decisions as journal records, each a type and a payload (docs/formats/journal-format.md).

use super::pieces;
use data_encoding::HEXLOWER;
use dc_model::cluster::{ClusterRecord, MoveCause, MoveNote, StopNote};
use dc_model::codec::{
    BoundedText, ByteFormat, DecodeError, EnumLayout, LengthPrefixed, UnflaggedOption, ZeroIsNone,
};
use dc_model::stored::StoredFormat;
use dc_model::{GresCounts, Record, layout, layouts};
use dcsched_store::{EPOCH_RECORD_TYPE, RecordDescription, describe_record_as_hex};
use serde_json::{Value, json};

pub const SUBMITTED_KIND: u16 = 16;

/// The format of the scheduler's journal.
struct DecisionFormat;

impl ByteFormat for DecisionFormat {}

layouts! { DecisionFormat;
    enum ClusterRecord: u16, "type of record" {
        SUBMITTED_KIND => Submitted { job, uuid, key, uid, resource_request: LengthPrefixed<StoredFormat>, record },
        19 => Job { job, record },
        20 => Forgotten { job },
        21 => NodeSeen { node, name: BoundedText<64> },
        22 => NodeUp { node },
        23 => NodeLost { node },
        24 => NodeDrain { node, drain, reason: BoundedText<1024> },
        25 => LeaseTold { lease_ns },
        26 => NodeHome { node, home },
        27 => NodeForgotten { node },
        32 => JobBegan { job, at },
        33 => JobOver { job, at, reason: BoundedText<4096>; state: UnflaggedOption<StoredFormat> },
        34 => Axis { boot, offset_ns },
        35 => Allocation { allocation, key, uid, resource_request: StoredFormat },
        36 => AllocationHolds { allocation, node, cpus, devices; share: UnflaggedOption<StoredFormat> },
        37 => AllocationBegan { allocation, at },
        38 => AllocationFreed { allocation },
        39 => AllocationEnded { allocation },
        40 => WaitOver { job, after: StoredFormat },
        41 => Changed { job, change: StoredFormat },
        42 => Requeued { job },
        43 => FilesKept { job },
        44 => Paused { job, until, ns },
        45 => Interrupted { job, subtask, attempt, node },
        46 => Rerun { job, subtask },
        47 => Restored { last_job, attempts },
        48 => Charged { account: BoundedText<64>, uid, consumed: StoredFormat; gpu_ms },
        49 => Timed { kernel, cells, ns },
        50 => AllocationDrops { allocation, node },
        53 => Preempted { job, subtask, by, at, lost_ms; attempt: ZeroIsNone<StoredFormat> },
        68 => StepLost { job, subtask, attempt, node },
        76 => NodeBooted { node, boot, at },
        77 => AxisGap { from, until, error_ns },
        78 => NodeDown { job, ns, nodes, subtasks; cores },
        79 => StopNoted { job, note },
        80 => PreemptionBar { job, subtask, is_barred },
        81 => NodeSized { node, size },
        83 => TaskHolds { job, subtask, holdings },
        88 => PeriodBegan { period, first_day },
        89 => MoveOrdered { node },
        90 => MoveNoted { job, note },
        93 => Control { record: StoredFormat },
        94 => StepKilled { job, subtask, attempt, node },
        95 => StepDone { job, subtask, step: StoredFormat },
    }
    enum MoveNote: u8, "note on a move" {
        1 => GapTaken { length_ns }, 2 => CanSave, 3 => Stopped { subtask, cause, at, cores }, 4 => Arrived,
    }
    enum MoveCause: u8, "cause of a move" { 1 => Drain, 2 => GapEnd }
    enum StopNote: u8, "note on a stop" {
        1 => Known { subtask, attempt }, 2 => Cancelled { subtask, attempt }, 3 => EndedFirst { subtask },
    }
}

// A job's record has the same type and payload as in the job's own journal. It must be the last field.
layout!(DecisionFormat: Record, 2,
    |record, w| {
        let (kind, payload) = dc_spool::journal::to_payload(record);
        w.u16(kind);
        w.raw(&payload);
    },
    |r| dc_spool::journal::from_payload(r.u16()?, r.raw(r.rest().len())?));

/// Encodes a decision as type and payload; a long one as several records, in this order.
#[must_use]
pub fn encode(record: &ClusterRecord) -> Vec<(u16, Vec<u8>)> {
    let (kind, payload) = DecisionFormat::to_payload(record);
    pieces::split(kind, payload)
}

/// Decodes a scheduler decision from a journal record's type and payload. Pieces must be joined first.
pub fn decode(kind: u16, payload: &[u8]) -> Result<ClusterRecord, DecodeError> {
    DecisionFormat::from_payload(kind, payload)
}

/// Whether a whole record of this type is a decision, and not the store's own record or an auxiliary one.
#[must_use]
pub fn is_decision(kind: u16) -> bool {
    kind != EPOCH_RECORD_TYPE && super::aux_state::aux_record_name(kind).is_none()
}

/// Describes a record for `dcsched dump`.
#[must_use]
pub fn describe_journal_record(kind: u16, payload: &[u8]) -> RecordDescription {
    let named = |name: &str, fields: Vec<(&str, Value)>| RecordDescription {
        name: name.to_owned(),
        fields: fields.into_iter().map(|(name, value)| (name.to_owned(), value)).collect(),
    };
    if let Some(name) = pieces::piece_name(kind)
        && let Some((number, rest)) = payload.split_first_chunk::<4>()
    {
        let number = u32::from_le_bytes(*number);
        return named(name, vec![("piece", json!(number)), ("bytes", json!(rest.len()))]);
    }
    if let Some(name) = super::aux_state::aux_record_name(kind) {
        return named(name, vec![("kind", json!(kind)), ("bytes", json!(payload.len()))]);
    }
    match decode(kind, payload) {
        Ok(ClusterRecord::Submitted { job, uuid, uid, resource_request, record, .. }) => {
            let nodes = &resource_request.nodes;
            let mut fields = vec![
                ("job", json!(job.0)),
                ("uuid", json!(uuid.to_string())),
                ("uid", json!(uid)),
                ("record_bytes", json!(record.len())),
                ("detached", json!(resource_request.detached)),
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
            named("job", vec![("job", json!(job.0)), ("decision", json!(format!("{record:?}")))])
        }
        Ok(ClusterRecord::JobBegan { job, at }) => {
            named("job-began", vec![("job", json!(job.0)), ("at_ns", json!(at))])
        }
        Ok(ClusterRecord::JobOver { job, at, reason, state }) => {
            let mut fields = vec![("job", json!(job.0)), ("at_ns", json!(at)), ("reason", json!(reason))];
            fields.extend(state.map(|state| ("state", json!(state.as_str()))));
            named("job-over", fields)
        }
        Ok(ClusterRecord::Paused { job, until, ns }) => {
            named("paused", vec![("job", json!(job.0)), ("until_ns", json!(until)), ("ns", json!(ns))])
        }
        Ok(
            record @ (ClusterRecord::Interrupted { job, subtask, attempt, node }
            | ClusterRecord::StepLost { job, subtask, attempt, node }
            | ClusterRecord::StepKilled { job, subtask, attempt, node }),
        ) => named(
            match record {
                ClusterRecord::StepLost { .. } => "step-lost",
                ClusterRecord::StepKilled { .. } => "step-killed",
                _ => "interrupted",
            },
            vec![
                ("job", json!(job.0)),
                ("subtask", json!(subtask.0)),
                ("attempt", json!(attempt.0)),
                ("node", json!(node.0)),
            ],
        ),
        Ok(ClusterRecord::StepDone { job, subtask, step }) => named(
            "step-done",
            vec![
                ("job", json!(job.0)),
                ("subtask", json!(subtask.0)),
                ("command", json!(format!("{:016x}", step.command))),
                ("details", json!(step.details)),
            ],
        ),
        Ok(ClusterRecord::Preempted { job, subtask, by, lost_ms, .. }) => named(
            "preempted",
            vec![
                ("job", json!(job.0)),
                ("subtask", json!(subtask.map(|subtask| subtask.0))),
                ("by", json!(by.0)),
                ("lost_ms", json!(lost_ms)),
            ],
        ),
        Ok(ClusterRecord::StopNoted { job, note }) => {
            named("stop-noted", vec![("job", json!(job.0)), ("note", json!(format!("{note:?}")))])
        }
        Ok(ClusterRecord::Control { record }) => {
            named("control", vec![("record", json!(format!("{record:?}")))])
        }
        Ok(ClusterRecord::MoveOrdered { node }) => named("move-ordered", vec![("node", json!(node.0))]),
        Ok(ClusterRecord::MoveNoted { job, note }) => {
            named("move-noted", vec![("job", json!(job.0)), ("note", json!(format!("{note:?}")))])
        }
        Ok(ClusterRecord::PreemptionBar { job, is_barred, .. }) => {
            named("preemption-bar", vec![("job", json!(job.0)), ("barred", json!(is_barred))])
        }
        Ok(ClusterRecord::Rerun { job, subtask }) => {
            named("rerun", vec![("job", json!(job.0)), ("subtask", json!(subtask.0))])
        }
        Ok(ClusterRecord::Restored { last_job, attempts }) => {
            named("restored", vec![("last_job", json!(last_job.0)), ("attempts", json!(attempts))])
        }
        Ok(ClusterRecord::AllocationDrops { allocation, node }) => {
            named("allocation-drops", vec![("allocation", json!(allocation.0)), ("node", json!(node.0))])
        }
        Ok(ClusterRecord::Axis { offset_ns, .. }) => named("axis", vec![("offset_ns", json!(offset_ns))]),
        Ok(ClusterRecord::AxisGap { from, until, error_ns }) => named(
            "axis-gap",
            vec![("from_ns", json!(from)), ("until_ns", json!(until)), ("error_ns", json!(error_ns))],
        ),
        Ok(ClusterRecord::NodeBooted { node, at, .. }) => {
            named("boot-time", vec![("node", json!(node.0)), ("at_ns", json!(at))])
        }
        Ok(ClusterRecord::NodeDown { job, ns, subtasks, .. }) => named(
            "downtime",
            vec![("job", json!(job.0)), ("ns", json!(ns)), ("attempts", json!(subtasks.len()))],
        ),
        Ok(ClusterRecord::Charged { account, uid, consumed, .. }) => named(
            "charged",
            vec![("account", json!(account)), ("uid", json!(uid)), ("core_ms", json!(consumed.total_ms))],
        ),
        Ok(ClusterRecord::PeriodBegan { period, first_day }) => {
            named("period", vec![("period", json!(period.as_str())), ("first_day", json!(first_day))])
        }
        Ok(ClusterRecord::Timed { kernel, cells, ns }) => named(
            "timed",
            vec![("kernel", json!(format!("{kernel:016x}"))), ("cells", json!(cells)), ("ns", json!(ns))],
        ),
        Ok(ClusterRecord::Forgotten { job }) => named("forgotten", vec![("job", json!(job.0))]),
        Ok(ClusterRecord::Allocation { allocation, uid, resource_request, .. }) => {
            let nodes = resource_request.nodes.nodes_min.max(1);
            let fields = [("nodes", json!(nodes)), ("cores", json!(resource_request.cores))];
            let of = vec![("allocation", json!(allocation.0)), ("uid", json!(uid))];
            named("allocation", of.into_iter().chain(fields).collect())
        }
        Ok(ClusterRecord::AllocationHolds { allocation, node, cpus, devices, share }) => {
            let mut fields = vec![
                ("allocation", json!(allocation.0)),
                ("node", json!(node.0)),
                ("cpus", json!(cpus.to_string())),
                ("resources", json!(GresCounts::from_devices(&devices).to_string())),
            ];
            fields.extend(
                share
                    .iter()
                    .flat_map(|share| [("tasks", json!(share.tasks)), ("mem_bytes", json!(share.mem_bytes))]),
            );
            named("allocation-holds", fields)
        }
        Ok(ClusterRecord::TaskHolds { job, subtask, holdings }) => {
            let nodes: Vec<u32> = holdings.iter().map(|holding| holding.node.0).collect();
            named(
                "task-holds",
                vec![("job", json!(job.0)), ("subtask", json!(subtask.0)), ("nodes", json!(nodes))],
            )
        }
        Ok(ClusterRecord::NodeSized { node, size }) => named(
            "node-sized",
            vec![
                ("node", json!(node.0)),
                ("cores", json!(size.cores)),
                ("mem_bytes", json!(size.mem_bytes)),
                ("resources", json!(GresCounts::from_devices(&size.devices).to_string())),
            ],
        ),
        Ok(ClusterRecord::AllocationBegan { allocation, at }) => {
            named("allocation-began", vec![("allocation", json!(allocation.0)), ("at_ns", json!(at))])
        }
        Ok(ClusterRecord::AllocationFreed { allocation }) => {
            named("allocation-freed", vec![("allocation", json!(allocation.0))])
        }
        Ok(ClusterRecord::AllocationEnded { allocation }) => {
            named("allocation-ended", vec![("allocation", json!(allocation.0))])
        }
        Ok(ClusterRecord::WaitOver { job, after }) => {
            named("wait-over", vec![("job", json!(job.0)), ("after", json!(after.to_string()))])
        }
        Ok(ClusterRecord::Changed { job, change }) => {
            named("changed", vec![("job", json!(job.0)), ("change", json!(format!("{change:?}")))])
        }
        Ok(ClusterRecord::FilesKept { job }) => named("files-kept", vec![("job", json!(job.0))]),
        Ok(ClusterRecord::Requeued { job }) => named("requeued", vec![("job", json!(job.0))]),
        Ok(ClusterRecord::NodeSeen { node, name }) => {
            named("node-seen", vec![("node", json!(node.0)), ("name", json!(name))])
        }
        Ok(ClusterRecord::NodeUp { node }) => named("node-up", vec![("node", json!(node.0))]),
        Ok(ClusterRecord::NodeLost { node }) => named("node-lost", vec![("node", json!(node.0))]),
        Ok(ClusterRecord::LeaseTold { lease_ns }) => named("lease-told", vec![("lease_ns", json!(lease_ns))]),
        Ok(ClusterRecord::NodeHome { node, home }) => {
            named("node-home", vec![("node", json!(node.0)), ("home", json!(HEXLOWER.encode(&home)))])
        }
        Ok(ClusterRecord::NodeForgotten { node }) => named("node-forgotten", vec![("node", json!(node.0))]),
        Ok(ClusterRecord::NodeDrain { node, drain, reason }) => named(
            if drain { "node-drain" } else { "node-resume" },
            vec![("node", json!(node.0)), ("reason", json!(reason))],
        ),
        Err(_) => describe_record_as_hex(kind, payload),
    }
}

#[cfg(test)]
#[path = "records_tests.rs"]
mod tests;
