//! `dcctl members` and `dcctl handover`.

use super::standing::print;
use super::{Failed, NOT_ALL, Said, SchedArgs, ctl};
use dc_cli::columns::Column;
use dc_model::cluster::members::Member;
use serde_json::json;
use std::time::{Duration, Instant};

/// How long the next leader may take to answer, and the pause between two tries.
const PATIENCE: Duration = Duration::from_secs(30);
const PAUSE: Duration = Duration::from_millis(100);

const MEMBERS: &[Column<Member>] = &[
    Column::word("name", |it| it.name.clone()),
    Column::word("role", |it| it.role().to_owned()),
    Column::number("record", |it| it.record.to_string()),
    Column::number("behind", |it| it.behind.to_string()),
    Column::number("lag_s", |it| format!("{:.1}", it.lag_ms as f64 / 1000.0)),
    Column::word("version", |it| it.version.clone()),
    Column::word("config", |it| it.settings().to_owned()),
];

pub(super) fn list(sched: &SchedArgs, said: &mut Said<'_>, json: bool) -> Result<u8, Failed> {
    let object = |it: &Member| {
        json!({
            "name": it.name, "role": it.role(), "record": it.record, "behind": it.behind, "lag_ms": it.lag_ms,
            "version": it.version, "config": it.settings(),
        })
    };
    print(said, MEMBERS, &sched.dial()?.members()?, json.then_some(("members", object)))
}

pub(super) fn hand_over(sched: &SchedArgs, said: &mut Said<'_>, to: Option<String>) -> Result<u8, Failed> {
    let to = to.unwrap_or_default();
    if !to.is_empty() && dc_net::Name::parse(&to).is_err() {
        return Err(Failed::own(format!("{} is not a member's name", dc_sys::files::shown(&to))));
    }
    let next = match sched.dial()?.hand_over(to) {
        Ok(next) => next,
        refused => return ctl::tell(said, refused),
    };
    let began = Instant::now();
    loop {
        let members = sched.dial().and_then(|mut connection| Ok(connection.members()?));
        match members.map(|members| members.into_iter().find(|it| it.is_leader)) {
            Ok(Some(leader)) if leader.name == next => {
                said.line(&format!("{next} leads"))?;
                return Ok(0);
            }
            Ok(leader) => {
                let leader = leader.map_or("another member".to_owned(), |it| it.name);
                said.complain(&format!(
                    "{next} has not taken over, and {leader} leads: see the log of {next}"
                ))?;
                return Ok(NOT_ALL);
            }
            Err(error) if began.elapsed() > PATIENCE => return Err(error),
            Err(_) => std::thread::sleep(PAUSE),
        }
    }
}
