//! scontrol's commands that act on jobs. As in Slurm, each task of an array is accepted or refused by itself.

use super::ids::{SlurmJobIdFilter, SlurmJobSpec, format_task_list};
use super::job::{self, SlurmJobRow};
use super::state::{COMPLETED, PENDING, RUNNING};
use dc_cli::CliError;
use dc_client::{ClusterError, SchedulerConnection};
use dc_model::cluster::control::OperatorOrder;
use dc_model::cluster::query::detail::{ClusterInfo, JobDetailFilter};
use dc_model::cluster::{Change, Hold};
use dc_model::job::Array;
use dc_model::syntax::timespec;
use dcrun_commands::change;
use std::collections::BTreeMap;

pub(super) const INVALID_JOB_ID_MESSAGE: &str = "Invalid job id specified";
const FINISHED_MESSAGE: &str = "Job has already finished";
const PENDING_MESSAGE: &str = "Job is pending execution";

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum JobOperation<'a> {
    Hold,
    Release,
    Requeue {
        holds: bool,
        skips_completed: bool,
    },
    /// The keys are in lower case.
    Update(&'a [(String, String)]),
    Suspend,
    Resume,
    Top,
}

impl JobOperation<'_> {
    /// Acts on the jobs that one argument names by id or by `name=NAME`. Returns a line for each refusal.
    pub(super) fn apply(
        self,
        connection: &mut SchedulerConnection,
        setup: &ClusterInfo,
        word: &str,
    ) -> Result<Vec<String>, CliError> {
        let (key, value) = word.split_once('=').unwrap_or(("job", word));
        let invalid_id = Ok(vec![format!("{INVALID_JOB_ID_MESSAGE} for job {value}")]);
        let mut selection = JobDetailFilter::default();
        let mut ids = SlurmJobIdFilter::default();
        match (key.to_lowercase().as_str(), SlurmJobSpec::parse(value)) {
            ("name" | "jobname", _) => selection.names.push(value.to_owned()),
            ("job" | "jobid", Some(spec)) if spec.step.is_none() => {
                ids = self.narrowed_to_caller(spec).resolved(connection)?.into();
                selection.include_ended = true;
            }
            _ => return invalid_id,
        }
        let names_tasks = ids.job_specs().any(|spec| spec.tasks.is_some());
        let rows = if names_tasks {
            job::fetch_job_rows(connection, setup.clone(), selection, &ids)?
        } else {
            job::fetch_recent_jobs(connection, setup.clone(), selection, &ids)?
        };
        if rows.is_empty() {
            return invalid_id;
        }
        let mut lines = Vec::new();
        for rows in rows.chunk_by(|a, b| a.detail.id == b.detail.id) {
            let mut accepted = Vec::new();
            let mut refused: BTreeMap<&str, Vec<&SlurmJobRow>> = BTreeMap::new();
            for row in rows.iter().filter(|row| !self.passes_over(row)) {
                match self.refusal(row) {
                    Some(why) => refused.entry(why).or_default().push(row),
                    None => accepted.push(row),
                }
            }
            if !accepted.is_empty() {
                // A hold of the whole array would also keep back an ended task that is requeued later.
                let is_partial = names_tasks || self == Self::Hold && !refused.is_empty();
                lines.extend(self.send(connection, &accepted, is_partial)?);
            }
            for (why, rows) in refused {
                lines.push(match tasks_of(&rows) {
                    Some(tasks) => format!("{}_{}: {why}", rows[0].detail.id, format_task_list(&tasks)),
                    None => format!("{why} for job {value}"),
                });
            }
        }
        Ok(lines)
    }

    /// The last task of an array has the array's number. When it requeues `$SLURM_JOB_ID`, it means itself.
    fn narrowed_to_caller(self, spec: SlurmJobSpec) -> SlurmJobSpec {
        if !matches!(self, Self::Requeue { .. }) || spec.tasks.is_some() || spec.has_wildcard {
            return spec;
        }
        SlurmJobSpec { tasks: change::own_task_with_number(spec.job), ..spec }
    }

    fn passes_over(self, row: &SlurmJobRow) -> bool {
        matches!(self, Self::Requeue { skips_completed: true, .. }) && row.state == COMPLETED
    }

    /// Slurm's reason for leaving a job or some tasks alone.
    fn refusal(self, row: &SlurmJobRow) -> Option<&'static str> {
        let request = &row.detail.resource_request;
        match self {
            Self::Requeue { .. } if request.is_interactive() => {
                Some("Only batch jobs are accepted or processed")
            }
            Self::Requeue { .. } | Self::Suspend | Self::Resume if row.state == PENDING => {
                Some(PENDING_MESSAGE)
            }
            Self::Requeue { .. } if request.no_requeue => Some("Requested operation is presently disabled"),
            Self::Suspend | Self::Resume if row.state.has_ended() => {
                Some("Job/step already completing or completed")
            }
            Self::Resume if row.state == RUNNING => Some("Job is not suspended"),
            Self::Hold | Self::Release | Self::Update(_) | Self::Top if row.state.has_ended() => {
                Some(FINISHED_MESSAGE)
            }
            Self::Update(settings)
                if row.detail.is_array && row.state != PENDING && changes_size(settings) =>
            {
                Some("Job is no longer pending execution")
            }
            _ => None,
        }
    }

    /// Sends the scheduler the operation for these rows of one job. Returns the line for its refusal.
    fn send(
        self,
        connection: &mut SchedulerConnection,
        rows: &[&SlurmJobRow],
        names_tasks: bool,
    ) -> Result<Option<String>, CliError> {
        let detail = &rows[0].detail;
        let tasks = tasks_of(rows);
        let named_tasks = tasks.clone().filter(|_| names_tasks);
        let mut change = Change::default();
        let sent = match self {
            Self::Suspend | Self::Resume => {
                let is_suspended = self == Self::Suspend;
                // Suspending a whole array would keep its waiting tasks from starting.
                let has_separate_tasks = detail.resource_request.first_task_number != 0;
                let order = match if is_suspended && has_separate_tasks { tasks } else { named_tasks } {
                    Some(tasks) => OperatorOrder::SuspendTasks { job: detail.id, tasks, is_suspended },
                    None => OperatorOrder::Suspend { jobs: vec![detail.id], is_suspended },
                };
                connection.send_order(order).map(drop)
            }
            Self::Requeue { holds, .. } => {
                change.held = if holds { Some(Hold::ByUser) } else { None };
                send_change(connection, detail.id, Change { requeue: true, tasks, ..change })
            }
            Self::Top => {
                send_change(connection, detail.id, Change { top_rank: Some(0), tasks: named_tasks, ..change })
            }
            // Only a script can be held while it runs, so there is nothing to release in another job.
            Self::Release if !detail.is_array && detail.resource_request.waits.held == Hold::No => Ok(()),
            Self::Hold | Self::Release => {
                change.held = Some(if self == Self::Hold { Hold::ByUser } else { Hold::No });
                send_change(connection, detail.id, Change { tasks: named_tasks, ..change })
            }
            Self::Update(settings) => {
                let is_relative =
                    |(key, value): &(String, String)| key == "timelimit" && value.starts_with(['+', '-']);
                if settings.iter().any(is_relative)
                    && rows.iter().any(|row| row.detail.limit_ms != detail.limit_ms)
                {
                    let why = "these tasks have different time limits: give an absolute one";
                    return Ok(Some(format!("scontrol: error: {why}")));
                }
                for (key, value) in settings {
                    change = match add_setting(change, rows[0], key, value) {
                        Ok(change) => change,
                        Err(why) => return Ok(Some(format!("scontrol: error: {why}"))),
                    };
                }
                if change.ranks_max.is_none() {
                    change.tasks = named_tasks;
                }
                send_change(connection, detail.id, change)
            }
        };
        match sent {
            Ok(()) => Ok(None),
            Err(ClusterError::Refused { text, .. }) => Ok(Some(format!("scontrol: error: {text}"))),
            Err(error) => Err(error.into()),
        }
    }
}

