//! `dcctl queues` and `dcctl shares`.

use super::list::CtlListArgs;
use super::{CliError, CommandPrinter, SchedulerArgs, filter};
use dc_cli::columns::TableColumn;
use dc_cli::times::format_optional_clock;
use dc_config::policy::format_memory_rule;
use dc_model::cluster::control::QueueState;
use dc_model::cluster::{BudgetRow, ChargeWeights, QueueRow, QueueRulesRow, ShareRow};
use serde_json::json;

struct ListedQueue {
    row: QueueRow,
    gpus: u64,
    rules: QueueRulesRow,
}

struct ListedShare {
    row: ShareRow,
    gpu_ms: u64,
    budget: BudgetRow,
}

/// Both tables have this many columns at every site.
const FIXED_COLUMNS: usize = 8;

const QUEUE_COLUMNS: &[TableColumn<ListedQueue>] = &[
    TableColumn::left_aligned("queue", |it| it.row.name.clone()),
    TableColumn::left_aligned("state", |it| match it.row.opens_ms {
        _ if it.rules.state != QueueState::Up => it.rules.state.as_str().to_owned(),
        0 => "open".to_owned(),
        ms => format!("opens in {}", format_optional_clock(Some(ms))),
    }),
    TableColumn::numeric("priority", |it| it.row.priority.to_string()),
    TableColumn::numeric("time", |it| format_optional_clock(it.row.time_default_ms)),
    TableColumn::numeric("time_max", |it| format_optional_clock(it.row.time_max_ms)),
    TableColumn::numeric("jobs", |it| it.row.jobs.to_string()),
    TableColumn::numeric("cores", |it| it.row.cores.to_string()),
    TableColumn::left_aligned("nodes", |it| abbreviate_list(&it.row.nodes)),
    TableColumn::numeric("gpus", |it| it.gpus.to_string()),
    TableColumn::numeric("memory_default", |it| {
        format_memory_rule(it.rules.memory_default).unwrap_or_default()
    }),
    TableColumn::numeric("memory_max", |it| format_memory_rule(it.rules.memory_max).unwrap_or_default()),
    TableColumn::numeric("cores_per_gpu", |it| {
        cores_per_gpu(&it.rules).map(|cores| cores.to_string()).unwrap_or_default()
    }),
    TableColumn::left_aligned("charge", |it| format_charge_weights(it.rules.charge_weights)),
    TableColumn::numeric("nodes_max", |it| {
        nodes_max(&it.rules).map(|most| most.to_string()).unwrap_or_default()
    }),
    TableColumn::left_aligned("allocate", |it| {
        if it.rules.has_whole_nodes { "nodes" } else { "" }.to_owned()
    }),
    TableColumn::left_aligned("users", |it| format_allow_list(it.rules.access.users.as_deref())),
    TableColumn::left_aligned("accounts", |it| format_allow_list(it.rules.access.accounts.as_deref())),
];

const SHARE_COLUMNS: &[TableColumn<ListedShare>] = &[
    TableColumn::left_aligned("account", |it| it.row.account.clone()),
    TableColumn::left_aligned("parent", |it| it.row.parent.clone()),
    TableColumn::left_aligned("user", |it| share_user_name(&it.row).unwrap_or_default()),
    TableColumn::numeric("shares", |it| it.row.shares.to_string()),
    TableColumn::numeric("recent", |it| format!("{:.1}", ms_to_hours(it.row.recent_ms))),
    TableColumn::numeric("total", |it| format!("{:.1}", ms_to_hours(it.row.total_ms))),
    TableColumn::numeric("budget", |it| it.row.budget.map(|hours| hours.to_string()).unwrap_or_default()),
    TableColumn::numeric("factor", |it| {
        fair_share_factor(&it.row).map(|factor| format!("{factor:.3}")).unwrap_or_default()
    }),
    TableColumn::numeric("gpu_hours", |it| format!("{:.1}", ms_to_hours(it.gpu_ms))),
    TableColumn::numeric("gpu_budget", |it| {
        it.budget.gpu_budget.map(|hours| hours.to_string()).unwrap_or_default()
    }),
    TableColumn::left_aligned("period", |it| {
        it.budget.period.map_or("", |period| period.as_str()).to_owned()
    }),
    TableColumn::numeric("used", |it| format_hours_of_period(&it.budget, it.budget.used.charge_ms)),
    TableColumn::numeric("gpu_used", |it| format_hours_of_period(&it.budget, it.budget.used.gpu_ms)),
];

pub(super) fn abbreviate_list(names: &[String]) -> String {
    match names {
        all @ [first, .., last] if all.len() > 8 => format!("{first},...,{last} ({})", all.len()),
        all => all.join(","),
    }
}

/// Whether the column at this place is shown: the fixed ones are, the next if GPUs are used, and the others unless they
/// are empty.
fn is_usual<R>(columns: &[TableColumn<R>], rows: &[R], uses_gpus: bool, at: usize) -> bool {
    match at {
        ..FIXED_COLUMNS => true,
        FIXED_COLUMNS => uses_gpus,
        _ => rows.iter().any(|row| !(columns[at].format_cell)(row).is_empty()),
    }
}

fn cores_per_gpu(rules: &QueueRulesRow) -> Option<u32> {
    Some(rules.cores_per_gpu).filter(|cores| *cores > 0)
}

