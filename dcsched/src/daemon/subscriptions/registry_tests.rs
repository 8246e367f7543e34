//! Tests that subscribers get decisions in order, each once, with bounded memory.

use super::*;
use crate::daemon::subscriptions::subscriber::{BACKLOG_BYTES_MAX, UNACKNOWLEDGED_DECISIONS_MAX};
use dc_model::{Attempt, SubtaskId};

const UUID: JobUuid = JobUuid([3; 16]);

fn record(n: u64) -> Record {
    Record::Granted { subtask: SubtaskId(n as u32), attempt: Attempt(1) }
}

fn subscriber() -> JobSubscriber {
    JobSubscriber::new(UUID, true, 0)
}

fn drain(subscribers: &mut SubscriberRegistry, connection: ConnectionId) -> Vec<(u64, usize, u64)> {
    let mut got = Vec::new();
    while let Some(batch) = subscribers.get_mut(connection, JobId(1)).unwrap().next_batch() {
        got.push((batch.first_seq, batch.records.len(), batch.durable_seq));
    }
    got
}

#[test]
fn subscriber_gets_each_durable_decision_once() {
    let mut all = SubscriberRegistry::default();
    assert_eq!(all.attach(100, JobId(1), subscriber(), 0, 0), SubscriberCatchUp::Records);
    (1..=3).for_each(|seq| all.on_record(JobId(1), seq, &record(seq)));
    assert_eq!(drain(&mut all, 100), [], "what is not on disk could be taken back");
    all.on_durable(JobId(1), 2);
    assert_eq!(drain(&mut all, 100), [(1, 2, 2)]);
    assert_eq!(drain(&mut all, 100), []);
    all.on_record(JobId(1), 4, &record(4));
    all.on_durable(JobId(1), 4);
    all.on_ended(JobId(1), 7);
    assert_eq!(
        all.get_mut(100, JobId(1)).unwrap().take_exit_status(),
        None,
        "not before what came before it"
    );
    assert_eq!(drain(&mut all, 100), [(3, 2, 4)]);
    assert_eq!(all.get_mut(100, JobId(1)).unwrap().take_exit_status(), Some(7));
    all.remove_subscriber(100, JobId(1));
    assert_eq!(all.attached_count(JobId(1)), 0);
    assert!(all.jobs.is_empty() && all.jobs_by_connection.is_empty(), "nothing is kept of it");
}

#[test]
fn reconnecting_subscriber_gets_missing_records_or_state() {
    let mut all = SubscriberRegistry::default();
    (1..=10).for_each(|seq| all.on_record(JobId(1), seq, &record(seq)));
    all.on_durable(JobId(1), 10);
    assert_eq!(all.attach(100, JobId(1), subscriber(), 10, 4), SubscriberCatchUp::Records);
    assert_eq!(drain(&mut all, 100), [(5, 6, 10)]);
    assert_eq!(all.attach(101, JobId(1), subscriber(), 10, 10), SubscriberCatchUp::Records);
    assert_eq!(drain(&mut all, 101), [(11, 0, 10)]);
    assert_eq!(drain(&mut all, 101), []);
    // After a restart the earlier decisions are missing here.
    let mut all = SubscriberRegistry::default();
    assert_eq!(all.attach(100, JobId(1), subscriber(), 10, 4), SubscriberCatchUp::State);
    assert_eq!(drain(&mut all, 100), [(11, 0, 10)], "all of before is durable");
    all.on_record(JobId(1), 11, &record(11));
    assert_eq!(drain(&mut all, 100), []);
    all.on_durable(JobId(1), 11);
    assert_eq!(drain(&mut all, 100), [(11, 1, 11)]);
    assert_eq!(all.attach(101, JobId(1), subscriber(), 11, 9), SubscriberCatchUp::State);
    assert_eq!(all.attach(102, JobId(1), subscriber(), 11, 10), SubscriberCatchUp::Records);
}

