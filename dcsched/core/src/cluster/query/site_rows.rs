//! The rows of the lists that users see: queues, fair shares, budgets and QOS.

use crate::cluster::planning::demand::queue_nodes::nodes_in_queue;
use crate::cluster::planning::priority::stopped_queues::queue_state;
use crate::cluster::planning::rules::blocking::time_until;
use crate::cluster::planning::rules::licenses::license_rows;
use dc_model::cluster::{
    AccountUsage, BudgetRow, LimitResource, LimitTable, QosRow, QueueRow, QueueRulesRow, ShareRow, SiteStatus,
};
use dcsched_fit::ShapeRules;
use dcsched_policy::{JobGroup, display_duration};
use dcsched_state::Tables;

fn whole_hours(minutes: u64) -> u64 {
    minutes.div_ceil(60)
}

#[must_use]
pub fn queue_rows(tables: &Tables) -> Vec<QueueRow> {
    let index = &tables.queue_index;
    let mut rows = Vec::new();
    for (at, queue) in index.policy().queues.iter().enumerate() {
        let nodes = nodes_in_queue(tables, at);
        let counter = index.limits().of_group(JobGroup::Queue(at));
        rows.push(QueueRow {
            name: queue.name.clone(),
            nodes: nodes.map(|node| tables.node_name(node).to_owned()).collect(),
            priority: queue.priority,
            opens_ms: time_until(tables, index.calendar().queue_opens_at(at, index.now())).ms,
            time_default_ms: queue.time_default_ns.map(|ns| display_duration(ns).ms),
            time_max_ms: queue.limits.time_max_ms(),
            jobs: counter.queued.jobs,
            cores: counter.held.cores,
        });
    }
    rows
}

/// Returns the rows of the fair-share list: each account, followed by its users that have had a job.
#[must_use]
pub fn fair_share_rows(tables: &Tables) -> Vec<ShareRow> {
    let index = &tables.queue_index;
    let mut rows = Vec::new();
    for (at, account) in index.policy().accounts.iter().enumerate() {
        let parent = index.policy().accounts[account.parent].name.clone();
        let row = ShareRow { account: account.name.clone(), parent, ..ShareRow::default() };
        if at > 0 {
            let (recent_ms, total_ms) = index.fair_share().account_usage_ms(at);
            rows.push(ShareRow {
                shares: account.shares,
                budget: account.budget_minutes.map(whole_hours),
                recent_ms,
                total_ms,
                ..row.clone()
            });
        }
        for association in index.fair_share().associations_of(at) {
            let AccountUsage { recent_ms, total_ms, .. } =
                association.usage_at(index.now(), index.policy().half_life_ns);
            let user = Some((association.uid, association.fair_share_permille as u32));
            let shares = index.policy().shares_of_user(at, association.uid);
            rows.push(ShareRow { user, shares, recent_ms, total_ms, ..row.clone() });
        }
    }
    rows
}

/// The number of unfinished jobs that name an operator's reservation, given by its index in the policy.
#[must_use]
pub fn reservation_job_count(tables: &Tables, reservation: usize) -> u64 {
    tables.queue_index.limits().of_group(JobGroup::Reservation(reservation)).queued.jobs
}

/// The site's features, QOS, licenses and GPU usage. Reservations are left empty: the core knows no dates and no
/// user names.
#[must_use]
pub fn site_info(tables: &Tables) -> SiteStatus {
    let index = &tables.queue_index;
    let policy = index.policy();
    let all_names = tables.durable.node_by_name.keys();
    let features = all_names.map(|name| (name.clone(), policy.features.for_node(name).to_vec()));
    let mut tmp_disks = Vec::new();
    for name in tables.durable.node_by_name.keys() {
        let bytes = policy.tmp_disks.bytes_of(name);
        if bytes > 0 {
            tmp_disks.push((name.clone(), bytes));
        }
    }
    let gpu_ms_by_account = gpu_ms_by_account(tables);
    let mut share_gpu_ms = Vec::new();
    let mut share_budgets = Vec::new();
    for (at, account) in policy.accounts.iter().enumerate() {
        let period = account.budget_period;
        if at > 0 {
            share_gpu_ms.push(gpu_ms_by_account[at]);
            let used = index.fair_share().budget_usage(at).copied().unwrap_or_default();
            share_budgets.push(BudgetRow {
                gpu_budget: account.gpu_budget_minutes.map(whole_hours),
                period,
                used,
            });
        }
        for association in index.fair_share().associations_of(at) {
            share_gpu_ms.push(association.total_usage(index.now()).gpu_ms);
            let used = index.usage_in_period(&tables.durable.history, association, period);
            share_budgets.push(BudgetRow { gpu_budget: None, period, used });
        }
    }
    SiteStatus {
        features: features.filter(|(_, features)| !features.is_empty()).collect(),
        qos: (0..policy.qos.len()).map(|at| qos_row(tables, at)).collect(),
        licenses: license_rows(tables),
        reservations: Vec::new(),
        queue_gpus: (0..policy.queues.len())
            .map(|at| index.limits().of_group(JobGroup::Queue(at)).held.gpus)
            .collect(),
        share_gpu_ms,
        queue_rules: (0..policy.queues.len()).map(|at| queue_rules_row(tables, at)).collect(),
        share_budgets,
        schedules_tmp: policy.tmp_disks.is_scheduled(),
        tmp_disks,
    }
}

/// The GPU time of each account with its descendants.
fn gpu_ms_by_account(tables: &Tables) -> Vec<u64> {
    let index = &tables.queue_index;
    let mut sums = vec![0u64; index.policy().accounts.len()];
    for association in index.fair_share().associations() {
        for at in index.policy().account_ancestry(association.account) {
            sums[at] = sums[at].saturating_add(association.total_usage(index.now()).gpu_ms);
        }
    }
    sums
}

fn queue_rules_row(tables: &Tables, at: usize) -> QueueRulesRow {
    let queue = &tables.queue_index.policy().queues[at];
    let ShapeRules { memory_default, memory_max, cores_per_gpu, has_whole_nodes, nodes_max, .. } =
        queue.shape_rules;
    QueueRulesRow {
        memory_default,
        memory_max,
        cores_per_gpu,
        charge_weights: queue.charge_weights,
        state: queue_state(tables, at),
        has_whole_nodes,
        nodes_max,
        access: Default::default(),
    }
}

fn qos_row(tables: &Tables, at: usize) -> QosRow {
    let qos = &tables.queue_index.policy().qos[at];
    let counter = tables.queue_index.limits().of_group(JobGroup::Qos(at));
    let mut limits = Vec::new();
    for (scope, resource, max) in
        qos.limits.iter().filter(|(_, resource, _)| **resource != LimitResource::Time)
    {
        limits.push((LimitTable::Qos.key(scope, resource), max));
    }
    QosRow {
        name: qos.name.clone(),
        priority: qos.priority,
        time_max_ms: qos.limits.time_max_ms(),
        limits,
        jobs: counter.queued.jobs,
        cores: counter.held.cores,
        gpus: counter.held.gpus,
    }
}
