//! Tests the rows of the tables in docs/design/failover-states.md.

use super::*;

const SECOND_NS: u64 = 1_000_000_000;
const TIMING: FailoverTiming = FailoverTiming { takeover_ns: 3 * SECOND_NS };

fn at(epoch: u32, record: u64) -> JournalPosition {
    JournalPosition { epoch, record }
}

fn head(term: LeaderTerm) -> LogHead {
    LogHead {
        cluster: [1; 16],
        member: "a".into(),
        run_id: 1,
        commits: 9,
        end: LogPoint { position: at(5, 100), bytes: 1000, tick: 50 * SECOND_NS },
        term,
        takeover_ns: 3 * SECOND_NS,
        isolated_members: vec!["c".into()],
    }
}

fn own(position: JournalPosition, is_member: bool) -> LocalJournalState {
    LocalJournalState { cluster: [1; 16], position, run_id: 1, is_member }
}

fn standby() -> Standby {
    Standby::new("b".into(), 2, TIMING)
}

#[test]
fn standby_step_after_first_read_of_log_head() {
    let released = |to: &str| Some(head(LeaderTerm::Released { to: to.into() }));
    let (held, ended) = (Some(head(LeaderTerm::Held)), Some(head(LeaderTerm::Ended)));
    let foreign = |term| Some(LogHead { cluster: [2; 16], ..head(term) });
    for (head, own, step) in [
        (None, own(at(5, 100), false), StandbyStep::Claim),
        (None, own(at(5, 100), true), StandbyStep::Stop(StandbyFault::NoLog)),
        (ended.clone(), own(at(5, 100), false), StandbyStep::Claim),
        (ended.clone(), own(at(5, 99), false), StandbyStep::Stop(StandbyFault::Ended("a".into()))),
        (ended, own(at(5, 100), true), StandbyStep::Stop(StandbyFault::Ended("a".into()))),
        (foreign(LeaderTerm::Ended), own(at(1, 1), false), StandbyStep::Claim),
        (foreign(LeaderTerm::Held), own(at(5, 100), false), StandbyStep::Stop(StandbyFault::OtherCluster)),
        (held.clone(), own(at(5, 101), true), StandbyStep::Stop(StandbyFault::Ahead)),
        (held.clone(), own(at(6, 90), false), StandbyStep::Stop(StandbyFault::Ahead)),
        (held.clone(), own(at(4, 100), true), StandbyStep::Stop(StandbyFault::Diverged)),
        (
            held.clone(),
            LocalJournalState { run_id: 7, ..own(at(5, 100), true) },
            StandbyStep::Stop(StandbyFault::Diverged),
        ),
        (held.clone(), LocalJournalState { run_id: 0, ..own(at(5, 100), true) }, StandbyStep::Wait),
        (held.clone(), own(at(4, 90), true), StandbyStep::Read),
        (held, own(at(5, 100), true), StandbyStep::Wait),
        (released(""), own(at(5, 100), true), StandbyStep::Claim),
        (released("b"), own(at(5, 100), true), StandbyStep::Claim),
        (released("b"), own(at(5, 99), true), StandbyStep::Read),
        (released("c"), own(at(5, 100), true), StandbyStep::Wait),
    ] {
        assert_eq!(standby().on_log_head(7 * SECOND_NS, head.as_ref(), own), step, "{head:?} {own:?}");
    }
}