/// Otherwise the subscriber would be asked to merge before it knows the results.
#[test]
fn subscriber_is_behind_until_its_state_is_durable() {
    let mut all = SubscriberRegistry::default();
    let mut back = subscriber();
    back.ready_at = 7;
    assert_eq!(all.attach(100, JobId(1), back, 10, 4), SubscriberCatchUp::State);
    assert!(all.is_behind(100, JobId(1), 6) && !all.is_behind(100, JobId(1), 7));
}

#[test]
fn stalled_subscriber_has_bounded_backlog_and_gets_state() {
    let mut all = SubscriberRegistry::default();
    all.attach(100, JobId(1), subscriber(), 0, 0);
    let mut seq = 0;
    while !all.get_mut(100, JobId(1)).unwrap().needs_full_state {
        seq += 1;
        all.on_record(JobId(1), seq, &record(seq));
        assert!(all.get_mut(100, JobId(1)).unwrap().backlog_bytes <= BACKLOG_BYTES_MAX + 1000);
        assert!(seq < 1_000_000);
    }
    assert!(all.is_behind(100, JobId(1), seq));
    assert_eq!(drain(&mut all, 100), []);
    all.on_record(JobId(1), seq + 1, &record(1));
    assert!(all.get_mut(100, JobId(1)).unwrap().backlog.is_empty());
    all.get_mut(100, JobId(1)).unwrap().on_state_sent(seq + 1, 0);
    all.on_record(JobId(1), seq + 2, &record(2));
    all.on_durable(JobId(1), seq + 2);
    assert_eq!(drain(&mut all, 100), [(seq + 2, 1, seq + 2)]);
    let history = &all.jobs[&JobId(1)];
    assert!(history.history.len() <= DECISION_HISTORY_MAX && history.history_bytes <= HISTORY_BYTES_MAX);
}

#[test]
fn credit_is_limited_to_records_sent() {
    let mut all = SubscriberRegistry::default();
    all.attach(100, JobId(1), subscriber(), 0, 0);
    let sent_of =
        |all: &mut SubscriberRegistry| -> u64 { drain(all, 100).iter().map(|(_, n, _)| *n as u64).sum() };
    let (mut seq, mut sent) = (0, 0);
    for _ in 0..UNACKNOWLEDGED_DECISIONS_MAX + 10 {
        seq += 1;
        all.on_record(JobId(1), seq, &record(seq));
        all.on_durable(JobId(1), seq);
        if seq % 1000 == 0 {
            sent += sent_of(&mut all);
        }
    }
    sent += sent_of(&mut all);
    assert_eq!(sent, UNACKNOWLEDGED_DECISIONS_MAX);
    all.on_ack(100, JobId(1), u64::MAX);
    assert_eq!(sent_of(&mut all), 10);
    assert!(all.get_mut(100, JobId(1)).unwrap().has_credit());
}

#[test]
fn merge_moves_to_next_authorized_subscriber_on_disconnect() {
    let mut all = SubscriberRegistry::default();
    all.attach(99, JobId(1), JobSubscriber::new(UUID, false, 0), 0, 0);
    all.request_merge(JobId(1));
    assert_eq!(all.assign_merger(JobId(1)), None, "the operator does not merge a user's results");
    assert_eq!(all.attached_count(JobId(1)), 0, "so nothing may wait for the operator");
    all.attach(100, JobId(1), subscriber(), 0, 0);
    all.attach(101, JobId(1), subscriber(), 0, 0);
    assert_eq!(all.assign_merger(JobId(1)), Some((100, UUID)));
    assert_eq!(all.assign_merger(JobId(1)), None, "once");
    assert!(!all.finish_merge(101, JobId(1)));
    assert_eq!(all.remove_connection(100), [(JobId(1), true)]);
    assert_eq!(all.assign_merger(JobId(1)), Some((101, UUID)));
    assert!(all.finish_merge(101, JobId(1)) && !all.finish_merge(101, JobId(1)));
}
