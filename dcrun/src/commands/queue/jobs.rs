//! dcqueue's list of jobs.

use super::super::{
    CliError, CommandPrinter, EXIT_PARTIAL_FAILURE, filter, format_state_summary, to_json_line, watch,
};
use super::DcqueueCli;
use dc_cli::columns::{TableColumn, select_columns};
use dc_cli::table;
use dc_cli::times::{ListingTime, format_optional_clock};
use dc_client::{JobFields, JobState, SchedulerConnection};
use dc_model::JobEndState;
use dc_model::cluster::JobRow;

use serde::Serialize;
use std::collections::{BTreeMap, BTreeSet};

fn all_job_state_names() -> Vec<&'static str> {
    JobState::all().map(JobState::word).collect()
}

/// Parses a comma-separated list of job states. `failed` also selects `out-of-memory`, `node-failed` and `preempted`.
pub(in crate::commands) fn parse_job_states(given: &str) -> Result<BTreeSet<String>, CliError> {
    let mut states = filter::parse_state_list(given, "job", &all_job_state_names())?;
    if states.contains(JobEndState::Failed.as_str()) {
        states.extend(
            [JobEndState::OutOfMemory, JobEndState::NodeFailed, JobEndState::Preempted]
                .map(|state| state.as_str().to_owned()),
        );
    }
    Ok(states)
}

pub(in crate::commands) fn job_state_name(row: &JobRow) -> &'static str {
    JobState::from_row(row).word()
}

/// A job with the extra data that its dcqueue row needs.
pub(super) struct DcqueueJobRow {
    row: JobRow,
    user: String,
    queue: String,
    account: String,
    now: ListingTime,
}

const JOB_COLUMNS: &[TableColumn<DcqueueJobRow>] = &[
    TableColumn::numeric("id", |l| l.row.id.to_string()),
    TableColumn::left_aligned("name", |l| l.row.name.clone()),
    TableColumn::left_aligned("user", |l| l.user.clone()),
    TableColumn::left_aligned("state", |l| job_state_name(&l.row).to_owned()),
    TableColumn::numeric("ranks", |l| l.row.ranks.to_string()),
    TableColumn::numeric("cores", |l| l.row.cores.to_string()),
    TableColumn::numeric("nodes", |l| l.row.nodes.to_string()),
    TableColumn::numeric("cells", |l| format!("{}/{}", l.row.cells_done, l.row.cells)),
    TableColumn::numeric("subtasks", |l| format!("{}/{}", l.row.subtasks_done, l.row.subtasks)),
    TableColumn::numeric("time", |l| format_optional_clock(l.row.ran_ms)),
    TableColumn::left_aligned("end", |l| l.now.format_clock_ahead(l.row.left_ms)),
    TableColumn::left_aligned("reason", |l| l.row.reason.clone()),
    TableColumn::numeric("left", |l| format_optional_clock(l.row.left_ms)),
    TableColumn::left_aligned("started", |l| {
        l.now.format_clock_ago(l.row.ran_ms.filter(|_| l.row.status.is_none()))
    }),
    TableColumn::numeric("status", |l| l.row.status.map(|status| status.to_string()).unwrap_or_default()),
    TableColumn::left_aligned("queue", |l| l.queue.clone()),
    TableColumn::left_aligned("account", |l| l.account.clone()),
    TableColumn::numeric("uid", |l| l.row.uid.to_string()),
    TableColumn::left_aligned("uuid", |l| l.row.uuid.to_string()),
];
const DEFAULT_COLUMNS: &str = "id,name,user,state,ranks,cores,nodes,cells,subtasks,time,end,reason";
const LONG_COLUMNS: &str =
    "id,uuid,name,user,state,status,ranks,cores,nodes,cells,subtasks,started,time,left,end,reason";

#[derive(Serialize)]
struct DcqueueJobsJson {
    v: u32,
    jobs: Vec<DcqueueJobJson>,
}

#[derive(Serialize)]
struct DcqueueJobJson {
    #[serde(flatten)]
    fields: JobFields,
    predicted_end: Option<String>,
}

impl DcqueueJobJson {
    fn from_row(DcqueueJobRow { row, user, queue, account, now }: DcqueueJobRow) -> Self {
        Self {
            fields: JobFields::from_row(&row, user, [queue, account]),
            predicted_end: now.rfc3339_ahead(row.left_ms),
        }
    }
}

pub(super) struct DcqueueJobFilter<'a> {
    ids: Vec<u64>,
    users: Option<BTreeSet<u32>>,
    name: Option<&'a str>,
    states: Option<BTreeSet<String>>,
    includes_ended: bool,
}

impl<'a> DcqueueJobFilter<'a> {
    pub fn from_cli(cli: &'a DcqueueCli, states: Option<&str>) -> Result<Self, CliError> {
        let ids = cli.jobs.as_deref().map(filter::parse_job_ids).transpose()?.unwrap_or_default();
        let is_all = cli.all || states == Some("all");
        let states = match states {
            None | Some("all") => None,
            Some(given) => Some(self::parse_job_states(given)?),
        };
        let names_ended = states
            .as_ref()
            .is_some_and(|states| JobEndState::ALL.iter().any(|state| states.contains(state.as_str())));
        Ok(Self {
            // A job selected by number is shown even if it has ended.
            includes_ended: is_all || names_ended || !ids.is_empty(),
            ids,
            users: filter::parse_users(cli.user.as_deref(), cli.me)?,
            name: cli.name.as_deref(),
            states,
        })
    }

