//! The JSON types in which the REST interface lists jobs.

use crate::job::description::Description;
use crate::usage::{Requested, Used};
use dc_client::JobFields;
use dc_client::report::JobRunReport;
use dc_model::job::JobSubtasks;
use serde::Serialize;
use utoipa::ToSchema;

#[derive(Clone, Debug, Default, Serialize, ToSchema)]
pub struct Job {
    /// Its name in routes: the number of a cluster's job, the uuid of a local one.
    pub key: String,
    /// `cluster` or `local`.
    pub source: &'static str,
    #[serde(flatten)]
    pub fields: JobFields,
    pub held: bool,
    pub submitted_unix_ms: Option<u64>,
    pub started_unix_ms: Option<u64>,
    pub ended_unix_ms: Option<u64>,
    pub limit_ms: Option<u64>,
    /// Whether it is a batch script, or an array of them.
    pub batch: bool,
    /// Whether it is the allocation of an salloc, or of an srun outside of a job. `batch` is true then too.
    pub interactive: bool,
    /// How often a script or its tasks have run again; of another job, its repeated attempts.
    pub restarts: u64,
    /// The script in which it runs.
    pub parent: Option<u64>,
    /// For an srun its number in the script, as `0`, or `7.0` in task 7 of an array.
    pub step: Option<String>,
    pub requested: Option<Requested>,
    /// Null until a scheduler has measured it.
    pub used: Option<Used>,
    /// The controls that fit its state and this user's rights.
    pub actions: Vec<&'static str>,
    /// Whether its layout, events, subtasks and timeline can be asked for.
    pub viewable: bool,
}

#[derive(Clone, Debug, Default, Serialize, ToSchema)]
pub struct JobDetail {
    #[serde(flatten)]
    pub job: Job,
    /// The scheduler's account of why it waits.
    pub explanation: String,
    #[serde(flatten)]
    pub description: Description,
    /// Its nodes in a cluster, such as `n[1-4]`.
    pub node_list: String,
    pub directory: Option<String>,
    /// Of a job with a directory, once an attempt has ended.
    pub report: Option<Report>,
}

/// The fields are those of `dcrun --report --json`.
#[derive(Clone, Debug, Serialize, ToSchema)]
pub struct Report {
    runs: u64,
    wall_ns: u64,
    predicted_ns: Option<u64>,
    balance: f64,
    balance_time: Option<f64>,
    efficiency: f64,
    cores: u32,
    usable: u32,
    core_ns: u64,
    lost_ns: u64,
    attempts_lost: u64,
    restarts: u64,
    slowest: Option<Slowest>,
}

#[derive(Clone, Debug, Serialize, ToSchema)]
struct Slowest {
    subtask: u32,
    name: String,
    ran_ns: u64,
}

impl Report {
    pub fn from_figures(it: &JobRunReport, subtasks: &JobSubtasks) -> Self {
        let slowest = it.slowest.as_ref().and_then(|slowest| {
            let name = subtasks
                .label(slowest.subtask)
                .unwrap_or(subtasks.get(slowest.subtask)?.display_name(slowest.subtask));
            Some(Slowest { subtask: slowest.subtask.0, name, ran_ns: slowest.ran_ns })
        });
        Self {
            runs: it.runs,
            wall_ns: it.wall_ns,
            predicted_ns: it.predicted_ns,
            balance: it.balance,
            balance_time: it.balance_time,
            efficiency: it.efficiency,
            cores: it.cores,
            usable: it.usable,
            core_ns: it.core_ns,
            lost_ns: it.lost_ns,
            attempts_lost: it.attempts_lost,
            restarts: it.restarts,
            slowest,
        }
    }
}

/// The figures of a job that lists show and are sorted by, and that a scheduler's row lacks.
#[derive(Clone, Copy, Default)]
pub struct JobFigures {
    /// The job's cores, and the thousandths that are busy.
    pub cores: (u64, u64),
    pub peak_bytes: u64,
    pub submitted_unix_ms: Option<u64>,
    pub ran_ms: Option<u64>,
}

impl JobFigures {
    pub fn of(job: &Job) -> Self {
        let requested = job.requested.as_ref();
        let cores = match requested {
            Some(requested) if requested.cores > 0 => requested.cores,
            _ => job.fields.cores.into(),
        };
        let (used_cores_milli, peak_bytes) = match &job.used {
            Some(used) => ((used.cores * 1000.0) as u64, used.compared_peak_bytes(requested)),
            None => (0, 0),
        };
        Self {
            cores: (cores, used_cores_milli),
            peak_bytes,
            submitted_unix_ms: job.submitted_unix_ms,
            ran_ms: job.fields.ran_ms,
        }
    }
}

/// A coarse group of job states. Jobs are listed in this order.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum JobStateGroup {
    Running,
    Waiting,
    Ended,
}

impl JobStateGroup {
    pub fn from_state_word(state: &str) -> Self {
        match state {
            "running" | "suspended" | "stopping" | "merging" => Self::Running,
            "waiting" => Self::Waiting,
            _ => Self::Ended,
        }
    }
}
