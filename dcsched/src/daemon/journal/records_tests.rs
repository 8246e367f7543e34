//! Tests that the encoding of decisions is stable, and that arbitrary bytes never cause a panic.

use super::*;
use dc_model::cluster::control::{ControlRecord, PowerState};
use dc_model::cluster::{
    AccountUsage, After, AllocationRequest, Change, Hold, NodeRequest, ResourceRequest, Waits, When,
};
use dc_model::{Attempt, CpuSet, JobEndState, JobId, JobUuid, NodeId, StopReason, SubtaskId};
use std::sync::Arc;

fn submitted(record: &[u8]) -> ClusterRecord {
    ClusterRecord::Submitted {
        job: JobId(7),
        uuid: JobUuid(*b"0123456789abcdef"),
        key: [0xee; 16],
        uid: 1000,
        resource_request: Box::new(ResourceRequest {
            shape: None,
            step_layout: None,
            nice: 0,
            top_rank: 0,
            tmp_bytes: 0,
            time_min_ns: None,
            continues_in_rerun: false,
            allows_moves: false,
            first_task_number: 0,
            nearness: Default::default(),
            ranks_max: None,
            no_kill: false,
            array_task: None,
            no_requeue: false,
            priority: 0,
            task_time_s: None,
            policy: None,
            annotations: None,
            step: None,
            nodes: NodeRequest {
                nodes_min: 1,
                nodes_max: 2,
                only: vec!["n1".into()],
                ..NodeRequest::default()
            },
            time_limit_ns: Some(5),
            detached: true,
            keep_dirs: false,
            inputs: vec![9],
            allocation: None,
            scheduling: Default::default(),
            resume_state: Vec::new(),
            own_allocation: None,
            waits: Waits::default(),
        }),
        record: Arc::from(record),
    }
}

