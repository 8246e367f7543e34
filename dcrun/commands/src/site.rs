//! `dcctl qos`, `dcctl licenses` and `dcctl reservations`.

use super::list::CtlListArgs;
use super::queues_and_shares::abbreviate_list;
use super::{CliError, CommandPrinter, SchedulerArgs};
use dc_cli::columns::TableColumn;
use dc_cli::times::{format_optional_clock, format_rfc3339};
use dc_cli::zone::local_zone;
use dc_model::cluster::{LicenseRow, QosRow, ReservationRow};
use jiff::Timestamp;
use serde_json::json;
use std::collections::BTreeMap;

const QOS_COLUMNS: &[TableColumn<QosRow>] = &[
    TableColumn::left_aligned("qos", |it| it.name.clone()),
    TableColumn::numeric("priority", |it| it.priority.to_string()),
    TableColumn::numeric("time_max", |it| format_optional_clock(it.time_max_ms)),
    TableColumn::numeric("jobs", |it| it.jobs.to_string()),
    TableColumn::numeric("cores", |it| it.cores.to_string()),
    TableColumn::numeric("gpus", |it| it.gpus.to_string()),
    TableColumn::left_aligned("limits", |it| {
        it.limits.iter().map(|(key, max)| format!("{key}={max}")).collect::<Vec<_>>().join(",")
    }),
];

const LICENSE_COLUMNS: &[TableColumn<LicenseRow>] = &[
    TableColumn::left_aligned("license", |it| it.name.clone()),
    TableColumn::numeric("total", |it| it.total.to_string()),
    TableColumn::numeric("used", |it| it.used.to_string()),
    TableColumn::numeric("free", |it| it.total.saturating_sub(it.used).to_string()),
];

const RESERVATION_COLUMNS: &[TableColumn<ReservationRow>] = &[
    TableColumn::left_aligned("reservation", |it| it.name.clone()),
    TableColumn::left_aligned("state", |it| reservation_state(it).to_owned()),
    TableColumn::left_aligned("from", |it| format_local_date(it.from_ms)),
    TableColumn::left_aligned("until", |it| format_local_date(it.until_ms)),
    TableColumn::numeric("jobs", |it| it.jobs.to_string()),
    TableColumn::left_aligned("users", |it| it.users.join(",")),
    TableColumn::left_aligned("accounts", |it| it.accounts.join(",")),
    TableColumn::left_aligned("nodes", |it| abbreviate_list(&it.nodes)),
    TableColumn::numeric("cores", |row| row.rules.cores.map(|cores| cores.to_string()).unwrap_or_default()),
    TableColumn::left_aligned("repeat", |row| row.rules.repeat.clone().unwrap_or_default()),
    TableColumn::left_aligned("magnetic", |row| if row.rules.is_magnetic { "yes" } else { "no" }.to_owned()),
];

fn timestamp_from_ms(unix_ms: u64) -> Timestamp {
    i64::try_from(unix_ms).ok().and_then(|ms| Timestamp::from_millisecond(ms).ok()).unwrap_or(Timestamp::MAX)
}

pub(super) fn format_local_date(unix_ms: u64) -> String {
    timestamp_from_ms(unix_ms).to_zoned_datetime(local_zone()).strftime("%Y-%m-%dT%H:%M:%S").to_string()
}

fn reservation_state(row: &ReservationRow) -> &'static str {
    match Timestamp::now() {
        now if now < timestamp_from_ms(row.from_ms) => "planned",
        now if now < timestamp_from_ms(row.until_ms) => "active",
        _ => "over",
    }
}

pub(super) fn list_qos(
    sched: &SchedulerArgs,
    printer: &mut CommandPrinter<'_>,
    list: &CtlListArgs,
) -> Result<u8, CliError> {
    let object = |it: &QosRow| {
        json!({
            "name": it.name, "priority": it.priority, "time_max_ms": it.time_max_ms, "jobs": it.jobs,
            "cores": it.cores, "gpus": it.gpus, "limits": it.limits.iter().cloned().collect::<BTreeMap<_, _>>(),
        })
    };
    list.print(printer, (QOS_COLUMNS, &|_| true), &sched.connect()?.site_policy()?.qos, ("qos", object))
}

pub(super) fn list_licenses(
    sched: &SchedulerArgs,
    printer: &mut CommandPrinter<'_>,
    list: &CtlListArgs,
) -> Result<u8, CliError> {
    let object = |it: &LicenseRow| json!({ "name": it.name, "total": it.total, "used": it.used });
    list.print(
        printer,
        (LICENSE_COLUMNS, &|_| true),
        &sched.connect()?.site_policy()?.licenses,
        ("licenses", object),
    )
}

pub(super) fn list_reservations(
    sched: &SchedulerArgs,
    printer: &mut CommandPrinter<'_>,
    list: &CtlListArgs,
) -> Result<u8, CliError> {
    let object = |it: &ReservationRow| {
        json!({
            "name": it.name, "state": reservation_state(it), "from_ms": it.from_ms, "until_ms": it.until_ms, "jobs": it.jobs,
            "users": it.users, "accounts": it.accounts, "nodes": it.nodes,
            "cores": it.rules.cores, "repeat": it.rules.repeat, "magnetic": it.rules.is_magnetic,
            "from": format_rfc3339(Some(it.from_ms)), "until": format_rfc3339(Some(it.until_ms)),
        })
    };
    let rows = sched.connect()?.site_policy()?.reservations;
    let is_shown = |at: usize| match RESERVATION_COLUMNS[at].name {
        "cores" => rows.iter().any(|row| row.rules.cores.is_some()),
        "repeat" => rows.iter().any(|row| row.rules.repeat.is_some()),
        "magnetic" => rows.iter().any(|row| row.rules.is_magnetic),
        _ => true,
    };
    list.print(printer, (RESERVATION_COLUMNS, &is_shown), &rows, ("reservations", object))
}
