//! dcqueue's list of jobs.

use super::super::{CliError, CommandPrinter, EXIT_PARTIAL_FAILURE, filter, format_state_summary, watch};
use super::DcqueueCli;
use crate::list::ColumnPresets;
use crate::states::StateNames;
use crate::usage::{UsageJson, format_busy, format_bytes, format_memory_use};
use dc_cli::columns::TableColumn;
use dc_cli::table;
use dc_cli::times::{ListingTime, format_optional_clock, format_rfc3339};
use dc_client::{JobFields, JobState, SchedulerConnection};
use dc_model::cluster::JobRow;
use dc_model::cluster::query::history::JobUsageFilter;
use dc_model::cluster::query::job_request::JobRequest;
use dc_model::usage::Usage;
use dc_model::{JobEndState, JobId};
use dcrun_run::naming::Purpose;
use serde::{Serialize, Serializer};
use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Write};

pub(crate) fn job_state_name(row: &JobRow) -> &'static str {
    JobState::from_row(row).word()
}

/// A job with the extra data that its dcqueue row needs.
pub(super) struct DcqueueJobRow {
    row: JobRow,
    user: String,
    request: Option<JobRequest>,
    usage: Option<Usage>,
    now: ListingTime,
}

impl DcqueueJobRow {
    fn requested(&self) -> Option<RequestedResources> {
        let JobRequest { cores, nodes, memory_bytes, gpus, limit_ms, .. } = *self.request.as_ref()?;
        Some(RequestedResources { cores, nodes, memory_bytes, gpus, limit_ms })
    }

    fn labels(&self) -> [String; 2] {
        match &self.request {
            Some(request) => [request.queue.clone(), request.account.clone()],
            None => Default::default(),
        }
    }

    /// The cores and nodes that the job has, or waits for.
    fn size(&self) -> [u32; 2] {
        let is_waiting = self.row.cores == 0 && JobState::from_row(&self.row) == JobState::Waiting;
        if is_waiting { self.row.requested } else { [self.row.cores, self.row.nodes] }
    }
}

pub(super) const JOB_COLUMNS: &[TableColumn<DcqueueJobRow>] = &[
    TableColumn::numeric("id", |l| l.row.id.to_string()),
    TableColumn::left_aligned("name", |l| l.row.name.clone()),
    TableColumn::left_aligned("user", |l| l.user.clone()),
    TableColumn::left_aligned("state", |l| job_state_name(&l.row).to_owned()),
    TableColumn::numeric("ranks", |l| l.row.ranks.to_string()),
    TableColumn::numeric("cores", |l| l.size()[0].to_string()),
    TableColumn::numeric("nodes", |l| l.size()[1].to_string()),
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
    TableColumn::left_aligned("queue", |l| l.labels()[0].clone()),
    TableColumn::left_aligned("account", |l| l.labels()[1].clone()),
    TableColumn::numeric("limit", |l| format_optional_clock(l.requested().and_then(|it| it.limit_ms))),
    TableColumn::numeric("reqmem", |l| format_bytes(l.requested().and_then(|it| it.memory_bytes))),
    TableColumn::numeric("gpus", |l| {
        l.requested().filter(|it| it.gpus > 0).map(|it| it.gpus.to_string()).unwrap_or_default()
    }),
    TableColumn::left_aligned("submitted", |l| {
        l.request
            .as_ref()
            .map(|it| l.now.format_clock_at((it.submitted_ms / 1000).cast_signed()))
            .unwrap_or_default()
    }),
    TableColumn::numeric("cpu", |l| {
        format_busy(l.usage.map(|it| it.current.cores_milli), l.row.cores.into())
    }),
    TableColumn::numeric("mem", |l| {
        format_memory_use(
            l.usage.map(|it| it.current.mem_bytes),
            l.request.as_ref().and_then(|it| it.held_memory_bytes),
        )
    }),
    TableColumn::numeric("peak", |l| format_bytes(l.usage.map(|it| it.totals.peak_bytes))),
    TableColumn::numeric("totalcpu", |l| format_optional_clock(l.usage.map(|it| it.totals.cpu_us / 1000))),
    TableColumn::numeric("read", |l| format_bytes(l.usage.map(|it| it.totals.read_bytes))),
    TableColumn::numeric("written", |l| format_bytes(l.usage.map(|it| it.totals.written_bytes))),
    TableColumn::numeric("gpu", |l| {
        format_busy(
            l.usage.and_then(|it| it.current.known_gpus_milli()),
            l.request.as_ref().map_or(0, |it| it.held_gpus.into()),
        )
    }),
    TableColumn::numeric("gpumem", |l| {
        format_bytes(l.usage.map(|it| it.current.gpu_bytes).filter(|it| *it > 0))
    }),
    TableColumn::numeric("uid", |l| l.row.uid.to_string()),
    TableColumn::left_aligned("uuid", |l| l.row.uuid.to_string()),
];
const PRESETS: ColumnPresets = ColumnPresets {
    piped: "id,name,user,state,ranks,cores,nodes,cells,subtasks,time,end,reason",
    long: "id,uuid,name,user,state,status,ranks,cores,nodes,cells,subtasks,started,time,left,end,reason",
    terminal: "id,name,user,state,ranks,cores,nodes,gpus,cpu,mem,gpu,cells,subtasks,time,limit,end,reason",
    optional: &["reason", "cpu", "mem", "gpus", "gpu", "limit", "nodes", "subtasks", "end", "ranks", "cells"],
};
const REQUEST_COLUMNS: [&str; 6] = ["queue", "account", "limit", "reqmem", "gpus", "submitted"];
const USAGE_COLUMNS: [&str; 8] = ["cpu", "mem", "peak", "totalcpu", "read", "written", "gpu", "gpumem"];

