//! `dcctl alarms`: lists the scheduler's active alarms.

use super::queues_and_shares::print_table_or_json;
use super::site::format_local_date;
use super::{CliError, CommandPrinter, SchedulerArgs};
use dc_cli::columns::TableColumn;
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
    json: bool,
) -> Result<u8, CliError> {
    let object = |it: &AlarmRow| {
        json!({
            "condition": it.condition, "subject": it.subject, "since_ms": it.since_ms, "text": it.text,
            "reported": it.is_reported,
        })
    };
    print_table_or_json(
        printer,
        ALARM_COLUMNS,
        &sched.connect()?.alarms()?,
        json.then_some(("alarms", object)),
    )
}
