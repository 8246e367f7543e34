//! Every message survives encoding and decoding, every truncation is rejected, and the tables list every
//! kind.

use super::client::{EncodedRecord, FROM_CLIENT_KINDS, JobRef, TO_CLIENT_KINDS};
use super::node::{
    CgroupLimitSupport, FROM_NODE_KINDS, HeldAttempt, KillMode, NodeIncarnation, NodeRegisterMessage,
    TO_NODE_KINDS,
};
use super::peer::{FROM_PEER_KINDS, TO_PEER_KINDS};
use super::*;
use crate::wire::{FromStarter, InputContinuation, OutputFrame, OutputPosition, ToStarter};
use crate::{Attempt, CpuSet, JobId, JobUuid, Rank, Restart, SubtaskId, Topology};

const JOB: JobUuid = JobUuid([7; 16]);

fn sample_request() -> Box<ResourceRequest> {
    Box::new(ResourceRequest {
        shape: None,
        nice: 0,
        top_rank: 0,
        tmp_bytes: 0,
        step_layout: None,
        time_min_ns: None,
        continues_in_rerun: false,
        allows_moves: false,
        first_task_number: 0,
        nearness: Default::default(),
        ranks_max: None,
        no_requeue: false,
        no_kill: false,
        array_task: None,
        priority: 0,
        task_time_s: None,
        policy: None,
        annotations: None,
        step: None,
        nodes: NodeRequest {
            nodes_min: 1,
            nodes_max: 4,
            ranks_per_node: 2,
            only: vec!["n1".into()],
            except: vec!["n2".into(), "n3".into()],
            exclusive: true,
        },
        time_limit_ns: Some(5),
        detached: true,
        keep_dirs: true,
        inputs: vec![1, 2],
        allocation: Some(JobId(9)),
        scheduling: Default::default(),
        resume_state: Vec::new(),
        own_allocation: Some(std::sync::Arc::new(AllocationRequest {
            nodes: NodeRequest { nodes_min: 2, ..NodeRequest::default() },
            cores: 3,
            time_limit_ns: Some(6),
            resources: Default::default(),
        })),
        waits: Waits {
            after: vec![After::new(When::AfterOk, JobId(7))],
            is_singleton: true,
            begin_ns: Some(8),
            held: Hold::ByOperator,
            is_requeued: true,
            ..Waits::default()
        },
    })
}

fn sample_progress() -> Vec<RankProgress> {
    vec![RankProgress { subtask: SubtaskId(5), attempt: Attempt(2), cells: 1 << 33, checkpoints: 3 }]
}

fn sample_from_node_messages() -> Vec<FromNode> {
    let register = NodeRegisterMessage {
        position: None,
        name: "n1".into(),
        incarnation: NodeIncarnation { boot_id: [3; 16], start_count: 9, state_dir_id: [5; 16] },
        up_ns: 11,
        epoch_seen: 4,
        address: "n1:7070".into(),
        topology: Topology::uniform(4, 2, 2),
        total_threads: 8,
        total_cores: 4,
        packages: 1,
        synthetic: true,
        speed_permille: 900,
        memory_max_bytes: 1 << 30,
        kill: KillMode::Cgroup2,
        limits: CgroupLimitSupport { memory: true, pids: false, cpuset: true },
        load_centi: 12,
        version: "0.1.0".into(),
        keys_digest: [6; 32],
        missing_hardware: String::new(),
        devices: Vec::new(),
    };
    let held = HeldAttempt {
        subtask: SubtaskId(5),
        attempt: Attempt(2),
        rank: Rank(1),
        cpus: CpuSet::from_iter([1, 70]),
        ended: true,
        from: Some(Restart { attempt: Attempt(1), step: 8 }),
        devices: Vec::new(),
    };
    vec![
        FromNode::Register(Box::new(register)),
        FromNode::Running {
            job: JOB,
            starter: 3,
            attempts: vec![held.clone(), HeldAttempt { from: None, ..held }],
        },
        FromNode::InventoryComplete,
        FromNode::Heartbeat {
            number: 4,
            load_centi: 5,
            ranks: 6,
            done: 7,
            memory_free_bytes: 8,
            spool_percent: 0,
            up_ns: 0,
            unix_ms: 0,
        },
        FromNode::Report { job: JOB, starter: 1, seq: 2, frame: vec![3] },
        FromNode::Closed { job: JOB, asked: true, is_unused: false },
        FromNode::CannotOpen { job: JOB, why: "no".into(), is_lasting: true },
        FromNode::Unhealthy { reason: "prolog".into() },
        FromNode::Progress { job: JOB, ranks: sample_progress(), polls_for_checkpoints: false },
    ]
}

