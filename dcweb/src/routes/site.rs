//! The routes for queues, shares, usage and recurring jobs.

use super::{SharedWebApp, respond_json};
use crate::past_jobs::days_ago_ms;
use axum::extract::Query;
use axum::response::Response;
use dc_model::cluster::cron::NextCronRun;
use dc_model::cluster::query::accounting;
use dc_model::cluster::query::accounting::AccountingTotals;
use dc_model::cluster::{QueueRow, QueueRulesRow, ShareRow};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

sortable_parameters!(Paging {});

/// The fields are those of `dcctl queues --json`.
#[derive(Serialize, ToSchema)]
struct Queue {
    name: String,
    /// `up`, `down`, `drain` or `inactive`.
    state: &'static str,
    nodes: Vec<String>,
    priority: u64,
    opens_ms: u64,
    jobs: u64,
    cores: u64,
    time_ms: Option<u64>,
    time_max_ms: Option<u64>,
}
page!(Queues { queues: Queue });

/// Lists queues.
#[utoipa::path(get, path = "/queues", params(Paging), responses((status = OK, body = Queues)))]
pub async fn queues(app: SharedWebApp, Query(query): Query<Paging>) -> Response {
    let queue = |(row, rules): (QueueRow, QueueRulesRow)| Queue {
        name: row.name,
        state: rules.state.as_str(),
        nodes: row.nodes,
        priority: row.priority,
        opens_ms: row.opens_ms,
        jobs: row.jobs,
        cores: row.cores,
        time_ms: row.time_default_ms,
        time_max_ms: row.time_max_ms,
    };
    respond_json(app, move |app| {
        let (rows, site) =
            app.scheduler_client()?.query(|it| Ok((it.queues_and_shares()?.0, it.site_policy()?)))?;
        let rules = site.queue_rules.into_iter().chain(std::iter::repeat(QueueRulesRow::default()));
        Ok(Queues::of(query.page()?, query.sorted(rows.into_iter().zip(rules).map(queue))?, Some))
    })
    .await
}

/// The fields are those of `dcctl shares --json`; usage and budget are in core-hours.
#[derive(Serialize, ToSchema)]
struct Share {
    account: String,
    parent: String,
    user: Option<String>,
    shares: u64,
    factor: Option<f64>,
    recent: f64,
    total: f64,
    budget: Option<u64>,
    used: f64,
}
page!(Shares { shares: Share });

/// Lists accounts and their users.
#[utoipa::path(get, path = "/shares", params(Paging), responses((status = OK, body = Shares)))]
pub async fn shares(app: SharedWebApp, Query(query): Query<Paging>) -> Response {
    respond_json(app, move |app| {
        let page = query.page()?;
        let cluster = app.scheduler_client()?;
        let (rows, site) =
            cluster.query(|connection| Ok((connection.queues_and_shares()?.1, connection.site_policy()?)))?;
        let row = |(at, share): (usize, ShareRow)| {
            let used_ms = match site.share_budgets.get(at) {
                Some(budget) => budget.used.charge_ms,
                None => share.total_ms,
            };
            Some(Share {
                account: share.account,
                parent: share.parent,
                user: share.user.map(|(uid, _)| cluster.user_name(uid)),
                shares: share.shares,
                factor: share.user.map(|(_, permille)| f64::from(permille) / 1000.0),
                recent: share.recent_ms as f64 / 3.6e6,
                total: share.total_ms as f64 / 3.6e6,
                budget: share.budget,
                used: used_ms as f64 / 3.6e6,
            })
        };
        Ok(Shares::of(page, query.sorted(rows.into_iter().enumerate().filter_map(row))?, Some))
    })
    .await
}

#[derive(Clone, Copy, Default, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
enum Group {
    #[default]
    User,
    Account,
    Queue,
    Kernel,
    Month,
}

sortable_parameters!(UsageFilter {
    #[param(inline)]
    by: Option<Group>,
    /// Only jobs that ended within so many days; default 30.
    days: Option<u32>,
});

#[derive(Serialize, ToSchema)]
struct Used {
    /// The user, account, queue, kernel or month.
    name: String,
    jobs: u64,
    failed: u64,
    cells: u64,
    restarts: u64,
    cpu_ms: u64,
    core_ms: u64,
    lost_ms: u64,
    /// An estimate of the core time that placement by cost has saved.
    saved_ms: u64,
    peak_bytes: u64,
}
page!(Usage { usage: Used });

/// Sums of the books, as `dcacct --by` gives them.
#[utoipa::path(get, path = "/usage", params(UsageFilter), responses((status = OK, body = Usage)))]
pub async fn usage(app: SharedWebApp, Query(filter): Query<UsageFilter>) -> Response {
    respond_json(app, move |app| {
        let (page, by) = (filter.page()?, filter.by.unwrap_or_default() as usize);
        let query = accounting::AccountingQuery {
            start_key: [days_ago_ms(filter.days.unwrap_or(30)), 0, 0],
            until_ms: accounting::NOT_ENDED_MS,
            group_by: vec![["user", "account", "queue", "kernel", "month"][by].to_owned()],
            ..accounting::AccountingQuery::default()
        };
        let row = |it: AccountingTotals| {
            let AccountingTotals {
                jobs,
                failed,
                cells,
                restarts,
                cpu_ms,
                core_ms,
                lost_ms,
                saved_ms,
                peak_bytes,
                ..
            } = it;
            let name = [it.user, it.account, it.queue, it.kernel, it.month].into_iter().nth(by)?;
            Some(Used { name, jobs, failed, cells, restarts, cpu_ms, core_ms, lost_ms, saved_ms, peak_bytes })
        };
        let sums = app.scheduler_client()?.connect()?.accounting_sums(query)?;
        Ok(Usage::of(page, filter.sorted(sums.into_iter().filter_map(row))?, Some))
    })
    .await
}

#[derive(Serialize, ToSchema)]
struct Recurrence {
    user: String,
    /// Its line in the user's table.
    line: u64,
    name: String,
    schedule: String,
    zone: String,
    next_unix_ms: Option<u64>,
    /// The job of its last run.
    last: Option<u64>,
    /// Why the last run was not submitted.
    note: String,
}
page!(Recurring { recurring: Recurrence });

/// Lists recurring jobs, the next one first.
#[utoipa::path(get, path = "/recurring", params(Paging), responses((status = OK, body = Recurring)))]
pub async fn recurring(app: SharedWebApp, Query(query): Query<Paging>) -> Response {
    respond_json(app, move |app| {
        let (page, cluster) = (query.page()?, app.scheduler_client()?);
        let row = |it: NextCronRun| {
            Some(Recurrence {
                user: cluster.user_name(u32::try_from(it.uid).ok()?),
                line: it.line,
                name: it.name,
                schedule: it.schedule,
                zone: it.zone,
                next_unix_ms: Some(it.next_s.saturating_mul(1000)).filter(|ms| *ms > 0),
                last: Some(it.last_job).filter(|job| *job > 0),
                note: it.note,
            })
        };
        let runs = cluster.query(|it| it.next_cron_runs(Vec::new(), u32::MAX))?;
        Ok(Recurring::of(page, query.sorted(runs.into_iter().filter_map(row))?, Some))
    })
    .await
}