fn nodes_max(rules: &QueueRulesRow) -> Option<u32> {
    Some(rules.nodes_max).filter(|most| *most > 0)
}

/// Empty if all are admitted.
fn format_allow_list(names: Option<&[String]>) -> String {
    match names {
        Some([]) => "(none)".to_owned(),
        names => abbreviate_list(names.unwrap_or_default()),
    }
}

fn milli_to_cores(milli: u64) -> f64 {
    milli as f64 / 1e3
}

/// Formats weights such as `1/core,0.25/GiB`; empty for the default ones.
fn format_charge_weights(weights: ChargeWeights) -> String {
    if weights == ChargeWeights::default() {
        return String::new();
    }
    let all = [
        (Some(weights.per_core), "core"),
        (Some(weights.per_gib).filter(|it| *it > 0), "GiB"),
        (weights.per_gpu, "gpu"),
    ];
    let set = all.into_iter().filter_map(|(milli, unit)| Some(format!("{}/{unit}", milli_to_cores(milli?))));
    set.collect::<Vec<_>>().join(",")
}

fn format_hours_of_period(budget: &BudgetRow, ms: u64) -> String {
    budget.period.map(|_| format!("{:.1}", ms_to_hours(ms))).unwrap_or_default()
}

fn ms_to_hours(ms: u64) -> f64 {
    ms as f64 / 3.6e6
}

fn share_user_name(row: &ShareRow) -> Option<String> {
    row.user.map(|(uid, _)| filter::user_name(uid))
}

fn fair_share_factor(row: &ShareRow) -> Option<f64> {
    row.user.map(|(_, permille)| f64::from(permille) / 1000.0)
}

pub(super) fn list_queues(
    sched: &SchedulerArgs,
    printer: &mut CommandPrinter<'_>,
    list: &CtlListArgs,
) -> Result<u8, CliError> {
    let mut connection = sched.connect()?;
    let mut rows = connection.queues_and_shares()?.0;
    rows.iter_mut().for_each(|row| row.nodes.sort_by_cached_key(|name| filter::natural_sort_key(name)));
    let site = connection.site_policy()?;
    let listed = |(at, row): (usize, QueueRow)| ListedQueue {
        row,
        gpus: site.queue_gpus.get(at).copied().unwrap_or(0),
        rules: site.queue_rules.get(at).cloned().unwrap_or_default(),
    };
    let rows: Vec<_> = rows.into_iter().enumerate().map(listed).collect();
    let object = |ListedQueue { row: it, gpus, rules }: &ListedQueue| {
        let weights = rules.charge_weights;
        json!({
            "name": it.name, "state": rules.state.as_str(), "opens_ms": it.opens_ms, "priority": it.priority, "time_ms": it.time_default_ms,
            "time_max_ms": it.time_max_ms, "jobs": it.jobs, "cores": it.cores, "nodes": it.nodes, "gpus": gpus,
            "memory_default": format_memory_rule(rules.memory_default), "memory_max": format_memory_rule(rules.memory_max),
            "cores_per_gpu": cores_per_gpu(rules), "charge_per_core": milli_to_cores(weights.per_core),
            "charge_per_gib": milli_to_cores(weights.per_gib), "charge_per_gpu": weights.per_gpu.map(milli_to_cores),
            "nodes_max": nodes_max(rules), "allocate": if rules.has_whole_nodes { "nodes" } else { "cores" },
            "users": rules.access.users, "accounts": rules.access.accounts,
        })
    };
    list.print(
        printer,
        (QUEUE_COLUMNS, &|at| is_usual(QUEUE_COLUMNS, &rows, rows.iter().any(|it| it.gpus > 0), at)),
        &rows,
        ("queues", object),
    )
}

pub(super) fn list_shares(
    sched: &SchedulerArgs,
    printer: &mut CommandPrinter<'_>,
    list: &CtlListArgs,
) -> Result<u8, CliError> {
    let mut connection = sched.connect()?;
    let (rows, site) = (connection.queues_and_shares()?.1, connection.site_policy()?);
    let listed = |(at, row): (usize, ShareRow)| {
        let gpu_ms = site.share_gpu_ms.get(at).copied().unwrap_or(0);
        ListedShare { row, gpu_ms, budget: site.share_budgets.get(at).copied().unwrap_or_default() }
    };
    let rows: Vec<_> = rows.into_iter().enumerate().map(listed).collect();
    let object = |ListedShare { row: it, gpu_ms, budget }: &ListedShare| {
        json!({
            "account": it.account, "parent": it.parent, "user": share_user_name(it), "shares": it.shares,
            "recent": ms_to_hours(it.recent_ms), "total": ms_to_hours(it.total_ms), "budget": it.budget, "factor": fair_share_factor(it),
            "gpu_hours": ms_to_hours(*gpu_ms), "gpu_budget": budget.gpu_budget, "period": budget.period.map(|it| it.as_str()),
            "used": ms_to_hours(budget.used.charge_ms), "gpu_used": ms_to_hours(budget.used.gpu_ms),
        })
    };
    list.print(
        printer,
        (SHARE_COLUMNS, &|at| is_usual(SHARE_COLUMNS, &rows, rows.iter().any(|it| it.gpu_ms > 0), at)),
        &rows,
        ("shares", object),
    )
}