fn sample_to_node_messages() -> Vec<ToNode> {
    vec![
        ToNode::Welcome { epoch: 1, node: 2, lease_ms: 3, heartbeat_ms: 4 },
        ToNode::Lease { number: 5 },
        ToNode::Open { job: JOB, id: 6, uid: 7, record: vec![8], hello: vec![9, 10] },
        ToNode::StarterFrames { job: JOB, frames: vec![1] },
        ToNode::Acknowledge { job: JOB, starter: 2, seq: 3 },
        ToNode::Close { job: JOB, remove: true, is_removed_later: false },
        ToNode::Peers { nodes: vec![super::data::NodeAddress { name: "n1".into(), ..Default::default() }] },
        ToNode::Keys { all: true, revoked: vec!["dc:a".into()], lines: vec!["client ann dc:b".into()] },
    ]
}

fn sample_from_client_messages() -> Vec<FromClient> {
    vec![
        FromClient::Submit { request: 1, key: [2; 16], resource_request: sample_request(), record: vec![3] },
        FromClient::Attach { request: 1, job: JobRef::Id(2), after: 3 },
        FromClient::Stop { request: 1, job: JobRef::Uuid(JOB), reason: 3, signal: 15 },
        FromClient::Signal {
            request: 1,
            job: JobRef::Id(2),
            signal: 10,
            subtask: Some(SubtaskId(4)),
            leaders_only: true,
            wants_checkpoint: false,
            command_outcome: None,
        },
        FromClient::Merged { job: JOB, status: 1 },
        FromClient::ListNodes { request: 1 },
        FromClient::CancelTasks { request: 1, job: 2, tasks: crate::job::Array::parse("3-9:2").unwrap() },
        FromClient::Query { request: 1, query: super::SchedulerQuery::Nodes(Default::default()) },
        FromClient::ListAllocationNodes { request: 1, allocation: 2 },
        FromClient::ListJobs { request: 1, ids: vec![2, 3], ended: true },
        FromClient::ListSubtasks { request: 1, job: JobRef::Id(2), from: 3, count_max: 4 },
        FromClient::Drain {
            request: 1,
            nodes: vec!["n1".into()],
            drain: true,
            reason: "disk".into(),
            moves_jobs: false,
        },
        FromClient::Explain { request: 1, what: "2".into() },
        FromClient::Reload { request: 1 },
        FromClient::Accounting {
            request: 1,
            query: Box::new(super::query::accounting::AccountingQuery {
                ids: vec![2],
                uids: vec![3],
                names: vec!["n".into()],
                accounts: vec!["a".into()],
                queues: vec!["q".into()],
                states: vec!["s".into()],
                without_steps: true,
                start_key: [4, 5, 7],
                positions: vec![8],
                until_ms: 6,
                group_by: vec!["b".into()],
                numbers: Vec::new(),
                by_run: false,
            }),
        },
        FromClient::Cron {
            request: 1,
            action: super::cron::CronRequest::Install(super::cron::CronTable {
                text: "t".into(),
                entries: vec![Default::default()],
            }),
        },
        FromClient::AckRecords { job: JOB, seq: 2 },
        FromClient::TimeHorizon { job: JOB, left_ns: 5 },
        FromClient::ResultsLost { job: JOB, subtasks: vec![SubtaskId(3)] },
        FromClient::ForgetJobs { request: 1, jobs: vec![7] },
        FromClient::ForgetNodes { request: 1, nodes: vec!["n1".into()] },
        FromClient::Cancel { request: 1, jobs: vec![2, 3], states: vec!["waiting".into()] },
        FromClient::Enrol(Box::new(EnrolRequest {
            request: 1,
            user: "ann".into(),
            known_cluster: [2; 16],
            public_key: [3; 32],
            signature: [4; 64],
            job: None,
        })),
        FromClient::Change {
            request: 1,
            jobs: vec![2],
            change: Box::new(Change {
                no_requeue: None,
                nice: None,
                top_rank: None,
                size: None,
                memory: None,
                ranks_max: None,
                priority: None,
                task_time_s: None,
                policy: None,
                tasks: None,
                requeue: true,
                held: Some(Hold::No),
                begin_ns: Some(3),
                others: Some(sample_request().waits),
                time_limit_ns: Some(4),
                name: Some("n".into()),
                ticket: super::SchedulingInfo::from_names(Some("q"), None).ok(),
            }),
        },
    ]
}

