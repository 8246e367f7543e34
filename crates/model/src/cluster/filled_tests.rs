//! Golden bytes of messages whose fields all differ, so that swapping two fields is detected.

use super::books::{Entry, Row, Sum};
use super::cron::{self, Ask, NextRun, Overlap};
use super::*;
use crate::wire::Enforced;
use crate::{Counts, JobUuid};

fn ticket() -> Ticket {
    Ticket {
        queue: "night".into(),
        account: "sea".into(),
        submitted: 1,
        kernel: 2,
        subtasks: 3,
        cores: 4,
        cores_min: 5,
        mem_bytes: 6,
        cells: 7,
        longest: 8,
    }
}

fn counts(text: &str) -> Counts {
    Counts::parse(text).unwrap()
}

/// Resource requests that each end with a different appended field.
fn wants() -> Vec<Wants> {
    let nodes = NodeWants { nodes_min: 1, ..NodeWants::default() };
    let holds = AllocationWants { nodes, cores: 2, resources: counts("gpu:a100:2"), time_limit_ns: None };
    let none = Wants::default;
    vec![
        Wants { keep: true, ..none() },
        Wants { allocation: Some(1), ..none() },
        Wants { state: vec![2], ..none() },
        Wants { holds: Some(holds.into()), ..none() },
        Wants { waits: Waits { awaits_resume: true, ..Waits::default() }, ..none() },
        Wants { ticket: ticket(), ..none() },
        Wants { no_requeue: true, ..none() },
        Wants { priority: 3, task_time_s: Some(4), ..none() },
    ]
}

fn row<R: Row>() -> Vec<R> {
    let mut row = R::default();
    let (numbers, texts) = row.fields_mut();
    numbers.into_iter().zip(1..).take(R::FIRST.0).for_each(|(field, number)| *field = number);
    texts.into_iter().zip(&R::TEXTS[..R::FIRST.1]).for_each(|(field, name)| *field = (*name).to_owned());
    vec![row]
}

fn from_client() -> Vec<FromClient> {
    let entry = |overlap| cron::Entry {
        line: 1,
        schedule: "@daily".into(),
        zone: "UTC".into(),
        command: "c".into(),
        overlap,
        catches_up: true,
        wants: Wants { detached: true, ..Wants::default() },
        record: vec![2],
    };
    let table =
        cron::Table { text: "t".into(), entries: [Overlap::Queue, Overlap::Replace].map(entry).into() };
    let asks = [
        Ask::Install(table),
        Ask::Show { uid: Some(2) },
        Ask::Remove { uid: None },
        Ask::Runs { uids: vec![2, 3], count_max: 4 },
    ];
    let trials = wants().into_iter().map(|wants| Inquiry::Trial { wants: Box::new(wants), record: vec![9] });
    let inquiries = [Inquiry::Standing, Inquiry::Nodes(ticket()), Inquiry::Labels(vec![2])];
    let after =
        [When::After, When::AfterAny, When::AfterNotOk, When::AfterCorr].map(|when| After::new(when, 2));
    let others = Some(Waits { after: after.into(), ..Waits::default() });
    let change =
        Box::new(Change { held: Some(Hold::ByUser), others, task_time_s: Some(3), ..Change::default() });
    let mut all = vec![FromClient::Change { request: 1, jobs: vec![2], change }];
    all.extend(asks.map(|ask| FromClient::Cron { request: 1, ask }));
    all.extend(
        inquiries.into_iter().chain(trials).map(|inquiry| FromClient::Inquire { request: 1, inquiry }),
    );
    all
}

fn to_client() -> Vec<ToClient> {
    let node = NodeRow {
        number: 1,
        name: "n1".into(),
        state: NodeState::Up,
        reason: "r".into(),
        address: "a".into(),
        fingerprint: "f".into(),
        cores: 2,
        cores_used: 3,
        memory_bytes: 4,
        ranks: 5,
        done: 6,
        heartbeats: 7,
        silent_ms: 8,
        load_centi: 9,
        speed_permille: 10,
        enforced: Some(Enforced { cores: true, memory: false, scripts: false }),
        resources: counts("gpu:2"),
        resources_used: counts("gpu:1"),
    };
    let states = NodeState::ALL.map(|state| NodeRow { state, ..NodeRow::default() });
    let queue = QueueRow {
        name: "q".into(),
        nodes: vec!["n1".into()],
        priority: 1,
        opens_ms: 2,
        jobs: 3,
        cores: 4,
        time_default_ms: Some(5),
        time_max_ms: Some(6),
    };
    let share = ShareRow {
        account: "a".into(),
        parent: "p".into(),
        user: Some((1, 2)),
        shares: 3,
        recent_ms: 4,
        total_ms: 5,
        budget: Some(6),
    };
    let jobs = vec![(3, Cancelled::Passed), (4, Cancelled::NotYours), (5, Cancelled::Unknown)];
    vec![
        ToClient::Nodes { request: 1, nodes: [&[node][..], &states].concat() },
        ToClient::Standing { request: 1, queues: vec![queue], shares: vec![share] },
        ToClient::Entries { request: 1, entries: row::<Entry>() },
        ToClient::Sums { request: 1, sums: row::<Sum>() },
        ToClient::NextRuns { request: 1, runs: row::<NextRun>() },
        ToClient::Cancelled { request: 1, uid: 2, jobs },
        ToClient::Merge { job: JobUuid(*b"0123456789abcdef") },
    ]
}

#[test]
fn the_bytes_are_these() {
    let mut text = String::new();
    let mut line = |kind: u8, body: &[u8]| {
        let digits: String = body.iter().map(|byte| format!("{byte:02x}")).collect();
        text += &format!("{kind:02x} {digits}\n");
    };
    for message in from_client() {
        line(message.kind(), &message.body());
        assert_eq!(FromClient::decode(message.kind(), &message.body()), Ok(message));
    }
    for message in to_client() {
        line(message.kind(), &message.body());
        assert_eq!(ToClient::decode(message.kind(), &message.body()), Ok(message));
    }
    assert_eq!(text, include_str!("filled_golden.hex"), "released bytes never change");
}

#[test]
fn added_columns_follow_the_bytes_that_an_older_command_reads() {
    use crate::codec::Layout;
    let first = vec![Entry { id: 1, ..Entry::default() }, Entry { id: 2, ..Entry::default() }];
    let mut entries = first.clone();
    (entries[1].preemptions, entries[1].comment) = (3, "c".into());
    let stored = crate::stored::Stored::to_bytes(&entries);
    assert_eq!(crate::stored::Stored::from_bytes(&stored), Ok(entries.clone()));
    let [old, new] = [first, entries].map(|entries| ToClient::Entries { request: 1, entries });
    assert!(new.body().starts_with(&old.body()));
    assert_eq!(ToClient::decode(new.kind(), &new.body()), Ok(new));
}
