use super::*;

const RULES: ProviderRules = ProviderRules {
    cores: 8,
    memory_bytes: 1000,
    time_ns: 3600 * SECOND_NS,
    nodes_per_job: 2,
    nodes_max: 5,
    pending_max: 1,
    wait_ns: 0,
    idle_ns: 100 * SECOND_NS,
};
const BUSY: LoanUsage = LoanUsage { connected: 2, busy: 2, done: 0 };
const IDLE: LoanUsage = LoanUsage { busy: 0, ..BUSY };

fn subtasks(pieces: u64) -> ProviderJobDemand {
    ProviderJobDemand { pieces, cores: 1, ..ProviderJobDemand::default() }
}

fn decide(
    provider: &mut ProviderPlanner,
    now_s: u64,
    demands: &[ProviderJobDemand],
) -> Option<ProviderOrder> {
    let wanted: Vec<ProviderNodeDemand> =
        demands.iter().filter_map(|demand| RULES.nodes_for_demand(demand).ok()).collect();
    provider.next_order(now_s * SECOND_NS, &wanted)
}

fn list(phase: LoanPhase, left_s: u64) -> BTreeMap<u64, LoanListing> {
    [(1, LoanListing { phase, nodes: 2, left_ns: Some(left_s * SECOND_NS), state_text: String::new() })]
        .into()
}

/// A provider that has loan 1, of two nodes.
fn provider_with_loan(usage: LoanUsage) -> ProviderPlanner {
    let mut provider = ProviderPlanner::new(RULES);
    provider.on_submitted(0, 1, 2);
    provider.on_loan_usage(0, |_| usage);
    provider
}

fn submit(nodes: u32) -> Option<ProviderOrder> {
    Some(ProviderOrder::Submit { nodes })
}

#[test]
fn provider_requests_only_nodes_that_fit_waiting_jobs() {
    for (demands, order) in [
        (vec![], None),
        (vec![subtasks(1); 8], submit(1)),
        (vec![subtasks(1); 9], submit(2)),
        (vec![ProviderJobDemand { is_exclusive: true, ..subtasks(1) }; 2], submit(2)),
        (vec![subtasks(u64::MAX)], submit(2)),
        (vec![ProviderJobDemand { nodes_max: Some(1), ..subtasks(99) }], submit(1)),
        (vec![ProviderJobDemand { mem_bytes: 600, ..subtasks(2) }], submit(2)),
        (vec![ProviderJobDemand { pieces_min: 25, ..subtasks(25) }], submit(4)),
        (vec![ProviderJobDemand { nodes_min: 3, ..subtasks(3) }], submit(3)),
        (vec![ProviderJobDemand { pieces_min: 41, ..subtasks(41) }], None),
        (vec![ProviderJobDemand { cores: 9, ..subtasks(1) }], None),
        (vec![ProviderJobDemand { mem_bytes: 1001, ..subtasks(1) }], None),
        (vec![ProviderJobDemand { time_ns: 3600 * SECOND_NS, ..subtasks(1) }], None),
    ] {
        assert_eq!(decide(&mut ProviderPlanner::new(RULES), 0, &demands), order, "{demands:?}");
    }
}

#[test]
fn short_wait_requests_no_nodes() {
    let mut provider = ProviderPlanner::new(ProviderRules { wait_ns: 30 * SECOND_NS, ..RULES });
    let orders = [(0, 1), (20, 0), (25, 1), (54, 1), (55, 1)]
        .map(|(s, jobs)| decide(&mut provider, s, &vec![subtasks(1); jobs]));
    assert_eq!(orders, [None, None, None, None, submit(1)]);
}

#[test]
fn provider_respects_pending_max_and_nodes_max() {
    let mut provider = ProviderPlanner::new(RULES);
    for (id, nodes) in [(1, 2), (2, 2), (3, 1)] {
        assert_eq!(decide(&mut provider, 0, &[subtasks(999)]), submit(nodes));
        provider.on_submitted(0, id, nodes);
        assert_eq!(decide(&mut provider, 0, &[subtasks(999)]), None);
        provider.on_loan_usage(0, |_| BUSY);
    }
    assert_eq!(decide(&mut provider, 0, &[subtasks(999)]), None);
    assert!(provider.no_request_reason().contains("nodes_max") && !provider.can_supply_nodes());
}

#[test]
fn idle_nodes_count_only_with_enough_time_left() {
    for (left_s, order) in [(600, None), (599, submit(1))] {
        let mut provider = provider_with_loan(IDLE);
        provider.on_loans_listed(0, list(LoanPhase::Running, left_s));
        assert_eq!(
            decide(&mut provider, 0, &[ProviderJobDemand { time_ns: 600 * SECOND_NS, ..subtasks(1) }]),
            order
        );
    }
}

#[test]
fn unneeded_request_is_cancelled_until_unlisted() {
    let mut provider = provider_with_loan(LoanUsage::default());
    for _ in 0..2 {
        assert_eq!(
            [0, 0].map(|s| decide(&mut provider, s, &[])),
            [Some(ProviderOrder::Cancel { loan: 1 }), None]
        );
        provider.on_loans_listed(0, list(LoanPhase::Pending, 0));
    }
    provider.on_loans_listed(0, BTreeMap::new());
    assert!(provider.loans().is_empty() && provider.can_supply_nodes());
}

#[test]
fn idle_loaned_nodes_are_returned() {
    let mut provider = provider_with_loan(IDLE);
    provider.on_loan_usage(50 * SECOND_NS, |_| LoanUsage { done: 1, ..IDLE });
    assert_eq!(
        [149, 150].map(|s| decide(&mut provider, s, &[])),
        [None, Some(ProviderOrder::Cancel { loan: 1 })]
    );
}

#[test]
fn unused_loan_counts_as_failure() {
    for (usage, after_s) in [(IDLE, 100), (LoanUsage::default(), 300)] {
        let mut provider = provider_with_loan(usage);
        provider.on_loans_listed(0, list(LoanPhase::Running, 3600));
        let orders = [0, after_s - 1, after_s, after_s + 59, after_s + 60]
            .map(|s| decide(&mut provider, s, &[subtasks(1)]));
        assert_eq!(orders, [None, None, Some(ProviderOrder::Cancel { loan: 1 }), None, submit(1)]);
    }
}

#[test]
fn provider_backs_off_only_after_real_failures() {
    for (usage, end, pauses) in [
        (BUSY, BTreeMap::new(), false),
        (BUSY, list(LoanPhase::Ended, 0), false),
        (BUSY, list(LoanPhase::Failed, 0), true),
        (LoanUsage::default(), list(LoanPhase::Preempted, 0), false),
        (LoanUsage::default(), BTreeMap::new(), true),
    ] {
        let mut provider = provider_with_loan(usage);
        provider.on_loans_listed(0, end.clone());
        assert_eq!(
            (provider.remaining_nodes(), decide(&mut provider, 1, &[subtasks(1)]).is_none()),
            (5, pauses),
            "{end:?}"
        );
    }
}

#[test]
fn provider_backoff_doubles() {
    let mut provider = ProviderPlanner::new(RULES);
    let is_asked = |s: &u64| {
        decide(&mut provider, *s, &[subtasks(1)])
            .inspect(|_| provider.on_failed(s * SECOND_NS, String::new()))
            .is_some()
    };
    assert_eq!((0..1000).filter(is_asked).collect::<Vec<_>>(), [0, 60, 180, 420, 900]);
}
