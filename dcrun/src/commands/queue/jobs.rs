//! dcqueue's list of jobs.

use super::super::{Failed, NOT_ALL, Said, document, filter, sum, watch};
use super::Cli;
use dc_cli::columns::{Column, choose};
use dc_cli::table;
use dc_cli::times::{Now, span};
use dc_client::{Connection, JobFields, JobState};
use dc_model::EndState;
use dc_model::cluster::JobRow;

use serde::Serialize;
use std::collections::{BTreeMap, BTreeSet};

fn all_states() -> Vec<&'static str> {
    JobState::all().map(JobState::word).collect()
}

/// Parses a list of job states. `failed` includes the failures that have their own state.
pub(in crate::commands) fn states(given: &str) -> Result<BTreeSet<String>, Failed> {
    let mut states = filter::words(given, "job", &all_states())?;
    if states.contains(EndState::Failed.word()) {
        states.extend(
            [EndState::OutOfMemory, EndState::NodeFailed, EndState::Preempted]
                .map(|state| state.word().to_owned()),
        );
    }
    Ok(states)
}

pub(in crate::commands) fn state(row: &JobRow) -> &'static str {
    JobState::of(row).word()
}

/// A job with the extra data that its dcqueue row needs.
pub(super) struct Line {
    row: JobRow,
    user: String,
    queue: String,
    account: String,
    now: Now,
}

const COLUMNS: &[Column<Line>] = &[
    Column::number("id", |l| l.row.id.to_string()),
    Column::word("name", |l| l.row.name.clone()),
    Column::word("user", |l| l.user.clone()),
    Column::word("state", |l| state(&l.row).to_owned()),
    Column::number("ranks", |l| l.row.ranks.to_string()),
    Column::number("cores", |l| l.row.cores.to_string()),
    Column::number("nodes", |l| l.row.nodes.to_string()),
    Column::number("cells", |l| format!("{}/{}", l.row.cells_done, l.row.cells)),
    Column::number("subtasks", |l| format!("{}/{}", l.row.subtasks_done, l.row.subtasks)),
    Column::number("time", |l| span(l.row.ran_ms)),
    Column::word("end", |l| l.now.clock_ahead(l.row.left_ms)),
    Column::word("reason", |l| l.row.reason.clone()),
    Column::number("left", |l| span(l.row.left_ms)),
    Column::word("started", |l| l.now.clock_ago(l.row.ran_ms.filter(|_| l.row.status.is_none()))),
    Column::number("status", |l| l.row.status.map(|status| status.to_string()).unwrap_or_default()),
    Column::word("queue", |l| l.queue.clone()),
    Column::word("account", |l| l.account.clone()),
    Column::number("uid", |l| l.row.uid.to_string()),
    Column::word("uuid", |l| l.row.uuid.to_string()),
];
const USUAL: &str = "id,name,user,state,ranks,cores,nodes,cells,subtasks,time,end,reason";
const LONG: &str =
    "id,uuid,name,user,state,status,ranks,cores,nodes,cells,subtasks,started,time,left,end,reason";

#[derive(Serialize)]
struct Document {
    v: u32,
    jobs: Vec<Job>,
}

#[derive(Serialize)]
struct Job {
    #[serde(flatten)]
    fields: JobFields,
    predicted_end: Option<String>,
}

impl Job {
    fn of(Line { row, user, queue, account, now }: Line) -> Self {
        Self {
            fields: JobFields::of(&row, user, [queue, account]),
            predicted_end: now.rfc3339_ahead(row.left_ms),
        }
    }
}

pub(super) struct Wanted<'a> {
    ids: Vec<u64>,
    users: Option<BTreeSet<u32>>,
    name: Option<&'a str>,
    states: Option<BTreeSet<String>>,
    ended: bool,
}

impl<'a> Wanted<'a> {
    pub fn of(cli: &'a Cli, states: Option<&str>) -> Result<Self, Failed> {
        let ids = cli.jobs.as_deref().map(filter::jobs).transpose()?.unwrap_or_default();
        let is_all = cli.all || states == Some("all");
        let states = match states {
            None | Some("all") => None,
            Some(given) => Some(self::states(given)?),
        };
        let names_ended = states
            .as_ref()
            .is_some_and(|states| EndState::ALL.iter().any(|state| states.contains(state.word())));
        Ok(Self {
            // A job selected by number is shown even if it has ended.
            ended: is_all || names_ended || !ids.is_empty(),
            ids,
            users: filter::users(cli.user.as_deref(), cli.me)?,
            name: cli.name.as_deref(),
            states,
        })
    }

