//! `dcctl qos`, `dcctl licenses` and `dcctl reservations`.

use super::standing::{node_list, print};
use super::{Failed, Said, SchedArgs};
use dc_cli::columns::Column;
use dc_cli::times::span;
use dc_model::cluster::{LicenseRow, QosRow, ReservationRow};
use jiff::Timestamp;
use jiff::tz::TimeZone;
use serde_json::json;
use std::collections::BTreeMap;

const QOS: &[Column<QosRow>] = &[
    Column::word("qos", |it| it.name.clone()),
    Column::number("priority", |it| it.priority.to_string()),
    Column::number("time_max", |it| span(it.time_max_ms)),
    Column::number("jobs", |it| it.jobs.to_string()),
    Column::number("cores", |it| it.cores.to_string()),
    Column::number("gpus", |it| it.gpus.to_string()),
    Column::word("limits", |it| {
        it.limits.iter().map(|(key, max)| format!("{key}={max}")).collect::<Vec<_>>().join(",")
    }),
];

const LICENSES: &[Column<LicenseRow>] = &[
    Column::word("license", |it| it.name.clone()),
    Column::number("total", |it| it.total.to_string()),
    Column::number("used", |it| it.used.to_string()),
    Column::number("free", |it| it.total.saturating_sub(it.used).to_string()),
];

const RESERVATIONS: &[Column<ReservationRow>] = &[
    Column::word("reservation", |it| it.name.clone()),
    Column::word("state", |it| state(it).to_owned()),
    Column::word("from", |it| date(it.from_ms)),
    Column::word("until", |it| date(it.until_ms)),
    Column::number("jobs", |it| it.jobs.to_string()),
    Column::word("users", |it| it.users.join(",")),
    Column::word("accounts", |it| it.accounts.join(",")),
    Column::word("nodes", |it| node_list(&it.nodes)),
];

fn instant(unix_ms: u64) -> Timestamp {
    i64::try_from(unix_ms).ok().and_then(|ms| Timestamp::from_millisecond(ms).ok()).unwrap_or(Timestamp::MAX)
}

pub(super) fn date(unix_ms: u64) -> String {
    instant(unix_ms).to_zoned(TimeZone::system()).strftime("%Y-%m-%dT%H:%M:%S").to_string()
}

fn state(row: &ReservationRow) -> &'static str {
    match Timestamp::now() {
        now if now < instant(row.from_ms) => "planned",
        now if now < instant(row.until_ms) => "active",
        _ => "over",
    }
}

pub(super) fn qos(sched: &SchedArgs, said: &mut Said<'_>, json: bool) -> Result<u8, Failed> {
    let object = |it: &QosRow| {
        json!({
            "name": it.name, "priority": it.priority, "time_max_ms": it.time_max_ms, "jobs": it.jobs,
            "cores": it.cores, "gpus": it.gpus, "limits": it.limits.iter().cloned().collect::<BTreeMap<_, _>>(),
        })
    };
    print(said, QOS, &sched.dial()?.site()?.qos, json.then_some(("qos", object)))
}

pub(super) fn licenses(sched: &SchedArgs, said: &mut Said<'_>, json: bool) -> Result<u8, Failed> {
    let object = |it: &LicenseRow| json!({ "name": it.name, "total": it.total, "used": it.used });
    print(said, LICENSES, &sched.dial()?.site()?.licenses, json.then_some(("licenses", object)))
}

pub(super) fn reservations(sched: &SchedArgs, said: &mut Said<'_>, json: bool) -> Result<u8, Failed> {
    let object = |it: &ReservationRow| {
        json!({
            "name": it.name, "state": state(it), "from_ms": it.from_ms, "until_ms": it.until_ms, "jobs": it.jobs,
            "users": it.users, "accounts": it.accounts, "nodes": it.nodes,
        })
    };
    print(said, RESERVATIONS, &sched.dial()?.site()?.reservations, json.then_some(("reservations", object)))
}