fn changes_size(settings: &[(String, String)]) -> bool {
    settings.iter().any(|(key, value)| {
        let parsed = change::parse_update_setting(Change::default(), &format!("{key}={value}"));
        matches!(parsed, Ok(change) if change.size.is_some())
    })
}

/// The tasks of all these rows; `None` if the job is no array.
fn tasks_of(rows: &[&SlurmJobRow]) -> Option<Array> {
    let indices = rows.iter().flat_map(|row| &row.run.tasks).flat_map(Array::indices);
    Array::from_indices(indices.collect()).ok()
}

fn send_change(connection: &mut SchedulerConnection, id: u64, change: Change) -> Result<(), ClusterError> {
    let answer = change::request_change(connection, vec![id], change)?;
    let warning_prefix = format!("job {id}: ");
    for line in answer.lines().filter(|line| line.starts_with(&warning_prefix)) {
        dc_cli::print_error_line("scontrol", &format!("Warning: {line}"));
    }
    Ok(())
}

fn add_setting(mut change: Change, job: &SlurmJobRow, key: &str, value: &str) -> Result<Change, String> {
    let mut value = value.to_owned();
    match key {
        // In Slurm a job is held for as long as its priority is 0.
        "priority" if value == "0" => return Ok(Change { held: Some(Hold::ByUser), ..change }),
        "priority" if job.detail.resource_request.waits.held != Hold::No => change.held = Some(Hold::No),
        "timelimit" => value = resolve_relative_limit(job, &value)?,
        "dependency" if value == "0" => value.clear(),
        _ => {}
    }
    change::parse_update_setting(change, &format!("{key}={value}")).map_err(|error| error.to_string())
}

/// Applies a relative time limit (`+TIME` or `-TIME`) to the job's current limit, and returns the result as
/// `MINUTES:SECONDS`. Other values are returned unchanged.
fn resolve_relative_limit(job: &SlurmJobRow, value: &str) -> Result<String, String> {
    let Some(span) = value.strip_prefix(['+', '-']) else { return Ok(value.to_owned()) };
    let ms = match timespec::parse(span).map_err(|error| error.to_string())? {
        Some(span) => span.ms,
        None => 0,
    };
    let old = job.detail.limit_ms;
    match if value.starts_with('+') { old.saturating_add(ms) } else { old.saturating_sub(ms) } / 1000 {
        _ if old == 0 => Err("the job has no time limit to change".to_owned()),
        0 => Err("the time limit is shorter than that".to_owned()),
        s => Ok(format!("{}:{:02}", s / 60, s % 60)),
    }
}