    /// Fetches the matching jobs. Also returns the requested job numbers that do not exist.
    pub fn ask(&self, connection: &mut Connection) -> Result<(Vec<JobRow>, Vec<u64>), Failed> {
        let mut rows = connection.jobs(self.ids.clone(), self.ended, &())?;
        let found: BTreeSet<u64> = rows.iter().map(|row| row.id).collect();
        let absent = self.ids.iter().copied().filter(|id| !found.contains(id)).collect();
        rows.retain(|row| {
            self.users.as_ref().is_none_or(|users| users.contains(&row.uid))
                && self.name.is_none_or(|name| name == row.name)
                && self.states.as_ref().is_none_or(|states| states.contains(state(row)))
        });
        rows.sort_by_key(|row| row.id);
        rows.dedup_by_key(|row| row.id);
        Ok((rows, absent))
    }
}

pub(super) fn run(cli: &Cli, said: &mut Said<'_>) -> Result<u8, Failed> {
    let names = cli.list.output.as_deref().unwrap_or(if cli.long { LONG } else { USUAL });
    let columns = choose(COLUMNS, names)?;
    let wanted = Wanted::of(cli, cli.states.as_deref())?;
    watch::show(&cli.list, said, |said| {
        let mut connection = cli.sched.dial()?;
        let (rows, absent) = wanted.ask(&mut connection)?;
        let labels = connection.labels(&rows)?;
        let has = |list: &Option<String>, names: &str| {
            list.as_ref().is_none_or(|list| list.split(',').any(|it| names.split(',').any(|name| it == name)))
        };
        absent.iter().try_for_each(|id| said.complain(&format!("there is no job {id}")))?;
        let now = Now::here();
        let mut users = BTreeMap::new();
        let lines: Vec<Line> = rows
            .into_iter()
            .zip(labels)
            .filter(|(_, [queue, account])| has(&cli.queue, queue) && has(&cli.account, account))
            .map(|(row, [queue, account])| {
                let user: &String = users.entry(row.uid).or_insert_with(|| filter::user_name(row.uid));
                Line { user: user.clone(), queue, account, row, now: now.clone() }
            })
            .collect();
        let status = if absent.is_empty() { 0 } else { NOT_ALL };
        if cli.list.json {
            return Ok((
                document(&Document { v: 1, jobs: lines.into_iter().map(Job::of).collect() })?,
                status,
            ));
        }
        let mut text = table::draw(&columns, &lines, !cli.list.noheader);
        if !cli.list.noheader {
            let count = |word: &'static str| (lines.iter().filter(|l| state(&l.row) == word).count(), word);
            text += &format!(
                "{}\n",
                sum("job", lines.len(), &all_states().into_iter().map(count).collect::<Vec<_>>())
            );
            text += &super::runs::footer(cli, &mut connection)?;
        }
        Ok((text, status))
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use dc_model::JobUuid;

    fn line(id: u64, status: Option<u8>) -> Line {
        let row = JobRow {
            id,
            uuid: JobUuid([7; 16]),
            name: "ocean\n".to_owned(),
            uid: 0,
            state: if status.is_some() { "ended" } else { "running" }.to_owned(),
            reason: String::new(),
            status,
            ranks: 8,
            cores: 4,
            nodes: 2,
            subtasks: 16,
            subtasks_done: 3,
            cells: 1000,
            cells_done: 250,
            ran_ms: Some(65_000),
            left_ms: None,
        };
        Line { row, user: "ann".to_owned(), queue: String::new(), account: String::new(), now: Now::here() }
    }

    #[test]
    fn the_usual_columns() {
        let columns = choose(COLUMNS, USUAL).ok().unwrap();
        assert_eq!(
            table::draw(&columns, &[line(7, None)], true),
            "ID  NAME     USER  STATE    RANKS  CORES  NODES     CELLS  SUBTASKS  TIME  END  REASON\n \
             7  ocean\\n  ann   running      8      4      2  250/1000      3/16  1:05  -    -\n"
        );
        assert!(choose(COLUMNS, LONG).is_ok());
    }

    #[test]
    fn the_released_fields_of_json() {
        let job = Job::of(line(7, None));
        assert_eq!(
            serde_json::to_string(&job).unwrap().replace(&job.fields.uuid, "U"),
            concat!(
                r#"{"id":7,"uuid":"U","name":"ocean\n","uid":0,"user":"ann","queue":"","account":"","state":"running","#,
                r#""reason":"","status":null,"ranks":8,"cores":4,"nodes":2,"subtasks":16,"subtasks_done":3,"cells":1000,"#,
                r#""cells_done":250,"ran_ms":65000,"left_ms":null,"predicted_end":null}"#
            )
        );
    }

    #[test]
    fn how_a_job_ended_is_its_state() {
        let states = [None, Some(0), Some(3), Some(143), Some(124)]
            .map(|status| state(&line(1, status).row).to_owned());
        assert_eq!(states, ["running", "completed", "failed", "cancelled", "timeout"]);
        assert!(states.iter().all(|state| super::states(state).is_ok()));
    }
}
