//! Every message survives encoding and decoding, every truncation is rejected, and the tables list every
//! kind.

use super::client::{FROM_CLIENT, RecordBytes, TO_CLIENT, WhichJob};
use super::node::{FROM_NODE, Held, Incarnation, KillMode, LimitModes, Register, TO_NODE};
use super::peer::{FROM_PEER, TO_PEER};
use super::*;
use crate::wire::{FromStarter, InputThen, Output, OutputAt, ToStarter};
use crate::{Attempt, CpuSet, JobUuid, Rank, Restart, SubtaskId, Topology};

const JOB: JobUuid = JobUuid([7; 16]);

fn wants() -> Box<Wants> {
    Box::new(Wants {
        no_requeue: false,
        no_kill: false,
        array_task: None,
        priority: 0,
        task_time_s: None,
        policy: None,
        notes: None,
        step: None,
        nodes: NodeWants {
            nodes_min: 1,
            nodes_max: 4,
            ranks_per_node: 2,
            only: vec!["n1".into()],
            except: vec!["n2".into(), "n3".into()],
            exclusive: true,
        },
        time_limit_ns: Some(5),
        detached: true,
        keep: true,
        inputs: vec![1, 2],
        allocation: Some(9),
        ticket: Default::default(),
        state: Vec::new(),
        holds: Some(std::sync::Arc::new(AllocationWants {
            nodes: NodeWants { nodes_min: 2, ..NodeWants::default() },
            cores: 3,
            time_limit_ns: Some(6),
            resources: Default::default(),
        })),
        waits: Waits {
            after: vec![After::new(When::AfterOk, 7)],
            is_singleton: true,
            begin_ns: Some(8),
            held: Hold::ByOperator,
            is_requeued: true,
            ..Waits::default()
        },
    })
}

fn said() -> Vec<RankProgress> {
    vec![RankProgress { subtask: SubtaskId(5), attempt: Attempt(2), cells: 1 << 33, checkpoints: 3 }]
}

fn from_node() -> Vec<FromNode> {
    let register = Register {
        position: None,
        name: "n1".into(),
        incarnation: Incarnation { boot: [3; 16], start: 9, home: [5; 16] },
        up_ns: 11,
        epoch_seen: 4,
        address: "n1:7070".into(),
        topology: Topology::uniform(4, 2, 2),
        threads_all: 8,
        cores_all: 4,
        packages: 1,
        synthetic: true,
        speed_permille: 900,
        memory_max_bytes: 1 << 30,
        kill: KillMode::Cgroup2,
        limits: LimitModes { memory: true, pids: false, cpuset: true, scripts: false },
        load_centi: 12,
        version: "0.1.0".into(),
        keys: [6; 32],
        devices: Vec::new(),
    };
    let held = Held {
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
        FromNode::Running { job: JOB, starter: 3, held: vec![held.clone(), Held { from: None, ..held }] },
        FromNode::Settled,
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
        FromNode::CannotOpen { job: JOB, why: "no".into(), of_user: true },
        FromNode::Unfit { reason: "prolog".into() },
        FromNode::Progress { job: JOB, said: said(), is_asking: false },
    ]
}

fn to_node() -> Vec<ToNode> {
    vec![
        ToNode::Welcome { epoch: 1, node: 2, lease_ms: 3, heartbeat_ms: 4 },
        ToNode::Lease { number: 5 },
        ToNode::Open { job: JOB, id: 6, uid: 7, record: vec![8], hello: vec![9, 10] },
        ToNode::Order { job: JOB, frames: vec![1] },
        ToNode::Acknowledge { job: JOB, starter: 2, seq: 3 },
        ToNode::Close { job: JOB, remove: true },
        ToNode::Peers { nodes: vec![super::data::NodeAddress { name: "n1".into(), ..Default::default() }] },
        ToNode::Keys { all: true, gone: vec!["dc:a".into()], lines: vec!["client ann dc:b".into()] },
    ]
}

