//! `dcctl queues` and `dcctl shares`.

use super::{CliError, CommandPrinter, SchedulerArgs, filter, to_json_line};
use dc_cli::columns::TableColumn;
use dc_cli::table;
use dc_cli::times::format_optional_clock;
use dc_model::cluster::{QueueRow, ShareRow};
use serde_json::{Value, json};

/// A queue or fair-share row, with its GPU usage.
struct RowWithGpus<R> {
    row: R,
    gpus: u64,
}

impl<R> RowWithGpus<R> {
    /// Pairs rows with their GPU usage, which is 0 if an older scheduler does not report it.
    fn zip_rows(rows: Vec<R>, gpus: Vec<u64>) -> Vec<Self> {
        let gpus = gpus.into_iter().chain(std::iter::repeat(0));
        rows.into_iter().zip(gpus).map(|(row, gpus)| Self { row, gpus }).collect()
    }
}

const QUEUE_COLUMNS: &[TableColumn<RowWithGpus<QueueRow>>] = &[
    TableColumn::left_aligned("queue", |it| it.row.name.clone()),
    TableColumn::left_aligned("state", |it| match it.row.opens_ms {
        0 => "open".to_owned(),
        ms => format!("opens in {}", format_optional_clock(Some(ms))),
    }),
    TableColumn::numeric("priority", |it| it.row.priority.to_string()),
    TableColumn::numeric("time", |it| format_optional_clock(it.row.time_default_ms)),
    TableColumn::numeric("time_max", |it| format_optional_clock(it.row.time_max_ms)),
    TableColumn::numeric("jobs", |it| it.row.jobs.to_string()),
    TableColumn::numeric("cores", |it| it.row.cores.to_string()),
    TableColumn::left_aligned("nodes", |it| abbreviate_node_list(&it.row.nodes)),
    TableColumn::numeric("gpus", |it| it.gpus.to_string()),
];

const SHARE_COLUMNS: &[TableColumn<RowWithGpus<ShareRow>>] = &[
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
    TableColumn::numeric("gpu_hours", |it| format!("{:.1}", ms_to_hours(it.gpus))),
];

pub(super) fn abbreviate_node_list(nodes: &[String]) -> String {
    match nodes {
        all @ [first, .., last] if all.len() > 8 => format!("{first},...,{last} ({})", all.len()),
        all => all.join(","),
    }
}

/// Returns the columns to show in the queue or fair-share table. The last one, for GPUs, is omitted while no GPU is
/// used.
fn visible_columns<'a, R>(
    columns: &'a [TableColumn<RowWithGpus<R>>],
    rows: &[RowWithGpus<R>],
) -> &'a [TableColumn<RowWithGpus<R>>] {
    &columns[..columns.len() - usize::from(rows.iter().all(|it| it.gpus == 0))]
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
    json: bool,
) -> Result<u8, CliError> {
    let mut connection = sched.connect()?;
    let mut rows = connection.queues_and_shares()?.0;
    rows.iter_mut().for_each(|row| row.nodes.sort_by_cached_key(|name| filter::natural_sort_key(name)));
    let rows = RowWithGpus::zip_rows(rows, connection.site_policy()?.queue_gpus);
    let object = |RowWithGpus { row: it, gpus }: &RowWithGpus<QueueRow>| {
        json!({
            "name": it.name, "opens_ms": it.opens_ms, "priority": it.priority, "time_ms": it.time_default_ms,
            "time_max_ms": it.time_max_ms, "jobs": it.jobs, "cores": it.cores, "nodes": it.nodes, "gpus": gpus,
        })
    };
    print_table_or_json(
        printer,
        visible_columns(QUEUE_COLUMNS, &rows),
        &rows,
        json.then_some(("queues", object)),
    )
}

pub(super) fn list_shares(
    sched: &SchedulerArgs,
    printer: &mut CommandPrinter<'_>,
    json: bool,
) -> Result<u8, CliError> {
    let mut connection = sched.connect()?;
    let rows =
        RowWithGpus::zip_rows(connection.queues_and_shares()?.1, connection.site_policy()?.share_gpu_ms);
    let object = |RowWithGpus { row: it, gpus }: &RowWithGpus<ShareRow>| {
        json!({
            "account": it.account, "parent": it.parent, "user": share_user_name(it), "shares": it.shares,
            "recent": ms_to_hours(it.recent_ms), "total": ms_to_hours(it.total_ms), "budget": it.budget, "factor": fair_share_factor(it),
            "gpu_hours": ms_to_hours(*gpus),
        })
    };
    print_table_or_json(
        printer,
        visible_columns(SHARE_COLUMNS, &rows),
        &rows,
        json.then_some(("shares", object)),
    )
}

pub(super) fn print_table_or_json<R>(
    printer: &mut CommandPrinter<'_>,
    columns: &[TableColumn<R>],
    rows: &[R],
    json: Option<(&str, impl Fn(&R) -> Value)>,
) -> Result<u8, CliError> {
    printer.print_raw(&match json {
        Some((name, object)) => {
            to_json_line(&json!({ "v": 1, name: rows.iter().map(object).collect::<Vec<_>>() }))?
        }
        None => table::render_table(&columns.iter().collect::<Vec<_>>(), rows, true),
    })?;
    Ok(0)
}
