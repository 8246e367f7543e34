//! Tests the rows of the tables in docs/design/failover-states.md.

use super::*;

const S: u64 = 1_000_000_000;
const TIMING: Timing = Timing { takeover_ns: 3 * S };

fn at(epoch: u32, record: u64) -> Position {
    Position { epoch, record }
}

fn head(term: Term) -> Head {
    Head {
        cluster: [1; 16],
        member: "a".into(),
        run: 1,
        commits: 9,
        end: Point { at: at(5, 100), bytes: 1000, tick: 50 * S },
        term,
        takeover_ns: 3 * S,
        deaf: vec!["c".into()],
    }
}

fn own(at: Position, is_member: bool) -> Own {
    Own { cluster: [1; 16], at, run: 1, is_member }
}

fn standby() -> Standby {
    Standby::new("b".into(), 2, TIMING)
}

#[test]
fn the_first_look_at_the_head() {
    let released = |to: &str| Some(head(Term::Released { to: to.into() }));
    let (held, ended) = (Some(head(Term::Held)), Some(head(Term::Ended)));
    let foreign = |term| Some(Head { cluster: [2; 16], ..head(term) });
    for (head, own, step) in [
        (None, own(at(5, 100), false), Step::Claim),
        (None, own(at(5, 100), true), Step::Stop(Fault::NoLog)),
        (ended.clone(), own(at(5, 100), false), Step::Claim),
        (ended.clone(), own(at(5, 99), false), Step::Stop(Fault::Ended("a".into()))),
        (ended, own(at(5, 100), true), Step::Stop(Fault::Ended("a".into()))),
        (foreign(Term::Ended), own(at(1, 1), false), Step::Claim),
        (foreign(Term::Held), own(at(5, 100), false), Step::Stop(Fault::OtherCluster)),
        (held.clone(), own(at(5, 101), true), Step::Stop(Fault::Ahead)),
        (held.clone(), own(at(6, 90), false), Step::Stop(Fault::Ahead)),
        (held.clone(), own(at(4, 100), true), Step::Stop(Fault::Diverged)),
        (held.clone(), Own { run: 7, ..own(at(5, 100), true) }, Step::Stop(Fault::Diverged)),
        (held.clone(), Own { run: 0, ..own(at(5, 100), true) }, Step::Wait),
        (held.clone(), own(at(4, 90), true), Step::Read),
        (held, own(at(5, 100), true), Step::Wait),
        (released(""), own(at(5, 100), true), Step::Claim),
        (released("b"), own(at(5, 100), true), Step::Claim),
        (released("b"), own(at(5, 99), true), Step::Read),
        (released("c"), own(at(5, 100), true), Step::Wait),
    ] {
        assert_eq!(standby().on_head(7 * S, head.as_ref(), own), step, "{head:?} {own:?}");
    }
}

#[test]
fn a_head_must_stand_still_for_the_longer_takeover_time() {
    let (mut it, own) = (standby(), own(at(5, 100), true));
    let first = head(Term::Held);
    let slow = Head { takeover_ns: 5 * S, ..first.after(0, 0, 0) };
    for (now, head, step) in [
        (S, &first, Step::Wait),
        (4 * S - 1, &first, Step::Wait),
        (4 * S, &first, Step::Claim),
        (4 * S, &slow, Step::Wait),
        (8 * S, &slow, Step::Wait),
        (9 * S, &slow, Step::Claim),
    ] {
        assert_eq!(it.on_head(now, Some(head), own), step, "{now}");
    }
    assert_eq!(it.tick_min(9 * S), 55 * S);
    let claim = it.claim(own, 1000, 56 * S).unwrap();
    assert_eq!((claim.end.at, claim.end.bytes, claim.deaf), (at(6, 101), 1000, first.deaf));
    assert_eq!(standby().claim(own, 1000, 0).unwrap().end.at, at(1000, 101));
    assert_eq!(standby().claim(Own { at: at(u32::MAX, 1), ..own }, 0, 0), None);
}

#[test]
fn a_leader_with_its_own_name_is_found_by_its_second_commit() {
    let (mut it, own) = (standby(), own(at(5, 100), true));
    let mut head = Head { member: "b".into(), ..head(Term::Held) };
    for step in [Step::Wait, Step::Wait, Step::Stop(Fault::SameName)] {
        assert_eq!(it.on_head(S, Some(&head), own), step);
        head = head.after(0, 0, 0);
    }
}