fn sample_to_client_messages() -> Vec<ToClient> {
    let node = NodeRow { number: 1, name: "n1".into(), state: NodeState::Suspect, ..NodeRow::default() };
    let job = JobRow {
        id: 1,
        uuid: JOB,
        name: "ocean".into(),
        uid: 1000,
        state: JobState::Running,
        reason: String::new(),
        status: Some(3),
        ranks: 4,
        cores: 5,
        nodes: 6,
        requested: [0; 2],
        subtasks: 7,
        subtasks_done: 8,
        cells: 9,
        cells_done: 10,
        ran_ms: Some(11),
        left_ms: None,
    };
    let subtask = SubtaskRow {
        subtask: SubtaskId(1),
        state: "computing".into(),
        cells: 2,
        cells_done: 3,
        attempt: Attempt(4),
        rank: Some(Rank(5)),
        node: "n1".into(),
        ran_ms: None,
        left_ms: Some(6),
    };
    let record = EncodedRecord { kind: 2, payload: vec![1, 2, 3] };
    vec![
        ToClient::Accepted { request: 1, id: 2, uuid: JOB },
        ToClient::Refused { request: 1, status: 125, text: "no".into() },
        ToClient::Records { job: JOB, first_seq: 4, records: vec![record.clone(), record], durable_seq: 3 },
        ToClient::Report { job: JOB, node: 1, frame: vec![2] },
        ToClient::Merge { job: JOB },
        ToClient::Ended { job: JOB, status: 2 },
        ToClient::Nodes { request: 1, nodes: vec![node] },
        ToClient::Jobs { request: 1, jobs: vec![job], last: true },
        ToClient::Subtasks { request: 1, subtasks: vec![subtask], last: false },
        ToClient::QueueStatus {
            request: 1,
            queues: vec![Default::default()],
            shares: vec![Default::default()],
        },
        ToClient::Labels { request: 1, jobs: vec![["night".into(), "sea".into()]] },
        ToClient::Text { request: 1, text: "yes".into() },
        ToClient::Attached {
            request: 1,
            id: 2,
            resource_request: sample_request(),
            record: vec![3],
            seq: 4,
            state: vec![5],
        },
        ToClient::AccountingEntries { request: 1, entries: vec![Default::default()] },
        ToClient::AccountingTotals { request: 1, sums: vec![Default::default()] },
        ToClient::NextRuns { request: 1, runs: vec![Default::default()] },
        ToClient::Progress { job: JOB, ranks: sample_progress() },
        ToClient::Cancelled {
            request: 1,
            uid: 4,
            jobs: vec![(2, CancelOutcome::Stopping), (3, CancelOutcome::AlreadyEnded(7))],
        },
        ToClient::Enrolled { request: 1, cluster: [2; 16], scheduler: [3; 32] },
    ]
}

fn sample_from_peer_messages() -> Vec<FromPeer> {
    let input = ToStarter::Input {
        subtask: SubtaskId(1),
        attempt: Attempt(2),
        at: 3,
        bytes: vec![4, 5],
        then: InputContinuation::End,
    };
    vec![
        FromPeer::Attach { job: JOB, received: Some(OutputPosition { starter_incarnation: 1, offset: 2 }) },
        FromPeer::AckOutput { at: OutputPosition { starter_incarnation: 1, offset: 2 } },
        FromPeer::Input(Box::new(input)),
        FromPeer::JobEnded,
        FromPeer::KeepAlive,
    ]
}

fn sample_to_peer_messages() -> Vec<ToPeer> {
    let (subtask, attempt) = (SubtaskId(1), Attempt(2));
    let frame = OutputFrame {
        subtask,
        attempt,
        rank: Rank(3),
        is_stderr: true,
        is_last: false,
        bytes: b"line\n".to_vec(),
    };
    vec![
        ToPeer::OutputStart(OutputPosition { starter_incarnation: 1, offset: 2 }),
        ToPeer::Output { end: 4, frame },
        ToPeer::WantInput(FromStarter::WantInput { subtask, attempt, at: 5, room: 6 }),
        ToPeer::NoMoreOutput,
        ToPeer::Refused { text: "no".into() },
        ToPeer::Superseded,
        ToPeer::KeepAlive,
    ]
}

