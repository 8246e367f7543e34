//! Messages whose fields all differ, so that the loss of one is detected.

use super::cron::{self, CronOverlap, CronRequest, NextCronRun};
use super::query::accounting::{AccountingEntry, AccountingRow, AccountingTotals};
use super::*;
use crate::wire::EnforcedLimits;
use crate::{GresCounts, JobId, JobUuid};

fn sample_scheduling_info() -> SchedulingInfo {
    SchedulingInfo {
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

fn counts(text: &str) -> GresCounts {
    GresCounts::parse(text).unwrap()
}

/// Resource requests that each end with a different appended field.
fn sample_requests() -> Vec<ResourceRequest> {
    let nodes = NodeRequest { nodes_min: 1, ..NodeRequest::default() };
    let holds = AllocationRequest { nodes, cores: 2, resources: counts("gpu:a100:2"), time_limit_ns: None };
    let none = ResourceRequest::default;
    vec![
        ResourceRequest { keep_dirs: true, ..none() },
        ResourceRequest { allocation: Some(JobId(1)), ..none() },
        ResourceRequest { resume_state: vec![2], ..none() },
        ResourceRequest { own_allocation: Some(holds.into()), ..none() },
        ResourceRequest { waits: Waits { awaits_resume: true, ..Waits::default() }, ..none() },
        ResourceRequest { scheduling: sample_scheduling_info(), ..none() },
        ResourceRequest { no_requeue: true, ..none() },
        ResourceRequest { priority: 3, task_time_s: Some(4), ..none() },
    ]
}

fn sample_row<R: AccountingRow>() -> Vec<R> {
    let mut sample_row = R::default();
    let (numbers, texts) = sample_row.fields_mut();
    numbers.into_iter().zip(1..).take(R::ORIGINAL_FIELD_COUNTS.0).for_each(|(field, number)| *field = number);
    texts
        .into_iter()
        .zip(&R::TEXT_FIELDS[..R::ORIGINAL_FIELD_COUNTS.1])
        .for_each(|(field, name)| *field = (*name).to_owned());
    vec![sample_row]
}

fn sample_client_requests() -> Vec<FromClient> {
    let entry = |overlap| cron::CronEntry {
        line: 1,
        schedule: "@daily".into(),
        zone: "UTC".into(),
        command: "c".into(),
        overlap,
        catches_up: true,
        resource_request: ResourceRequest { detached: true, ..ResourceRequest::default() },
        record: vec![2],
    };
    let table = cron::CronTable {
        text: "t".into(),
        entries: [CronOverlap::Queue, CronOverlap::Replace].map(entry).into(),
    };
    let asks = [
        CronRequest::Install(table),
        CronRequest::Show { uid: Some(2) },
        CronRequest::Remove { uid: None },
        CronRequest::NextRuns { uids: vec![2, 3], count_max: 4 },
    ];
    let trials = sample_requests()
        .into_iter()
        .map(|requests| SchedulerQuery::TestSubmit { resource_request: Box::new(requests), record: vec![9] });
    let inquiries = [
        SchedulerQuery::QueueStatus,
        SchedulerQuery::Nodes(sample_scheduling_info()),
        SchedulerQuery::Labels(vec![2]),
    ];
    let after = [When::After, When::AfterAny, When::AfterNotOk, When::AfterCorr]
        .map(|when| After::new(when, JobId(2)));
    let others = Some(Waits { after: after.into(), ..Waits::default() });
    let change =
        Box::new(Change { held: Some(Hold::ByUser), others, task_time_s: Some(3), ..Change::default() });
    let mut all = vec![FromClient::Change { request: 1, jobs: vec![2], change }];
    all.extend(asks.map(|action| FromClient::Cron { request: 1, action }));
    all.extend(inquiries.into_iter().chain(trials).map(|query| FromClient::Query { request: 1, query }));
    all
}

fn sample_client_replies() -> Vec<ToClient> {
    let node = NodeRow {
        memory_used_bytes: 11,
        threads_per_core: 12,
        weight: 13,
        shown_state: Some(NodeState::Down),
        is_reboot_pending: true,
        memory_free_bytes: 14,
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
        enforced: Some(EnforcedLimits { cores: true, memory: false }),
        resources: counts("gpu:2"),
        resources_used: counts("gpu:1"),
    };
    // The later states stand only in `shown_state`.
    let states = NodeState::ALL.into_iter().filter(|state| *state as u8 <= NodeState::OnDemand as u8);
    let states: Vec<_> = states.map(|state| NodeRow { state, ..NodeRow::default() }).collect();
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
    let jobs =
        vec![(3, CancelOutcome::Skipped), (4, CancelOutcome::NotOwner), (5, CancelOutcome::UnknownJob)];
    vec![
        ToClient::Nodes { request: 1, nodes: [&[node][..], &states].concat() },
        ToClient::QueueStatus { request: 1, queues: vec![queue], shares: vec![share] },
        ToClient::AccountingEntries { request: 1, entries: sample_row::<AccountingEntry>() },
        ToClient::AccountingTotals { request: 1, sums: sample_row::<AccountingTotals>() },
        ToClient::NextRuns { request: 1, runs: sample_row::<NextCronRun>() },
        ToClient::Cancelled { request: 1, uid: 2, jobs },
        ToClient::Merge { job: JobUuid(*b"0123456789abcdef") },
    ]
}

#[test]
fn filled_messages_round_trip() {
    for message in sample_client_requests() {
        assert_eq!(FromClient::decode(message.kind(), &message.body()), Ok(message));
    }
    for message in sample_client_replies() {
        assert_eq!(ToClient::decode(message.kind(), &message.body()), Ok(message));
    }
}

#[test]
fn added_accounting_columns_are_stored_and_sent() {
    use crate::codec::ByteLayout;
    let mut entries = vec![
        AccountingEntry { id: 1, ..AccountingEntry::default() },
        AccountingEntry { id: 2, ..AccountingEntry::default() },
    ];
    (entries[1].preemptions, entries[1].comment) = (3, "c".into());
    let stored = crate::stored::StoredFormat::to_bytes(&entries);
    assert_eq!(crate::stored::StoredFormat::from_bytes(&stored), Ok(entries.clone()));
    let reply = ToClient::AccountingEntries { request: 1, entries };
    assert_eq!(ToClient::decode(reply.kind(), &reply.body()), Ok(reply));
}