#[test]
fn standby_waits_for_longer_of_both_takeover_times() {
    let (mut it, own) = (standby(), own(at(5, 100), true));
    let first = head(LeaderTerm::Held);
    let slow = LogHead { takeover_ns: 5 * SECOND_NS, ..first.after_commit(0, 0, 0) };
    for (now, head, step) in [
        (SECOND_NS, &first, StandbyStep::Wait),
        (4 * SECOND_NS - 1, &first, StandbyStep::Wait),
        (4 * SECOND_NS, &first, StandbyStep::Claim),
        (4 * SECOND_NS, &slow, StandbyStep::Wait),
        (8 * SECOND_NS, &slow, StandbyStep::Wait),
        (9 * SECOND_NS, &slow, StandbyStep::Claim),
    ] {
        assert_eq!(it.on_log_head(now, Some(head), own), step, "{now}");
    }
    assert_eq!(it.current_tick_min(9 * SECOND_NS), 55 * SECOND_NS);
    let claim = it.claim_leadership(own, 1000, 56 * SECOND_NS).unwrap();
    assert_eq!(
        (claim.end.position, claim.end.bytes, claim.isolated_members),
        (at(6, 101), 1000, first.isolated_members)
    );
    assert_eq!(standby().claim_leadership(own, 1000, 0).unwrap().end.position, at(1000, 101));
    assert_eq!(
        standby().claim_leadership(LocalJournalState { position: at(u32::MAX, 1), ..own }, 0, 0),
        None
    );
}

#[test]
fn duplicate_member_name_is_detected_at_second_commit() {
    let (mut it, own) = (standby(), own(at(5, 100), true));
    let mut head = LogHead { member: "b".into(), ..head(LeaderTerm::Held) };
    for step in [StandbyStep::Wait, StandbyStep::Wait, StandbyStep::Stop(StandbyFault::SameName)] {
        assert_eq!(it.on_log_head(SECOND_NS, Some(&head), own), step);
        head = head.after_commit(0, 0, 0);
    }
}

#[test]
fn log_entry_must_continue_local_journal() {
    let span = |before, end| CommitSpan {
        before,
        before_run_id: 1,
        end: LogPoint { position: end, ..LogPoint::default() },
        run_id: 1,
    };
    let (inside, opening) = (span(at(5, 10), at(5, 20)), span(at(5, 20), at(6, 21)));
    for (position, entry, overlap) in [
        (at(5, 10), inside, Ok(0)),
        (at(5, 13), inside, Ok(3)),
        (at(5, 20), opening, Ok(0)),
        (at(5, 13), CommitSpan { run_id: 7, ..inside }, Err(StandbyFault::Diverged)),
        (at(5, 20), CommitSpan { before_run_id: 7, ..opening }, Err(StandbyFault::Diverged)),
        (at(5, 20), CommitSpan { before_run_id: 0, ..opening }, Ok(0)),
        (at(5, 9), inside, Err(StandbyFault::Gap)),
        (at(4, 13), inside, Err(StandbyFault::Diverged)),
        (at(4, 20), opening, Err(StandbyFault::Diverged)),
        (at(5, 20), inside, Err(StandbyFault::Diverged)),
    ] {
        assert_eq!(
            Standby::records_already_applied(own(position, true), entry),
            overlap,
            "{position:?} {entry:?}"
        );
    }
}

#[test]
fn leader_lease_counts_from_first_commit_try() {
    let mut lease = LeaderLease::new(TIMING, 10 * SECOND_NS);
    assert_eq!(
        (lease.is_valid(12 * SECOND_NS - 1), lease.is_valid(12 * SECOND_NS), lease.next_heartbeat()),
        (true, false, 10 * SECOND_NS + SECOND_NS / 2)
    );
    lease.on_commit_confirmed(11 * SECOND_NS);
    assert_eq!((lease.is_valid(12 * SECOND_NS), lease.is_valid(13 * SECOND_NS)), (true, false));
}