fn sample_records() -> Vec<ClusterRecord> {
    vec![
        submitted(b"job record"),
        ClusterRecord::Job {
            job: JobId(7),
            record: Record::Granted { subtask: SubtaskId(3), attempt: Attempt(1) },
        },
        ClusterRecord::Job { job: JobId(7), record: Record::Stopping { reason: StopReason::Signal(15) } },
        ClusterRecord::Forgotten { job: JobId(7) },
        ClusterRecord::Charged {
            account: "sea".into(),
            uid: 9,
            consumed: AccountUsage { at: 1, recent_ms: 2, total_ms: 3 },
            gpu_ms: 0,
        },
        ClusterRecord::PeriodBegan { period: dc_model::cluster::BudgetPeriod::Month, first_day: 20_270_301 },
        ClusterRecord::Timed { kernel: 4, cells: 5, ns: 6 },
        ClusterRecord::NodeSeen { node: NodeId(2), name: "n1".into() },
        ClusterRecord::NodeUp { node: NodeId(2) },
        ClusterRecord::NodeLost { node: NodeId(2) },
        ClusterRecord::NodeDrain { node: NodeId(2), drain: true, reason: "disk".into() },
        ClusterRecord::LeaseTold { lease_ns: 60_000_000_000 },
        ClusterRecord::NodeHome { node: NodeId(2), home: [5; 16] },
        ClusterRecord::NodeForgotten { node: NodeId(2) },
        ClusterRecord::JobBegan { job: JobId(7), at: 5 },
        ClusterRecord::JobOver { state: None, job: JobId(7), at: 9, reason: "n1: no".into() },
        ClusterRecord::Axis { boot: *b"0123456789abcdef", offset_ns: 3 },
        ClusterRecord::Allocation {
            allocation: JobId(8),
            key: [0xee; 16],
            uid: 1000,
            resource_request: std::sync::Arc::new(AllocationRequest {
                cores: 4,
                time_limit_ns: Some(5),
                ..AllocationRequest::default()
            }),
        },
        ClusterRecord::AllocationHolds {
            share: None,
            allocation: JobId(8),
            node: NodeId(2),
            cpus: CpuSet::from_iter([0, 65]),
            devices: Vec::new(),
        },
        ClusterRecord::AllocationBegan { allocation: JobId(8), at: 9 },
        ClusterRecord::AllocationFreed { allocation: JobId(8) },
        ClusterRecord::AllocationEnded { allocation: JobId(8) },
        ClusterRecord::WaitOver { job: JobId(7), after: After::new(When::AfterOk, JobId(6)) },
        ClusterRecord::Changed {
            job: JobId(7),
            change: Box::new(Change {
                held: Some(Hold::ByUser),
                name: Some("ocean".into()),
                ..Change::default()
            }),
        },
        ClusterRecord::Requeued { job: JobId(7) },
        ClusterRecord::FilesKept { job: JobId(7) },
        ClusterRecord::Paused { job: JobId(7), until: 9, ns: 2 },
        ClusterRecord::Interrupted {
            job: JobId(7),
            subtask: SubtaskId(1),
            attempt: Attempt(2),
            node: NodeId(3),
        },
        ClusterRecord::Rerun { job: JobId(7), subtask: SubtaskId(1) },
        ClusterRecord::Preempted {
            job: JobId(7),
            subtask: Some(SubtaskId(1)),
            by: JobId(8),
            at: 9,
            lost_ms: 10,
            attempt: None,
        },
        ClusterRecord::Preempted {
            job: JobId(7),
            subtask: Some(SubtaskId(1)),
            by: JobId(8),
            at: 9,
            lost_ms: 10,
            attempt: Some(Attempt(2)),
        },
        ClusterRecord::StopNoted {
            job: JobId(7),
            note: StopNote::Known { subtask: SubtaskId(1), attempt: Attempt(2) },
        },
        ClusterRecord::StopNoted {
            job: JobId(7),
            note: StopNote::Cancelled { subtask: SubtaskId(1), attempt: Attempt(2) },
        },
        ClusterRecord::StopNoted { job: JobId(7), note: StopNote::EndedFirst { subtask: None } },
        ClusterRecord::PreemptionBar { job: JobId(7), subtask: Some(SubtaskId(1)), is_barred: true },
        ClusterRecord::Restored { last_job: JobId(9), attempts: 2 },
        ClusterRecord::AllocationDrops { allocation: JobId(8), node: NodeId(3) },
        ClusterRecord::JobOver {
            job: JobId(7),
            at: 9,
            reason: String::new(),
            state: Some(JobEndState::NodeFailed),
        },
        ClusterRecord::StepLost {
            job: JobId(7),
            subtask: SubtaskId(1),
            attempt: Attempt(2),
            node: NodeId(3),
        },
        ClusterRecord::MoveOrdered { node: NodeId(2) },
        ClusterRecord::MoveNoted { job: JobId(7), note: MoveNote::GapTaken { length_ns: 5 } },
        ClusterRecord::MoveNoted {
            job: JobId(7),
            note: MoveNote::Stopped { subtask: None, cause: MoveCause::GapEnd, at: 9, cores: 4 },
        },
        ClusterRecord::Control { record: ControlRecord::Power { node: NodeId(2), state: PowerState::Off } },
        ClusterRecord::Control { record: ControlRecord::Suspended { job: JobId(7), since: Some(9) } },
    ]
}

fn to_spaced_hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect::<Vec<_>>().join(" ")
}

/// Reads the `TYPE: bytes` lines from docs/formats/journal-format.md.
fn documented_bytes() -> Vec<String> {
    let page = include_str!("../../../../docs/formats/journal-format.md");
    let from = page.split("<!-- scheduler's records, held to the code by a test -->").nth(1).unwrap();
    let lines =
        from.lines().skip_while(|line| !line.starts_with("    ")).take_while(|line| line.starts_with("    "));
    lines.map(|line| line.trim().to_owned()).collect()
}

#[test]
fn time_record_encoding_is_stable() {
    let (long, short) = (|it: i64| it.to_le_bytes().to_vec(), |it: u32| it.to_le_bytes().to_vec());
    let gap = |error_ns| ClusterRecord::AxisGap { from: 1, until: 2, error_ns };
    let down =
        ClusterRecord::NodeDown { job: JobId(7), ns: 9, nodes: 2, subtasks: vec![SubtaskId(5)], cores: 0 };
    for (record, kind, bytes) in [
        (
            ClusterRecord::NodeBooted { node: NodeId(3), boot: [4; 16], at: 9 },
            76,
            vec![short(3), vec![4; 16], long(9)],
        ),
        (gap(None), 77, vec![long(1), long(2), vec![0]]),
        (gap(Some(-3)), 77, vec![long(1), long(2), vec![1], long(-3)]),
        (down, 78, vec![long(7), long(9), short(2), short(1), short(5)]),
    ] {
        assert_eq!(encode(&record), [(kind, bytes.concat())]);
        assert_eq!(decode(kind, &bytes.concat()).unwrap(), record);
    }
}