#[test]
fn peer_input_rejects_other_starter_frames() {
    let order = FromPeer::Input(Box::new(ToStarter::KillAll));
    assert!(FromPeer::decode(order.kind(), &order.body()).is_err());
    let report = ToPeer::WantInput(FromStarter::Notice { text: "x".into() });
    assert!(ToPeer::decode(report.kind(), &report.body()).is_err());
}

#[test]
fn a_request_is_bounded_by_more_than_the_length_of_its_body() {
    use super::cron::{CRON_TEXT_BYTES_MAX, CronEntry, CronRequest, CronTable};
    let list = |count| FromClient::ListJobs { request: 1, ids: vec![1; count], ended: false };
    assert!(list(1 << 17).checked_body().is_ok() && list(1 << 18).checked_body().is_err());
    let entry = CronEntry { command: "x".repeat(CRON_TEXT_BYTES_MAX), ..CronEntry::default() };
    let install = |count| {
        let table = CronTable { text: String::new(), entries: vec![entry.clone(); count] };
        FromClient::Cron { request: 1, action: CronRequest::Install(table) }
    };
    assert!(install(15).checked_body().is_ok() && install(16).checked_body().is_err());
    let change = Box::new(Change { memory: Some(MemoryRequest::All), ..Change::default() });
    assert!(FromClient::Change { request: 1, jobs: vec![1], change }.checked_body().is_err());
}

/// Checks one message of each variant, and returns their kinds with their bodies.
pub(super) fn assert_round_trips<M: PartialEq + std::fmt::Debug>(
    all: &[M],
    table: &[MessageKindSpec],
    parts: impl Fn(&M) -> (u8, Vec<u8>),
    decode: impl Fn(u8, &[u8]) -> Result<M, crate::codec::DecodeError>,
) -> Vec<Vec<u8>> {
    let mut frames = Vec::new();
    for message in all {
        let (kind, body) = parts(message);
        assert_eq!(decode(kind, &body).as_ref(), Ok(message));
        for cut in 0..body.len() {
            assert!(decode(kind, &body[..cut]).is_err(), "{message:?} cut at {cut}");
        }
        for (other, bytes_max) in table {
            assert!(*other != kind || body.len() <= *bytes_max, "{message:?} is longer than its kind allows");
            assert!(*other == kind || decode(*other, &body).is_err(), "{message:?} passes as kind {other}");
        }
        frames.push([vec![kind], body].concat());
    }
    frames.sort_by_key(|frame| frame[1]);
    assert!(frames.iter().map(|frame| frame[1]).eq(0..all.len() as u8), "each variant, once");
    frames
}

