//! `dcctl queues` and `dcctl shares`.

use super::{Failed, Said, SchedArgs, document, filter};
use dc_cli::columns::Column;
use dc_cli::table;
use dc_cli::times::span;
use dc_model::cluster::{QueueRow, ShareRow};
use serde_json::{Value, json};

/// A queue or fair-share row, with its GPU usage.
struct With<R> {
    row: R,
    gpus: u64,
}

impl<R> With<R> {
    /// Pairs rows with their GPU usage, which is 0 if an older scheduler does not report it.
    fn all(rows: Vec<R>, gpus: Vec<u64>) -> Vec<Self> {
        let gpus = gpus.into_iter().chain(std::iter::repeat(0));
        rows.into_iter().zip(gpus).map(|(row, gpus)| Self { row, gpus }).collect()
    }
}

const QUEUES: &[Column<With<QueueRow>>] = &[
    Column::word("queue", |it| it.row.name.clone()),
    Column::word("state", |it| match it.row.opens_ms {
        0 => "open".to_owned(),
        ms => format!("opens in {}", span(Some(ms))),
    }),
    Column::number("priority", |it| it.row.priority.to_string()),
    Column::number("time", |it| span(it.row.time_default_ms)),
    Column::number("time_max", |it| span(it.row.time_max_ms)),
    Column::number("jobs", |it| it.row.jobs.to_string()),
    Column::number("cores", |it| it.row.cores.to_string()),
    Column::word("nodes", |it| node_list(&it.row.nodes)),
    Column::number("gpus", |it| it.gpus.to_string()),
];

const SHARES: &[Column<With<ShareRow>>] = &[
    Column::word("account", |it| it.row.account.clone()),
    Column::word("parent", |it| it.row.parent.clone()),
    Column::word("user", |it| user(&it.row).unwrap_or_default()),
    Column::number("shares", |it| it.row.shares.to_string()),
    Column::number("recent", |it| format!("{:.1}", hours(it.row.recent_ms))),
    Column::number("total", |it| format!("{:.1}", hours(it.row.total_ms))),
    Column::number("budget", |it| it.row.budget.map(|hours| hours.to_string()).unwrap_or_default()),
    Column::number("factor", |it| factor(&it.row).map(|factor| format!("{factor:.3}")).unwrap_or_default()),
    Column::number("gpu_hours", |it| format!("{:.1}", hours(it.gpus))),
];

pub(super) fn node_list(nodes: &[String]) -> String {
    match nodes {
        all @ [first, .., last] if all.len() > 8 => format!("{first},...,{last} ({})", all.len()),
        all => all.join(","),
    }
}

/// Returns the columns to show. The last one, for GPUs, is omitted while no GPU is used.
fn shown<'a, R>(columns: &'a [Column<With<R>>], rows: &[With<R>]) -> &'a [Column<With<R>>] {
    &columns[..columns.len() - usize::from(rows.iter().all(|it| it.gpus == 0))]
}

fn hours(ms: u64) -> f64 {
    ms as f64 / 3.6e6
}

fn user(row: &ShareRow) -> Option<String> {
    row.user.map(|(uid, _)| filter::user_name(uid))
}

fn factor(row: &ShareRow) -> Option<f64> {
    row.user.map(|(_, permille)| f64::from(permille) / 1000.0)
}

pub(super) fn queues(sched: &SchedArgs, said: &mut Said<'_>, json: bool) -> Result<u8, Failed> {
    let mut connection = sched.dial()?;
    let mut rows = connection.standing()?.0;
    rows.iter_mut().for_each(|row| row.nodes.sort_by_cached_key(|name| filter::natural(name)));
    let rows = With::all(rows, connection.site()?.queue_gpus);
    let object = |With { row: it, gpus }: &With<QueueRow>| {
        json!({
            "name": it.name, "opens_ms": it.opens_ms, "priority": it.priority, "time_ms": it.time_default_ms,
            "time_max_ms": it.time_max_ms, "jobs": it.jobs, "cores": it.cores, "nodes": it.nodes, "gpus": gpus,
        })
    };
    print(said, shown(QUEUES, &rows), &rows, json.then_some(("queues", object)))
}

pub(super) fn shares(sched: &SchedArgs, said: &mut Said<'_>, json: bool) -> Result<u8, Failed> {
    let mut connection = sched.dial()?;
    let rows = With::all(connection.standing()?.1, connection.site()?.share_gpu_ms);
    let object = |With { row: it, gpus }: &With<ShareRow>| {
        json!({
            "account": it.account, "parent": it.parent, "user": user(it), "shares": it.shares,
            "recent": hours(it.recent_ms), "total": hours(it.total_ms), "budget": it.budget, "factor": factor(it),
            "gpu_hours": hours(*gpus),
        })
    };
    print(said, shown(SHARES, &rows), &rows, json.then_some(("shares", object)))
}

pub(super) fn print<R>(
    said: &mut Said<'_>,
    columns: &[Column<R>],
    rows: &[R],
    json: Option<(&str, impl Fn(&R) -> Value)>,
) -> Result<u8, Failed> {
    said.text(&match json {
        Some((name, object)) => {
            document(&json!({ "v": 1, name: rows.iter().map(object).collect::<Vec<_>>() }))?
        }
        None => table::draw(&columns.iter().collect::<Vec<_>>(), rows, true),
    })?;
    Ok(0)
}