#[test]
fn an_entry_must_continue_the_journal() {
    let span =
        |before, end| Span { before, before_run: 1, end: Point { at: end, ..Point::default() }, run: 1 };
    let (inside, opening) = (span(at(5, 10), at(5, 20)), span(at(5, 20), at(6, 21)));
    for (position, entry, overlap) in [
        (at(5, 10), inside, Ok(0)),
        (at(5, 13), inside, Ok(3)),
        (at(5, 20), opening, Ok(0)),
        (at(5, 13), Span { run: 7, ..inside }, Err(Fault::Diverged)),
        (at(5, 20), Span { before_run: 7, ..opening }, Err(Fault::Diverged)),
        (at(5, 20), Span { before_run: 0, ..opening }, Ok(0)),
        (at(5, 9), inside, Err(Fault::Gap)),
        (at(4, 13), inside, Err(Fault::Diverged)),
        (at(4, 20), opening, Err(Fault::Diverged)),
        (at(5, 20), inside, Err(Fault::Diverged)),
    ] {
        assert_eq!(Standby::overlap(own(position, true), entry), overlap, "{position:?} {entry:?}");
    }
}

#[test]
fn the_lease_counts_from_the_first_try() {
    let mut lease = Lease::new(TIMING, 10 * S);
    assert_eq!(
        (lease.holds(12 * S - 1), lease.holds(12 * S), lease.beat_due()),
        (true, false, 10 * S + S / 2)
    );
    lease.on_confirmed(11 * S);
    assert_eq!((lease.holds(12 * S), lease.holds(13 * S)), (true, false));
}

#[test]
fn each_deaf_member_tries_once() {
    let mut hearing = Hearing::default();
    let mut count = |now, counts, deaf: &[&str]| {
        let deaf: Vec<String> = deaf.iter().map(|it| (*it).into()).collect();
        hearing.on_count(now, TIMING, counts, &deaf, ["b", "c"].into_iter())
    };
    assert_eq!(count(0, (0, 0), &["b"]), Verdict::Stay);
    assert_eq!(count(0, (2, 2), &["b"]), Verdict::Forgive);
    assert_eq!(count(S, (1, 2), &["b"]), Verdict::Stay);
    assert_eq!(count(2 * S, (1, 2), &["b"]), Verdict::HandOver("c".into()));
    assert_eq!(count(600 * S, (1, 2), &["b", "c"]), Verdict::Stay);
    assert_eq!(count(601 * S, (1, 2), &["b", "c"]), Verdict::Forgive);
}

fn report(member: &str, record: u64, tick_s: u64) -> Report {
    let has = Point { at: at(5, record), bytes: 10 * record, tick: tick_s * S };
    Report {
        member: member.into(),
        has,
        seen: has.tick,
        version: String::new(),
        settings: 0,
        host: Default::default(),
    }
}

#[test]
fn the_log_is_kept_for_all_but_a_third_copy() {
    let limits = Limits { step: 100, kept: 300, lag: 800 };
    let steps = [report("", 30, 0).has, report("", 95, 0).has];
    let retained = |records: &[u64], steps: &[Point]| {
        let standbys = records.iter().zip(["b", "c"]).map(|(record, name)| report(name, *record, 0));
        let reports: Vec<_> = standbys.chain([report("a", 0, 0)]).collect();
        let it = retain(limits, &head(Term::Held), &reports, steps);
        (it.steps.len(), it.delete, it.blocked_by)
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
fn members_are_judged_by_the_leaders_clock() {
    let slow = Report { seen: 50 * S, ..report("d", 60, 30) };
    let other = Report { settings: 7, ..report("b", 100, 50) };
    let rows = members(
        &head(Term::Held),
        &[slow, report("e", 10, 1), report("c", 99, 49), other, report("a", 90, 45)],
    );
    let shown: Vec<_> =
        rows.iter().map(|it| (&*it.name, it.role(), it.behind, it.lag_ms, it.settings())).collect();
    let expected = [
        ("a", "leader", 0, 0, "same"),
        ("b", "standby", 0, 0, "differs"),
        ("c", "standby", 1, 1000, "same"),
        ("d", "standby", 40, 20_000, "same"),
        ("e", "lost", 90, 49_000, "same"),
    ];
    assert_eq!(shown, expected);
    assert_eq!(successors(&rows, TIMING).iter().map(|it| &*it.name).collect::<Vec<_>>(), ["c", "b"]);
}

#[test]
fn a_full_leader_goes_only_to_a_standby_that_is_known_to_have_space() {
    let next = |used: [u8; 2]| {
        let mut reports = [report("b", 100, 50), report("c", 100, 50)];
        reports.iter_mut().zip(used).for_each(|(report, used)| report.host.state_percent = used);
        with_space(&members(&head(Term::Held), &reports), TIMING).map(|it| it.name.clone())
    };
    assert_eq!([next([96, 95]), next([0, 100])], [Some("c".to_owned()), None]);
}
