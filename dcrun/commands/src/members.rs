//! `dcctl members` and `dcctl handover`.

use super::list::CtlListArgs;
use super::{CliError, CommandPrinter, EXIT_PARTIAL_FAILURE, SchedulerArgs, ctl};
use dc_cli::columns::TableColumn;
use dc_model::cluster::query::members::FailoverMemberRow;
use serde_json::json;
use std::time::{Duration, Instant};

/// How long `dcctl handover` waits for the new leader to answer.
const HANDOVER_TIMEOUT: Duration = Duration::from_secs(30);
const HANDOVER_POLL_INTERVAL: Duration = Duration::from_millis(100);

const MEMBER_COLUMNS: &[TableColumn<FailoverMemberRow>] = &[
    TableColumn::left_aligned("name", |it| it.name.clone()),
    TableColumn::left_aligned("role", |it| it.role().to_owned()),
    TableColumn::numeric("record", |it| it.last_record.to_string()),
    TableColumn::numeric("behind", |it| it.records_behind.to_string()),
    TableColumn::numeric("lag_s", |it| format!("{:.1}", it.lag_ms as f64 / 1000.0)),
    TableColumn::left_aligned("version", |it| it.version.clone()),
    TableColumn::left_aligned("config", |it| it.settings_label().to_owned()),
];

pub(super) fn list_members(
    sched: &SchedulerArgs,
    printer: &mut CommandPrinter<'_>,
    list: &CtlListArgs,
) -> Result<u8, CliError> {
    let object = |it: &FailoverMemberRow| {
        json!({
            "name": it.name, "role": it.role(), "record": it.last_record, "behind": it.records_behind, "lag_ms": it.lag_ms,
            "version": it.version, "config": it.settings_label(),
        })
    };
    list.print(
        printer,
        (MEMBER_COLUMNS, &|_| true),
        &sched.connect()?.failover_members()?,
        ("members", object),
    )
}

pub(super) fn hand_over_leadership(
    sched: &SchedulerArgs,
    printer: &mut CommandPrinter<'_>,
    to: Option<String>,
) -> Result<u8, CliError> {
    let to = to.unwrap_or_default();
    if !to.is_empty() && dc_net::PeerName::parse(&to).is_err() {
        return Err(CliError::message(format!(
            "{} is not a member's name: dcctl members lists them",
            dc_sys::files::escaped(&to)
        )));
    }
    let next = match sched.connect()?.hand_over(to) {
        Ok(next) => next,
        refused => return ctl::print_scheduler_answer(printer, refused),
    };
    let started_at = Instant::now();
    loop {
        let members = sched.connect().and_then(|mut connection| Ok(connection.failover_members()?));
        match members.map(|members| members.into_iter().find(|it| it.is_leader)) {
            Ok(Some(leader)) if leader.name == next => {
                printer.print_line(&format!("{next} leads"))?;
                return Ok(0);
            }
            Ok(leader) => {
                let leader = match leader {
                    Some(member) => member.name,
                    None => "another member".to_owned(),
                };
                printer.print_error(&format!(
                    "{next} has not taken over, and {leader} leads: see the log of {next}"
                ))?;
                return Ok(EXIT_PARTIAL_FAILURE);
            }
            Err(error) if started_at.elapsed() > HANDOVER_TIMEOUT => return Err(error),
            Err(_) => std::thread::sleep(HANDOVER_POLL_INTERVAL),
        }
    }
}