fn from_client() -> Vec<FromClient> {
    vec![
        FromClient::Submit { request: 1, key: [2; 16], wants: wants(), record: vec![3] },
        FromClient::Attach { request: 1, job: WhichJob::Id(2), after: 3 },
        FromClient::Stop { request: 1, job: WhichJob::Uuid(JOB), reason: 3, signal: 15 },
        FromClient::Signal {
            request: 1,
            job: WhichJob::Id(2),
            signal: 10,
            subtask: Some(SubtaskId(4)),
            leaders_only: true,
            wants_checkpoint: false,
        },
        FromClient::Merged { job: JOB, status: 1 },
        FromClient::ListNodes { request: 1 },
        FromClient::CancelTasks { request: 1, job: 2, tasks: crate::job::Array::parse("3-9:2").unwrap() },
        FromClient::Inquire { request: 1, inquiry: super::Inquiry::Nodes(Default::default()) },
        FromClient::ListHeld { request: 1, allocation: 2 },
        FromClient::ListJobs { request: 1, ids: vec![2, 3], ended: true },
        FromClient::ListSubtasks { request: 1, job: WhichJob::Id(2), from: 3, count_max: 4 },
        FromClient::Drain { request: 1, nodes: vec!["n1".into()], drain: true, reason: "disk".into() },
        FromClient::Explain { request: 1, what: "2".into() },
        FromClient::Reload { request: 1 },
        FromClient::Books {
            request: 1,
            query: Box::new(super::books::Query {
                ids: vec![2],
                uids: vec![3],
                names: vec!["n".into()],
                accounts: vec!["a".into()],
                queues: vec!["q".into()],
                states: vec!["s".into()],
                without_steps: true,
                from: [4, 5, 7],
                positions: vec![8],
                until_ms: 6,
                by: vec!["b".into()],
            }),
        },
        FromClient::Cron {
            request: 1,
            ask: super::cron::Ask::Install(super::cron::Table {
                text: "t".into(),
                entries: vec![Default::default()],
            }),
        },
        FromClient::Window { job: JOB, seq: 2 },
        FromClient::Horizon { job: JOB, left_ns: 5 },
        FromClient::ResultsLost { job: JOB, subtasks: vec![SubtaskId(3)] },
        FromClient::Forget { request: 1, nodes: vec!["n1".into()] },
        FromClient::Cancel { request: 1, jobs: vec![2, 3], states: vec!["waiting".into()] },
        FromClient::Enrol(Box::new(Enrol {
            request: 1,
            user: "ann".into(),
            knows: [2; 16],
            public: [3; 32],
            signature: [4; 64],
            job: None,
        })),
        FromClient::Change {
            request: 1,
            jobs: vec![2],
            change: Box::new(Change {
                priority: None,
                task_time_s: None,
                policy: None,
                tasks: None,
                requeue: true,
                held: Some(Hold::No),
                begin_ns: Some(3),
                others: Some(wants().waits),
                time_limit_ns: Some(4),
                name: Some("n".into()),
                ticket: super::Ticket::named(Some("q"), None).ok(),
            }),
        },
    ]
}

fn to_client() -> Vec<ToClient> {
    let node = NodeRow { number: 1, name: "n1".into(), state: NodeState::Suspect, ..NodeRow::default() };
    let job = JobRow {
        id: 1,
        uuid: JOB,
        name: "ocean".into(),
        uid: 1000,
        state: "running".into(),
        reason: String::new(),
        status: Some(3),
        ranks: 4,
        cores: 5,
        nodes: 6,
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
    let record = RecordBytes { kind: 2, payload: vec![1, 2, 3] };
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
        ToClient::Standing { request: 1, queues: vec![Default::default()], shares: vec![Default::default()] },
        ToClient::Labels { request: 1, jobs: vec![["night".into(), "sea".into()]] },
        ToClient::Text { request: 1, text: "yes".into() },
        ToClient::Attached { request: 1, id: 2, wants: wants(), record: vec![3], seq: 4, state: vec![5] },
        ToClient::Entries { request: 1, entries: vec![Default::default()] },
        ToClient::Sums { request: 1, sums: vec![Default::default()] },
        ToClient::NextRuns { request: 1, runs: vec![Default::default()] },
        ToClient::Progress { job: JOB, said: said() },
        ToClient::Cancelled {
            request: 1,
            uid: 4,
            jobs: vec![(2, Cancelled::Stopping), (3, Cancelled::Ended(7))],
        },
        ToClient::Enrolled { request: 1, cluster: [2; 16], scheduler: [3; 32] },
    ]
}

