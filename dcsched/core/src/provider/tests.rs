use super::*;

const RULES: Rules = Rules {
    cores: 8,
    memory_bytes: 1000,
    time_ns: 3600 * S,
    nodes_per_job: 2,
    nodes_max: 5,
    pending_max: 1,
    wait_ns: 0,
    idle_ns: 100 * S,
};
const BUSY: Usage = Usage { connected: 2, busy: 2, done: 0 };
const IDLE: Usage = Usage { busy: 0, ..BUSY };

fn subtasks(pieces: u64) -> Demand {
    Demand { pieces, cores: 1, ..Demand::default() }
}

fn decide(provider: &mut Provider, now_s: u64, demands: &[Demand]) -> Option<Order> {
    let wanted: Vec<Fit> = demands.iter().filter_map(|demand| RULES.fit(demand).ok()).collect();
    provider.decide(now_s * S, &wanted)
}

fn list(phase: Phase, left_s: u64) -> BTreeMap<u64, Listed> {
    [(1, Listed { phase, nodes: 2, left_ns: Some(left_s * S), words: String::new() })].into()
}

/// A provider that has loan 1, of two nodes.
fn lent(usage: Usage) -> Provider {
    let mut provider = Provider::new(RULES);
    provider.on_submitted(0, 1, 2);
    provider.on_usage(0, |_| usage);
    provider
}

fn submit(nodes: u32) -> Option<Order> {
    Some(Order::Submit { nodes })
}

#[test]
fn only_nodes_that_can_run_the_waiting_jobs_are_asked_for() {
    for (demands, order) in [
        (vec![], None),
        (vec![subtasks(1); 8], submit(1)),
        (vec![subtasks(1); 9], submit(2)),
        (vec![Demand { is_exclusive: true, ..subtasks(1) }; 2], submit(2)),
        (vec![subtasks(u64::MAX)], submit(2)),
        (vec![Demand { nodes_max: Some(1), ..subtasks(99) }], submit(1)),
        (vec![Demand { mem_bytes: 600, ..subtasks(2) }], submit(2)),
        (vec![Demand { pieces_min: 25, ..subtasks(25) }], submit(4)),
        (vec![Demand { nodes_min: 3, ..subtasks(3) }], submit(3)),
        (vec![Demand { pieces_min: 41, ..subtasks(41) }], None),
        (vec![Demand { cores: 9, ..subtasks(1) }], None),
        (vec![Demand { mem_bytes: 1001, ..subtasks(1) }], None),
        (vec![Demand { time_ns: 3600 * S, ..subtasks(1) }], None),
    ] {
        assert_eq!(decide(&mut Provider::new(RULES), 0, &demands), order, "{demands:?}");
    }
}

#[test]
fn a_short_wait_asks_for_nothing() {
    let mut provider = Provider::new(Rules { wait_ns: 30 * S, ..RULES });
    let orders = [(0, 1), (20, 0), (25, 1), (54, 1), (55, 1)]
        .map(|(s, jobs)| decide(&mut provider, s, &vec![subtasks(1); jobs]));
    assert_eq!(orders, [None, None, None, None, submit(1)]);
}

#[test]
fn one_request_is_pending_and_nodes_are_limited() {
    let mut provider = Provider::new(RULES);
    for (id, nodes) in [(1, 2), (2, 2), (3, 1)] {
        assert_eq!(decide(&mut provider, 0, &[subtasks(999)]), submit(nodes));
        provider.on_submitted(0, id, nodes);
        assert_eq!(decide(&mut provider, 0, &[subtasks(999)]), None);
        provider.on_usage(0, |_| BUSY);
    }
    assert_eq!(decide(&mut provider, 0, &[subtasks(999)]), None);
    assert!(provider.reason().contains("nodes_max") && !provider.is_open());
}

#[test]
fn free_nodes_count_only_with_enough_time() {
    for (left_s, order) in [(600, None), (599, submit(1))] {
        let mut provider = lent(IDLE);
        provider.on_listed(0, list(Phase::Running, left_s));
        assert_eq!(decide(&mut provider, 0, &[Demand { time_ns: 600 * S, ..subtasks(1) }]), order);
    }
}

#[test]
fn an_unneeded_request_is_cancelled_until_it_is_gone() {
    let mut provider = lent(Usage::default());
    for _ in 0..2 {
        assert_eq!([0, 0].map(|s| decide(&mut provider, s, &[])), [Some(Order::Cancel { loan: 1 }), None]);
        provider.on_listed(0, list(Phase::Pending, 0));
    }
    provider.on_listed(0, BTreeMap::new());
    assert!(provider.loans().is_empty() && provider.is_open());
}

#[test]
fn idle_nodes_are_given_back() {
    let mut provider = lent(IDLE);
    provider.on_usage(50 * S, |_| Usage { done: 1, ..IDLE });
    assert_eq!([149, 150].map(|s| decide(&mut provider, s, &[])), [None, Some(Order::Cancel { loan: 1 })]);
}

#[test]
fn useless_nodes_are_a_failure() {
    for (usage, after_s) in [(IDLE, 100), (Usage::default(), 300)] {
        let mut provider = lent(usage);
        provider.on_listed(0, list(Phase::Running, 3600));
        let orders = [0, after_s - 1, after_s, after_s + 59, after_s + 60]
            .map(|s| decide(&mut provider, s, &[subtasks(1)]));
        assert_eq!(orders, [None, None, Some(Order::Cancel { loan: 1 }), None, submit(1)]);
    }
}

#[test]
fn only_real_failures_pause() {
    for (usage, end, pauses) in [
        (BUSY, BTreeMap::new(), false),
        (BUSY, list(Phase::Ended, 0), false),
        (BUSY, list(Phase::Failed, 0), true),
        (Usage::default(), list(Phase::Preempted, 0), false),
        (Usage::default(), BTreeMap::new(), true),
    ] {
        let mut provider = lent(usage);
        provider.on_listed(0, end.clone());
        assert_eq!(
            (provider.room(), decide(&mut provider, 1, &[subtasks(1)]).is_none()),
            (5, pauses),
            "{end:?}"
        );
    }
}

#[test]
fn pauses_double() {
    let mut provider = Provider::new(RULES);
    let is_asked = |s: &u64| {
        decide(&mut provider, *s, &[subtasks(1)])
            .inspect(|_| provider.on_failed(s * S, String::new()))
            .is_some()
    };
    assert_eq!((0..1000).filter(is_asked).collect::<Vec<_>>(), [0, 60, 180, 420, 900]);
}