#[test]
fn step_record_encoding_is_stable() {
    let killed = ClusterRecord::StepKilled {
        job: JobId(7),
        subtask: SubtaskId(1),
        attempt: Attempt(2),
        node: NodeId(3),
    };
    let step = dc_model::cluster::script_run::DoneStep { command: 5, details: "0".to_owned() };
    let done = ClusterRecord::StepDone { job: JobId(7), subtask: SubtaskId(1), step };
    for (record, kind, bytes) in [
        (killed, 94, "07 00 00 00 00 00 00 00 01 00 00 00 02 00 00 00 03 00 00 00"),
        (done, 95, "07 00 00 00 00 00 00 00 01 00 00 00 05 00 00 00 00 00 00 00 01 00 00 00 30"),
    ] {
        let (found_kind, payload) = encode(&record).remove(0);
        assert_eq!((found_kind, to_spaced_hex(&payload)), (kind, bytes.to_owned()));
        assert_eq!(decode(kind, &payload).unwrap(), record);
    }
}

#[test]
fn record_encoding_matches_documentation() {
    let mut made = Vec::new();
    for record in sample_records() {
        let encoded = encode(&record);
        let [(kind, payload)] = &encoded[..] else { panic!("{record:?} is several") };
        assert_eq!(decode(*kind, payload).unwrap(), record);
        assert_eq!(
            crate::daemon::journal::aux_state::aux_record_name(*kind),
            None,
            "type {kind} has two meanings"
        );
        for (i, line) in payload.chunks(16).enumerate() {
            let kind = if i == 0 { format!("{kind}:") } else { "   ".into() };
            made.push(format!("{kind} {}", to_spaced_hex(line)).trim().to_owned());
        }
    }
    assert_eq!(made, documented_bytes(), "docs/formats/journal-format.md should have\n{}", made.join("\n"));
}

#[test]
fn truncated_or_corrupt_records_never_panic() {
    for record in sample_records() {
        let (kind, payload) = encode(&record).remove(0);
        for end in 0..payload.len() {
            if let Ok(other) = decode(kind, &payload[..end]) {
                assert_ne!(other, record);
            }
        }
        for at in 0..payload.len() {
            let mut other = payload.clone();
            for value in [0, 1, 0x7f, 0xff] {
                other[at] = value;
                let _ = (decode(kind, &other), describe_journal_record(kind, &other));
            }
        }
    }
    assert!(decode(15, &[]).is_err() && decode(99, &[]).is_err());
}

#[test]
fn dump_describes_every_record_type() {
    let described = |record: &ClusterRecord| {
        let (kind, payload) = encode(record).remove(0);
        describe_journal_record(kind, &payload)
    };
    let names: Vec<_> = sample_records().iter().map(|record| described(record).name).collect();
    let wanted = [
        "submitted",
        "job",
        "job",
        "forgotten",
        "charged",
        "period",
        "timed",
        "node-seen",
        "node-up",
        "node-lost",
        "node-drain",
        "lease-told",
        "node-home",
        "node-forgotten",
        "job-began",
        "job-over",
        "axis",
        "allocation",
        "allocation-holds",
        "allocation-began",
        "allocation-freed",
        "allocation-ended",
        "wait-over",
        "changed",
        "requeued",
        "files-kept",
        "paused",
        "interrupted",
        "rerun",
        "preempted",
        "preempted",
        "stop-noted",
        "stop-noted",
        "stop-noted",
        "preemption-bar",
        "restored",
        "allocation-drops",
        "job-over",
        "step-lost",
        "move-ordered",
        "move-noted",
        "move-noted",
        "control",
        "control",
    ];
    assert_eq!(names, wanted);
    let fields = described(&sample_records()[1]).fields;
    assert_eq!(fields[1].1, json!("Granted { subtask: SubtaskId(3), attempt: Attempt(1) }"));
    assert_eq!(describe_journal_record(99, &[1]).name, "type-99");
}