/// Writes one job after the other, so that the text of a long queue is never in memory.
fn write_jobs_json(lines: impl Iterator<Item = DcqueueJobRow>, out: &mut dyn Write) -> io::Result<()> {
    let mut out = io::BufWriter::with_capacity(64 << 10, out);
    out.write_all(br#"{"v":1,"jobs":"#)?;
    serde_json::Serializer::new(&mut out).collect_seq(lines.map(DcqueueJobJson::from_row))?;
    out.write_all(b"}\n")?;
    out.flush()
}

#[derive(Serialize)]
struct RequestedResources {
    cores: u32,
    nodes: u32,
    memory_bytes: Option<u64>,
    gpus: u32,
    limit_ms: Option<u64>,
}

#[derive(Serialize)]
struct DcqueueJobJson {
    #[serde(flatten)]
    fields: JobFields,
    predicted_end: Option<String>,
    predicted_end_ms: Option<u64>,
    submitted: Option<String>,
    submitted_ms: Option<u64>,
    started: Option<String>,
    started_ms: Option<u64>,
    ended: Option<String>,
    ended_ms: Option<u64>,
    requested: Option<RequestedResources>,
    used: Option<UsageJson>,
}

impl DcqueueJobJson {
    fn from_row(line: DcqueueJobRow) -> Self {
        let labels = line.labels();
        let requested = line.requested();
        let DcqueueJobRow { row, user, request, usage, now } = line;
        let request = request.as_ref();
        let predicted_end_ms = now.unix_ms_ahead(row.left_ms);
        let submitted_ms = request.map(|it| it.submitted_ms);
        let started_ms = request.and_then(|it| it.started_ms);
        let started_ms = started_ms.or(now.unix_ms_ago(row.ran_ms.filter(|_| row.status.is_none())));
        let ended_ms = request.and_then(|it| it.ended_ms);
        Self {
            fields: JobFields::from_row(&row, user, labels),
            predicted_end: format_rfc3339(predicted_end_ms),
            predicted_end_ms,
            submitted: format_rfc3339(submitted_ms),
            submitted_ms,
            started: format_rfc3339(started_ms),
            started_ms,
            ended: format_rfc3339(ended_ms),
            ended_ms,
            requested,
            used: usage.map(|it| UsageJson::new(it.current, Some(it.totals))),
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
    pub(crate) fn from_cli(cli: &'a DcqueueCli, states: Option<&str>) -> Result<Self, CliError> {
        let named = cli.sched.resolve_jobs(cli.jobs.as_slice(), Purpose::Show)?;
        let ids: Vec<u64> = named.iter().map(|job| job.id).collect();
        let states = states.map(|given| StateNames::of_jobs().parse(given)).transpose()?;
        let names_ended = states
            .as_ref()
            .is_some_and(|states| JobEndState::ALL.iter().any(|state| states.contains(state.as_str())));
        Ok(Self {
            // A job selected by number is shown even if it has ended.
            includes_ended: cli.all || names_ended || !ids.is_empty(),
            ids,
            users: filter::parse_users(cli.user.as_deref(), cli.me)?,
            name: cli.name.as_deref(),
            states,
        })
    }

    /// Fetches the matching jobs. Also returns the requested job numbers that do not exist.
    pub(crate) fn fetch_jobs(
        &self,
        connection: &mut SchedulerConnection,
    ) -> Result<(Vec<JobRow>, Vec<u64>), CliError> {
        let mut rows = connection.list_jobs(self.ids.clone(), self.includes_ended, &())?;
        let found: BTreeSet<u64> = rows.iter().map(|row| row.id).collect();
        let absent = self.ids.iter().copied().filter(|id| !found.contains(id)).collect();
        rows.retain(|row| {
            self.users.as_ref().is_none_or(|users| users.contains(&row.uid))
                && self.name.is_none_or(|given| filter::is_name_listed(given, &row.name))
                && self.states.as_ref().is_none_or(|states| states.contains(job_state_name(row)))
        });
        if self.ids.is_empty() {
            let steps = connection.steps_of_interactive_jobs(&rows)?;
            rows.retain(|row| !steps.contains(&row.id));
        }
        rows.sort_by_key(|row| row.id);
        rows.dedup_by_key(|row| row.id);
        Ok((rows, absent))
    }
}

pub(super) fn list_jobs(cli: &DcqueueCli, printer: &mut CommandPrinter<'_>) -> Result<u8, CliError> {
    let (layout, is_json) = (cli.list.layout(JOB_COLUMNS, &PRESETS)?, cli.list.form.json);
    let job_filter = DcqueueJobFilter::from_cli(cli, cli.states.as_deref())?;
    watch::show(&cli.list, printer, |printer| {
        let mut connection = cli.sched.connect()?;
        let (rows, absent) = job_filter.fetch_jobs(&mut connection)?;
        // On a long queue each further question takes as long as the list itself.
        let needs_usage = is_json || layout.has_any(&USAGE_COLUMNS);
        let needs_requests = needs_usage || !cli.labels.is_empty() || layout.has_any(&REQUEST_COLUMNS);
        let requests = if needs_requests { connection.job_requests(&rows)? } else { Vec::new() };
        let mut usages = BTreeMap::new();
        if needs_usage && rows.iter().any(|row| row.cores > 0) {
            let has_steps = requests.iter().flatten().any(|request| request.is_step);
            let selection =
                JobUsageFilter { ids: job_filter.ids.clone(), is_detailed: has_steps, ..Default::default() };
            let of_jobs = connection.job_usage(selection)?.into_iter().filter(|it| it.of.task.is_none());
            usages.extend(of_jobs.map(|it| (it.of.job, it.usage)));
        }
        absent.iter().try_for_each(|id| printer.print_error(&filter::unknown_job_message(*id)))?;
        let labels = requests.iter().flatten().map(|request| [&request.queue, &request.account]);
        cli.labels.warn_about_unknown(&mut connection, labels, printer)?;
        let now = ListingTime::now_local();
        let mut users = BTreeMap::new();
        let mut requests = requests.into_iter();
        let lines = rows.into_iter().map(|row| {
            let user: &String = users.entry(row.uid).or_insert_with(|| filter::user_name(row.uid));
            let request = requests.next().flatten();
            let usage = usages.get(&JobId(row.id)).copied();
            DcqueueJobRow { user: user.clone(), request, usage, row, now: now.clone() }
        });
        let lines = lines.filter(|line| cli.labels.is_empty() || cli.labels.accepts(&line.labels()));
        let status = if absent.is_empty() { 0 } else { EXIT_PARTIAL_FAILURE };
        if is_json {
            write_jobs_json(lines, printer.out)?;
            return Ok((String::new(), status));
        }
        let lines: Vec<DcqueueJobRow> = lines.collect();
        let mut text = layout.render(&lines)?;
        if layout.has_summary() {
            let count =
                |word: &'static str| (lines.iter().filter(|l| job_state_name(&l.row) == word).count(), word);
            let counts: Vec<_> = JobState::all().map(JobState::word).map(count).collect();
            text += &table::render_note(&format_state_summary("job", lines.len(), &counts));
            text += &super::cron_runs::next_runs_footer(cli, &mut connection)?;
        }
        Ok((text, status))
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use dc_cli::columns::select_columns;
    use dc_model::JobUuid;

    fn line(id: u64, status: Option<u8>) -> DcqueueJobRow {
        let row = JobRow {
            id,
            uuid: JobUuid([7; 16]),
            name: "ocean\n".to_owned(),
            uid: 0,
            state: if status.is_some() { JobState::Unknown } else { JobState::Running },
            reason: String::new(),
            status,
            ranks: 8,
            cores: 4,
            nodes: 2,
            requested: [0; 2],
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
            request: None,
            usage: None,
            now: ListingTime::now_local(),
        }
    }

    #[test]
    fn job_list_prints_default_columns() {
        let columns = select_columns(JOB_COLUMNS, PRESETS.piped).ok().unwrap();
        assert_eq!(
            table::render_table(&columns, &[line(7, None)], true, &[]),
            "ID  NAME     USER  STATE    RANKS  CORES  NODES     CELLS  SUBTASKS  TIME  END  REASON\n \
             7  ocean\\n  ann   running      8      4      2  250/1000      3/16  1:05  -    -\n"
        );
        assert!(select_columns(JOB_COLUMNS, PRESETS.long).is_ok());
    }

    #[test]
    fn job_json_keeps_its_released_fields() {
        let job = DcqueueJobJson::from_row(line(7, None));
        let text = serde_json::to_string(&job).unwrap().replace(&job.fields.uuid, "U");
        assert_eq!(
            text.split(r#","predicted_end_ms""#).next().unwrap(),
            concat!(
                r#"{"id":7,"uuid":"U","name":"ocean\n","uid":0,"user":"ann","queue":"","account":"","state":"running","#,
                r#""reason":"","status":null,"ranks":8,"cores":4,"nodes":2,"subtasks":16,"subtasks_done":3,"cells":1000,"#,
                r#""cells_done":250,"ran_ms":65000,"left_ms":null,"predicted_end":null"#
            )
        );
    }

    #[test]
    fn ended_job_state_follows_exit_status() {
        let states = [None, Some(0), Some(3), Some(143), Some(124)]
            .map(|status| job_state_name(&line(1, status).row).to_owned());
        assert_eq!(states, ["running", "completed", "failed", "cancelled", "timeout"]);
        assert!(states.iter().all(|state| StateNames::of_jobs().parse(state).is_ok()));
    }
}
