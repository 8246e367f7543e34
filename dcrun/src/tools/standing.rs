//! `dcctl queues` and `dcctl shares`.

use super::columns::Column;
use super::times::span;
use super::{Failed, Said, SchedArgs, document, filter, table};
use dc_model::cluster::{QueueRow, ShareRow};
use serde_json::{Value, json};

const QUEUES: &[Column<QueueRow>] = &[
    Column::word("queue", |it| it.name.clone()),
    Column::word("state", |it| match it.opens_ms {
        0 => "open".to_owned(),
        ms => format!("opens in {}", span(Some(ms))),
    }),
    Column::number("priority", |it| it.priority.to_string()),
    Column::number("time", |it| span(it.time_default_ms)),
    Column::number("time_max", |it| span(it.time_max_ms)),
    Column::number("jobs", |it| it.jobs.to_string()),
    Column::number("cores", |it| it.cores.to_string()),
    Column::word("nodes", |it| match &it.nodes[..] {
        all @ [first, .., last] if all.len() > 8 => format!("{first},...,{last} ({})", all.len()),
        all => all.join(","),
    }),
];

const SHARES: &[Column<ShareRow>] = &[
    Column::word("account", |it| it.account.clone()),
    Column::word("parent", |it| it.parent.clone()),
    Column::word("user", |it| user(it).unwrap_or_default()),
    Column::number("shares", |it| it.shares.to_string()),
    Column::number("recent", |it| format!("{:.1}", hours(it.recent_ms))),
    Column::number("total", |it| format!("{:.1}", hours(it.total_ms))),
    Column::number("budget", |it| it.budget.map(|hours| hours.to_string()).unwrap_or_default()),
    Column::number("factor", |it| factor(it).map(|factor| format!("{factor:.3}")).unwrap_or_default()),
];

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
    let mut rows = sched.dial()?.standing()?.0;
    rows.iter_mut().for_each(|row| row.nodes.sort_by_cached_key(|name| filter::natural(name)));
    let object = |it: &QueueRow| {
        json!({
            "name": it.name, "opens_ms": it.opens_ms, "priority": it.priority, "time_ms": it.time_default_ms,
            "time_max_ms": it.time_max_ms, "jobs": it.jobs, "cores": it.cores, "nodes": it.nodes,
        })
    };
    print(said, QUEUES, &rows, json.then_some(("queues", object)))
}

pub(super) fn shares(sched: &SchedArgs, said: &mut Said<'_>, json: bool) -> Result<u8, Failed> {
    let object = |it: &ShareRow| {
        json!({
            "account": it.account, "parent": it.parent, "user": user(it), "shares": it.shares,
            "recent": hours(it.recent_ms), "total": hours(it.total_ms), "budget": it.budget, "factor": factor(it),
        })
    };
    print(said, SHARES, &sched.dial()?.standing()?.1, json.then_some(("shares", object)))
}

fn print<R>(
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