fn from_peer() -> Vec<FromPeer> {
    let input = ToStarter::Input {
        subtask: SubtaskId(1),
        attempt: Attempt(2),
        at: 3,
        bytes: vec![4, 5],
        then: InputThen::End,
    };
    vec![
        FromPeer::Attach { job: JOB, have: Some(OutputAt { starter_inc: 1, offset: 2 }) },
        FromPeer::Taken { at: OutputAt { starter_inc: 1, offset: 2 } },
        FromPeer::Input(Box::new(input)),
        FromPeer::JobEnded,
        FromPeer::Alive,
    ]
}

fn to_peer() -> Vec<ToPeer> {
    let (subtask, attempt) = (SubtaskId(1), Attempt(2));
    let frame =
        Output { subtask, attempt, rank: Rank(3), stderr: true, last: false, bytes: b"line\n".to_vec() };
    vec![
        ToPeer::From(OutputAt { starter_inc: 1, offset: 2 }),
        ToPeer::Output { end: 4, frame },
        ToPeer::WantInput(FromStarter::WantInput { subtask, attempt, at: 5, room: 6 }),
        ToPeer::Nothing,
        ToPeer::Refused { text: "no".into() },
        ToPeer::Elsewhere,
        ToPeer::Alive,
    ]
}

#[test]
fn a_peer_sends_nothing_but_input_as_input() {
    let mut bytes = Vec::new();
    ToStarter::KillAll.encode(&mut bytes);
    assert!(FromPeer::decode(0x82, &bytes).is_err());
    bytes.clear();
    FromStarter::Notice { text: "x".into() }.encode(&mut bytes);
    assert!(ToPeer::decode(0x92, &bytes).is_err());
}

pub(super) fn check<M: PartialEq + std::fmt::Debug>(
    all: &[M],
    table: &[Kind],
    parts: impl Fn(&M) -> (u8, Vec<u8>),
    decode: impl Fn(u8, &[u8]) -> Result<M, crate::codec::DecodeError>,
) {
    let mut kinds: Vec<u8> = Vec::new();
    for message in all {
        let (kind, body) = parts(message);
        assert_eq!(decode(kind, &body).as_ref(), Ok(message));
        for cut in 0..body.len() {
            assert!(decode(kind, &body[..cut]).is_err(), "{message:?} cut at {cut}");
        }
        // A later version writes the fields of version 6 first.
        let newer = [&body[..], &[0; 24], b"a field of a later version"].concat();
        assert_eq!(decode(kind, &newer).as_ref(), Ok(message));
        let (_, name, bytes_max) = table.iter().find(|row| row.0 == kind).expect("in the table");
        assert!(body.len() <= *bytes_max, "{name} is capped below what it takes");
        kinds.push(kind);
    }
    kinds.sort_unstable();
    let listed: Vec<u8> = table.iter().map(|row| row.0).collect();
    assert_eq!(kinds, listed, "every kind of the table, once");
}