#[test]
fn each_isolated_member_leads_once() {
    let mut detector = IsolationDetector::default();
    let mut count = |now, counts, isolated: &[&str]| {
        let isolated: Vec<String> = isolated.iter().map(|it| (*it).into()).collect();
        detector.on_node_counts(now, TIMING, counts, &isolated, ["b", "c"].into_iter())
    };
    assert_eq!(count(0, (0, 0), &["b"]), IsolationVerdict::Stay);
    assert_eq!(count(0, (2, 2), &["b"]), IsolationVerdict::ClearIsolated);
    assert_eq!(count(SECOND_NS, (1, 2), &["b"]), IsolationVerdict::Stay);
    assert_eq!(count(2 * SECOND_NS, (1, 2), &["b"]), IsolationVerdict::HandOver("c".into()));
    assert_eq!(count(600 * SECOND_NS, (1, 2), &["b", "c"]), IsolationVerdict::Stay);
    assert_eq!(count(601 * SECOND_NS, (1, 2), &["b", "c"]), IsolationVerdict::ClearIsolated);
}

fn report(member: &str, record: u64, tick_s: u64) -> FailoverMemberReport {
    let journal_end = LogPoint { position: at(5, record), bytes: 10 * record, tick: tick_s * SECOND_NS };
    FailoverMemberReport {
        member: member.into(),
        journal_end,
        last_seen_tick: journal_end.tick,
        version: String::new(),
        settings_digest: 0,
        host: Default::default(),
    }
}

#[test]
fn log_is_retained_for_lagging_standby_unless_another_is_current() {
    let limits = LogRetentionLimits { step_bytes: 100, retained_bytes_min: 300, lag_bytes_max: 800 };
    let steps = [report("", 30, 0).journal_end, report("", 95, 0).journal_end];
    let retained = |records: &[u64], steps: &[LogPoint]| {
        let standbys = records.iter().zip(["b", "c"]).map(|(record, name)| report(name, *record, 0));
        let reports: Vec<_> = standbys.chain([report("a", 0, 0)]).collect();
        let it = plan_log_retention(limits, &head(LeaderTerm::Held), &reports, steps);
        (it.steps.len(), it.delete_through, it.blocked_by)
    };
    assert_eq!(retained(&[], &[]), (1, None, None));
    assert_eq!(retained(&[], &steps), (1, Some(30), None));
    assert_eq!(retained(&[100, 100], &steps[1..]), (1, None, None));
    assert_eq!(retained(&[100, 30], &steps), (1, Some(30), None));
    assert_eq!(retained(&[100, 29], &steps), (2, None, None));
    assert_eq!(retained(&[100, 19], &steps), (1, Some(30), None));
    assert_eq!(retained(&[19, 5], &steps), (2, None, Some("b".into())));
}

#[test]
fn member_lag_is_measured_by_leader_clock() {
    let slow = FailoverMemberReport { last_seen_tick: 50 * SECOND_NS, ..report("d", 60, 30) };
    let other = FailoverMemberReport { settings_digest: 7, ..report("b", 100, 50) };
    let rows = member_statuses(
        &head(LeaderTerm::Held),
        &[slow, report("e", 10, 1), report("c", 99, 49), other, report("a", 90, 45)],
    );
    let shown: Vec<_> = rows
        .iter()
        .map(|it| (&*it.name, it.role(), it.records_behind, it.lag_ms, it.settings_label()))
        .collect();
    let expected = [
        ("a", "leader", 0, 0, "same"),
        ("b", "standby", 0, 0, "differs"),
        ("c", "standby", 1, 1000, "same"),
        ("d", "standby", 40, 20_000, "same"),
        ("e", "lost", 90, 49_000, "same"),
    ];
    assert_eq!(shown, expected);
    assert_eq!(ready_successors(&rows, TIMING).iter().map(|it| &*it.name).collect::<Vec<_>>(), ["c", "b"]);
}

#[test]
fn full_leader_hands_over_only_to_standby_with_space() {
    let next = |used: [u8; 2]| {
        let mut reports = [report("b", 100, 50), report("c", 100, 50)];
        reports.iter_mut().zip(used).for_each(|(report, used)| report.host.state_percent = used);
        successor_with_disk_space(&member_statuses(&head(LeaderTerm::Held), &reports), TIMING)
            .map(|it| it.name.clone())
    };
    assert_eq!([next([96, 95]), next([0, 100])], [Some("c".to_owned()), None]);
}
