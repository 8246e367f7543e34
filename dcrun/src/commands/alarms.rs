//! `dcctl alarms`: lists the scheduler's active alarms.

use super::site::date;
use super::standing::print;
use super::{Failed, Said, SchedArgs};
use dc_cli::columns::Column;
use dc_model::cluster::alarms::AlarmRow;
use serde_json::json;

const COLUMNS: &[Column<AlarmRow>] = &[
    Column::word("condition", |it| it.condition.clone()),
    Column::word("subject", |it| it.subject.clone()),
    Column::word("since", |it| date(it.since_ms)),
    Column::word("text", |it| it.text.clone()),
];

pub(super) fn run(sched: &SchedArgs, said: &mut Said<'_>, json: bool) -> Result<u8, Failed> {
    let object = |it: &AlarmRow| {
        json!({
            "condition": it.condition, "subject": it.subject, "since_ms": it.since_ms, "text": it.text,
            "reported": it.is_reported,
        })
    };
    print(said, COLUMNS, &sched.dial()?.alarms()?, json.then_some(("alarms", object)))
}