#[test]
fn every_message_is_what_it_was() {
    check(&from_node(), FROM_NODE, |m| (m.kind(), m.body()), FromNode::decode);
    let added = vec![
        ToNode::Terms(Default::default()),
        ToNode::Position(Default::default()),
        ToNode::Fetch { job: JOB },
    ];
    check(&[to_node(), added].concat(), TO_NODE, |m| (m.kind(), m.body()), ToNode::decode);
    let added = vec![
        FromClient::ResultsRefused { job: JOB, subtasks: vec![SubtaskId(2)] },
        FromClient::Watch { request: 1, job: WhichJob::Id(2), after: 3 },
        FromClient::InJob { job: 7, task: Some(3) },
    ];
    let order = super::members::Order::HandOver { to: "b".into() };
    let added = [added, vec![FromClient::Failover { request: 1, order }]].concat();
    check(&[from_client(), added].concat(), FROM_CLIENT, |m| (m.kind(), m.body()), FromClient::decode);
    let added = vec![
        ToClient::Site { request: 1, site: Box::default() },
        ToClient::Alarms { request: 1, alarms: vec![Default::default()] },
        ToClient::Details { request: 1, jobs: vec![Default::default()], next: 2 },
        ToClient::Members { request: 1, members: vec![Default::default()] },
        ToClient::Cores { request: 1, cores: Default::default() },
        ToClient::Setup { request: 1, setup: Default::default() },
    ];
    check(&[to_client(), added].concat(), TO_CLIENT, |m| (m.kind(), m.body()), ToClient::decode);
    check(&from_peer(), FROM_PEER, |m| (m.kind(), m.body()), FromPeer::decode);
    let end = super::peer::StreamEnd { subtask: SubtaskId(1), attempt: Attempt(2), rank: Rank(3) };
    check(
        &[to_peer(), vec![ToPeer::Fetched(vec![end])]].concat(),
        TO_PEER,
        |m| (m.kind(), m.body()),
        ToPeer::decode,
    );
}

/// The encoding of this version: a change here requires a new version.
#[test]
fn the_bytes_are_these() {
    let hex = |kind: u8, body: Vec<u8>| {
        let digits: String = body.iter().map(|byte| format!("{byte:02x}")).collect();
        format!("{kind:02x} {digits}\n")
    };
    let mut text = "version 5\n".to_owned();
    from_node().iter().for_each(|m| text += &hex(m.kind(), m.body()));
    to_node().iter().for_each(|m| text += &hex(m.kind(), m.body()));
    from_client().iter().for_each(|m| text += &hex(m.kind(), m.body()));
    to_client().iter().for_each(|m| text += &hex(m.kind(), m.body()));
    from_peer().iter().for_each(|m| text += &hex(m.kind(), m.body()));
    to_peer().iter().for_each(|m| text += &hex(m.kind(), m.body()));
    assert_eq!(text, include_str!("golden.hex"), "released bytes never change");
}

#[test]
fn the_additions_of_version_6_are_these() {
    let terms = crate::lease::LeaseTerms { on_end: crate::lease::OnLeaseEnd::Pause, outage_max_ns: 7 };
    let position = super::Position { history: 1, run: 2, record: 3 };
    let numbers = [1u64, 2, 3].map(u64::to_le_bytes).concat();
    for (message, kind, body) in [
        (ToNode::Terms(terms), 0x28, &[1, 7, 0, 0, 0, 0, 0, 0, 0][..]),
        (ToNode::Position(position), 0x29, &numbers),
    ] {
        assert_eq!((message.kind(), &message.body()[..]), (kind, body));
        assert_eq!(ToNode::decode(kind, body), Ok(message));
    }
    let refused = FromClient::ResultsRefused { job: JOB, subtasks: vec![SubtaskId(2)] };
    assert_eq!((refused.kind(), refused.body()), (0x5f, [&JOB.0[..], &[1, 0, 0, 0, 2, 0, 0, 0]].concat()));
    let wants = Wants { no_requeue: true, priority: 2, task_time_s: Some(3), ..Wants::default() };
    assert!(wants.to_bytes().ends_with(&[1, 2, 0, 0, 0, 1, 3, 0, 0, 0]));
    assert_eq!(Wants::from_bytes(&wants.to_bytes()), Ok(wants));
    let change = Box::new(super::Change { priority: Some(2), ..Default::default() });
    let message = FromClient::Change { request: 1, jobs: Vec::new(), change };
    assert!(message.body().ends_with(&[1, 2, 0, 0, 0, 0]));
    assert_eq!(FromClient::decode(message.kind(), &message.body()), Ok(message));
}