#[test]
fn cluster_messages_round_trip_with_the_bytes_of_this_protocol() {
    use super::occupancy::{OccupancyOrder, OccupancyReport};
    let mut lines = Vec::new();
    let added = vec![
        FromNode::Occupancy(OccupancyReport::List(Vec::new())),
        FromNode::ChecksPassed { health_resume: true },
        FromNode::ListJobs { number: 1 },
        FromNode::RebootFailed { reason: "no".into() },
    ];
    lines.extend(assert_round_trips(
        &[sample_from_node_messages(), added].concat(),
        FROM_NODE_KINDS,
        |m| (m.kind(), m.body()),
        FromNode::decode,
    ));
    let added = vec![
        ToNode::Terms(Default::default()),
        ToNode::Position(Default::default()),
        ToNode::FetchCheckpoints { job: JOB },
        ToNode::Reboot,
        ToNode::RepeatedReboot,
        ToNode::Jobs(node_jobs::NodeJobList {
            number: 1,
            is_complete: true,
            jobs: vec![Default::default()],
            bookings: Vec::new(),
        }),
        ToNode::Occupancy(OccupancyOrder::End { number: 1, status: Default::default() }),
    ];
    lines.extend(assert_round_trips(
        &[sample_to_node_messages(), added].concat(),
        TO_NODE_KINDS,
        |m| (m.kind(), m.body()),
        ToNode::decode,
    ));
    let added = vec![
        FromClient::ResultsRefused { job: JOB, subtasks: vec![SubtaskId(2)] },
        FromClient::Watch { request: 1, job: JobRef::Id(2), after: 3 },
        FromClient::InJob { job: 7, task: Some(3) },
        FromClient::ScriptRun { request: 1, job: JOB, subtask: SubtaskId(2), command: Some(5) },
        FromClient::StepDone {
            request: 1,
            job: JOB,
            subtask: SubtaskId(2),
            step: super::script_run::DoneStep { command: 5, details: "0".to_owned() },
        },
        FromClient::Operate {
            request: 1,
            order: super::control::OperatorOrder::Reboot {
                nodes: vec!["n1".into()],
                options: Default::default(),
            },
        },
    ];
    let order = super::query::members::FailoverRequest::HandOver { to: "b".into() };
    let changes = vec![super::definitions::DefinitionChange::Remove(super::definitions::DefinitionKey::Qos(
        "q".into(),
    ))];
    let define = FromClient::Define { request: 1, version: 2, changes };
    let added = [added, vec![FromClient::Failover { request: 1, order }, define]].concat();
    lines.extend(assert_round_trips(
        &[sample_from_client_messages(), added].concat(),
        FROM_CLIENT_KINDS,
        |m| (m.kind(), m.body()),
        FromClient::decode,
    ));
    let added = vec![
        ToClient::Site { request: 1, site: Box::default() },
        ToClient::Alarms { request: 1, alarms: vec![Default::default()] },
        ToClient::Details { request: 1, jobs: vec![Default::default()], next: 2 },
        ToClient::Task { request: 1, task: Some(RunId::new(JobId(2), Some(3))) },
        ToClient::Priorities {
            request: 1,
            weights: Default::default(),
            jobs: vec![None, Some(Default::default())],
        },
        ToClient::Definitions { request: 1, definitions: Default::default() },
        ToClient::Statistics { request: 1, statistics: Default::default() },
        ToClient::JobRequests { request: 1, jobs: vec![None, Some(Default::default())] },
        ToClient::Starts { request: 1, starts: vec![Default::default()] },
        ToClient::Members { request: 1, members: vec![Default::default()] },
        ToClient::JobUsage { request: 1, jobs: vec![Default::default()], next: None },
        ToClient::NodeUsage { request: 1, nodes: vec![Default::default()] },
        ToClient::History { request: 1, history: Some(Default::default()) },
        ToClient::Cores { request: 1, cores: Default::default() },
        ToClient::ScriptRun { request: 1, state: Default::default() },
        ToClient::ClusterInfo { request: 1, setup: Default::default() },
    ];
    lines.extend(assert_round_trips(
        &[sample_to_client_messages(), added].concat(),
        TO_CLIENT_KINDS,
        |m| (m.kind(), m.body()),
        ToClient::decode,
    ));
    lines.extend(assert_round_trips(
        &sample_from_peer_messages(),
        FROM_PEER_KINDS,
        |m| (m.kind(), m.body()),
        FromPeer::decode,
    ));
    let end = super::peer::StreamEnd { subtask: SubtaskId(1), attempt: Attempt(2), rank: Rank(3) };
    lines.extend(assert_round_trips(
        &[sample_to_peer_messages(), vec![ToPeer::Fetched(vec![end])]].concat(),
        TO_PEER_KINDS,
        |m| (m.kind(), m.body()),
        ToPeer::decode,
    ));
    assert_bytes_of_protocol("cluster/golden.hex", lines);
}

/// Compares messages with a file below `src`, which also seeds the fuzz targets.
pub(crate) fn assert_bytes_of_protocol(file: &str, lines: impl IntoIterator<Item = Vec<u8>>) {
    let path = format!("{}/src/{file}", env!("CARGO_MANIFEST_DIR"));
    let text = String::from_iter(lines.into_iter().map(|line| data_encoding::HEXLOWER.encode(&line) + "\n"));
    if std::env::var_os("DC_REWRITE").is_some() {
        std::fs::write(&path, &text).unwrap();
    }
    let advice = "raise PROTOCOL if a release has it, and set DC_REWRITE=1";
    assert_eq!(text, std::fs::read_to_string(path).unwrap(), "{advice}");
}
