//! `dcctl alarms`: lists the scheduler's active alarms.

use super::list::CtlListArgs;
use super::site::format_local_date;
use super::{CliError, CommandPrinter, SchedulerArgs};
use dc_cli::columns::TableColumn;
use dc_cli::times::format_rfc3339;
use dc_model::cluster::query::alarms::AlarmRow;
use serde_json::json;

const ALARM_COLUMNS: &[TableColumn<AlarmRow>] = &[
    TableColumn::left_aligned("condition", |it| it.condition.clone()),
    TableColumn::left_aligned("subject", |it| it.subject.clone()),
    TableColumn::left_aligned("since", |it| format_local_date(it.since_ms)),
    TableColumn::left_aligned("text", |it| it.text.clone()),
];

pub(super) fn list_alarms(
    sched: &SchedulerArgs,
    printer: &mut CommandPrinter<'_>,
    list: &CtlListArgs,
) -> Result<u8, CliError> {
    let object = |it: &AlarmRow| {
        json!({
            "condition": it.condition, "subject": it.subject, "since_ms": it.since_ms, "text": it.text,
            "reported": it.is_reported, "since": format_rfc3339(Some(it.since_ms)),
        })
    };
    list.print(printer, (ALARM_COLUMNS, &|_| true), &sched.connect()?.alarms()?, ("alarms", object))
}