    /// Fetches the matching jobs. Also returns the requested job numbers that do not exist.
    pub fn fetch_jobs(
        &self,
        connection: &mut SchedulerConnection,
    ) -> Result<(Vec<JobRow>, Vec<u64>), CliError> {
        let mut rows = connection.list_jobs(self.ids.clone(), self.includes_ended, &())?;
        let found: BTreeSet<u64> = rows.iter().map(|row| row.id).collect();
        let absent = self.ids.iter().copied().filter(|id| !found.contains(id)).collect();
        rows.retain(|row| {
            self.users.as_ref().is_none_or(|users| users.contains(&row.uid))
                && self.name.is_none_or(|name| name == row.name)
                && self.states.as_ref().is_none_or(|states| states.contains(job_state_name(row)))
        });
        rows.sort_by_key(|row| row.id);
        rows.dedup_by_key(|row| row.id);
        Ok((rows, absent))
    }
}

pub(super) fn list_jobs(cli: &DcqueueCli, printer: &mut CommandPrinter<'_>) -> Result<u8, CliError> {
    let names = cli.list.output.as_deref().unwrap_or(if cli.long { LONG_COLUMNS } else { DEFAULT_COLUMNS });
    let columns = select_columns(JOB_COLUMNS, names)?;
    let job_filter = DcqueueJobFilter::from_cli(cli, cli.states.as_deref())?;
    watch::show(&cli.list, printer, |printer| {
        let mut connection = cli.sched.connect()?;
        let (rows, absent) = job_filter.fetch_jobs(&mut connection)?;
        let labels = connection.job_queues_and_accounts(&rows)?;
        let has = |list: &Option<String>, names: &str| {
            list.as_ref().is_none_or(|list| list.split(',').any(|it| names.split(',').any(|name| it == name)))
        };
        absent.iter().try_for_each(|id| printer.print_error(&format!("there is no job {id}")))?;
        let now = ListingTime::now_local();
        let mut users = BTreeMap::new();
        let lines: Vec<DcqueueJobRow> = rows
            .into_iter()
            .zip(labels)
            .filter(|(_, [queue, account])| has(&cli.queue, queue) && has(&cli.account, account))
            .map(|(row, [queue, account])| {
                let user: &String = users.entry(row.uid).or_insert_with(|| filter::user_name(row.uid));
                DcqueueJobRow { user: user.clone(), queue, account, row, now: now.clone() }
            })
            .collect();
        let status = if absent.is_empty() { 0 } else { EXIT_PARTIAL_FAILURE };
        if cli.list.json {
            return Ok((
                to_json_line(&DcqueueJobsJson {
                    v: 1,
                    jobs: lines.into_iter().map(DcqueueJobJson::from_row).collect(),
                })?,
                status,
            ));
        }
        let mut text = table::render_table(&columns, &lines, !cli.list.noheader);
        if !cli.list.noheader {
            let count =
                |word: &'static str| (lines.iter().filter(|l| job_state_name(&l.row) == word).count(), word);
            text += &format!(
                "{}\n",
                format_state_summary(
                    "job",
                    lines.len(),
                    &all_job_state_names().into_iter().map(count).collect::<Vec<_>>()
                )
            );
            text += &super::cron_runs::next_runs_footer(cli, &mut connection)?;
        }
        Ok((text, status))
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use dc_model::JobUuid;

    fn line(id: u64, status: Option<u8>) -> DcqueueJobRow {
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
        DcqueueJobRow {
            row,
            user: "ann".to_owned(),
            queue: String::new(),
            account: String::new(),
            now: ListingTime::now_local(),
        }
    }

    #[test]
    fn job_list_prints_default_columns() {
        let columns = select_columns(JOB_COLUMNS, DEFAULT_COLUMNS).ok().unwrap();
        assert_eq!(
            table::render_table(&columns, &[line(7, None)], true),
            "ID  NAME     USER  STATE    RANKS  CORES  NODES     CELLS  SUBTASKS  TIME  END  REASON\n \
             7  ocean\\n  ann   running      8      4      2  250/1000      3/16  1:05  -    -\n"
        );
        assert!(select_columns(JOB_COLUMNS, LONG_COLUMNS).is_ok());
    }

    #[test]
    fn job_json_keeps_its_released_fields() {
        let job = DcqueueJobJson::from_row(line(7, None));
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
    fn ended_job_state_follows_exit_status() {
        let states = [None, Some(0), Some(3), Some(143), Some(124)]
            .map(|status| job_state_name(&line(1, status).row).to_owned());
        assert_eq!(states, ["running", "completed", "failed", "cancelled", "timeout"]);
        assert!(states.iter().all(|state| super::parse_job_states(state).is_ok()));
    }
}
