//! Jobs in detail, and facts of the site: what Slurm's commands show (dc-squeue(1)).

use crate::cluster::{JobKind, ResourceRequest};
use crate::codec::{BoundedList, TruncatedText};
use crate::job::{Array, JobRecord, OutputTarget, StdinOption};
use crate::wire::fields::{ByLayout, CutText, Numbers};
use serde::{Deserialize, Serialize};

pub const NEVER_SATISFIED_REASON: &str = "DependencyNeverSatisfied";
/// The reason of a job that has its nodes, and waits for their prologs.
pub const PROLOG_REASON: &str = "Prolog";
/// The beginning of the reason of a job that waits only for the victims that it has preempted.
pub const PREEMPTING_REASON_PREFIX: &str = "preempts ";
/// The cause of the state "suspended" if an operator, and not a signal, has suspended the job.
pub const SUSPENDED_CAUSE: &str = "Suspended";

/// Selects the jobs that are listed in detail. An empty list accepts every value.
#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub struct JobDetailFilter {
    /// Selects these jobs and, with `include_steps`, the jobs in their allocations.
    #[serde(deserialize_with = "Numbers::deserialize")]
    pub ids: Vec<u64>,
    #[serde(deserialize_with = "Numbers::deserialize")]
    pub uids: Vec<u32>,
    #[serde(with = "ByLayout::<BoundedList<TruncatedText<4096>>>")]
    pub names: Vec<String>,
    pub include_ended: bool,
    /// Whether jobs in another job's allocation are included.
    pub include_steps: bool,
    /// Whether to fill [`JobDetail::files`], for which the scheduler decodes each job's record.
    pub include_files: bool,
    /// The lowest job number to list.
    pub first_id: u64,
    /// Whether to fill [`JobRunDetail::held_nodes`].
    pub include_held_nodes: bool,
}

#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub struct JobDetail {
    pub id: u64,
    pub uid: u32,
    #[serde(with = "CutText::<4096>")]
    pub name: String,
    /// The job's resource request, without inputs and state.
    pub resource_request: Box<ResourceRequest>,
    pub is_array: bool,
    /// For an array, the maximum number of tasks at a time.
    pub ranks: u32,
    /// Counted resources of a script on each node, or of a rank.
    pub resources: crate::GresCounts,
    pub priority: u64,
    /// Dates are in ms since 1970; 0: none.
    pub submitted_ms: u64,
    /// The begin time, or the end of the last hold or dependency if that is later.
    pub begin_ms: u64,
    /// The time limit, for an array that of each task; 0: none.
    pub limit_ms: u64,
    /// The job's program, directory and stream files. Filled only for users who may attach to the job.
    pub files: Option<Box<JobRecordDetail>>,
    /// One entry for a plain job. An array has one for each running task and one for all pending tasks; its ended tasks
    /// are in the accounting database.
    pub runs: Vec<JobRunDetail>,
}

impl JobDetail {
    /// As [`JobKind::runs_script`], also for an array that its request does not show to be one.
    #[must_use]
    pub fn runs_script(&self) -> bool {
        self.is_array || JobKind::of_request(&self.resource_request, None).runs_script()
    }
}

/// A job's program, working directory, task counts and stream files, taken from its job record.
#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub struct JobRecordDetail {
    #[serde(with = "CutText::<4096>")]
    pub program: String,
    #[serde(with = "CutText::<4096>")]
    pub cwd: String,
    /// The job's SLURM_NTASKS and SLURM_CPUS_PER_TASK, each 0 if unset; `None` once the job has ended.
    pub tasks: Option<(u32, u32)>,
    /// File name patterns of the streams; empty if a stream has no file.
    #[serde(with = "CutText::<4096>")]
    pub stdin: String,
    #[serde(with = "CutText::<4096>")]
    pub stdout: String,
    #[serde(with = "CutText::<4096>")]
    pub stderr: String,
}

impl JobRecordDetail {
    #[must_use]
    pub fn from_record(record: &JobRecord) -> Self {
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        let output = |to: &Option<OutputTarget>| match to {
            Some(OutputTarget::File(pattern)) => text(pattern),
            _ => String::new(),
        };
        let streams = &record.options.streams;
        let number = |prefix: &[u8]| {
            let value = record.env.iter().find_map(|entry| entry.strip_prefix(prefix));
            value.and_then(|value| text(value).parse().ok()).unwrap_or(0)
        };
        Self {
            tasks: (!record.is_abridged())
                .then(|| (number(b"SLURM_NTASKS="), number(b"SLURM_CPUS_PER_TASK="))),
            program: record.kernel.path.to_string_lossy().into_owned(),
            cwd: record.work_dir(),
            stdin: if let StdinOption::File(pattern) = &streams.stdin {
                text(pattern)
            } else {
                String::new()
            },
            stdout: output(&streams.stdout),
            stderr: output(&streams.stderr),
        }
    }
}

/// The state of a job, or of tasks of an array.
#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub struct JobRunDetail {
    pub tasks: Option<Array>,
    pub state: super::job_state::JobState,
    /// Slurm's reason code for a job that is pending or never ran; otherwise empty.
    pub cause: String,
    pub status: u8,
    /// The signal that killed the job, or 0.
    pub signal: u8,
    pub nodes: Vec<String>,
    /// The cores that the job holds, or else the fewest that it can start with.
    pub cores: u32,
    pub started_ms: u64,
    pub ended_ms: u64,
    pub elapsed_ms: u64,
    pub restarts: u32,
    /// Set for a running script, task or dcrun outside a script.
    pub held: Option<ResourceTotals>,
    /// The job number of the last of its tasks; 0 in an array of an earlier release, and for
    /// other jobs.
    pub number: u64,
    /// The time limit of tasks whose limit is not their array's; 0: none.
    pub limit_ms: Option<u64>,
    /// Filled on request.
    pub held_nodes: Vec<HeldNode>,
}

/// What a running job or task holds on one node.
#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub struct HeldNode {
    pub name: String,
    /// Slurm's numbers of the CPUs: the node's cores in their order, or their threads at a site that counts those.
    pub cpu_ids: crate::CpuSet,
    /// 0: no limit.
    pub mem_bytes: u64,
    /// The name, such as `gpu:a100`, and the index of each device.
    pub devices: Vec<(String, u32)>,
}

/// A job's resources, summed over its nodes.
#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub struct ResourceTotals {
    /// Cores, or hardware threads at a site that counts those.
    pub cpus: u32,
    pub tasks: u32,
    /// 0: no limit.
    pub mem_bytes: u64,
    pub gres: Vec<(String, u32)>,
    /// The cores that the job pays for, once it runs.
    pub billing: Option<u64>,
}

#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub struct ClusterInfo {
    pub name: String,
    /// How long an ended job is listed: Slurm's MinJobAge.
    pub min_job_age_ms: u64,
    pub lease_ms: u64,
    pub jobs_max: u64,
    /// The most tasks of an array.
    pub tasks_max: u64,
    /// The accounts of the user in question, the default first.
    pub accounts: Vec<String>,
    /// The user's default queue; `None` if the user has no queue.
    pub queue: Option<String>,
    /// The scheduler's date, in ms since 1970.
    pub now_ms: u64,
    /// Whether the site has switched the gather by MPI off.
    pub refuses_mpi_gather: bool,
    pub scheduler: SchedulerFacts,
}

/// The scheduler's settings that only `scontrol show config` shows.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub struct SchedulerFacts {
    /// The user that dcsched runs as.
    pub uid: u32,
    /// The longest time between the signal that stops a job and SIGKILL.
    pub grace_max_ms: u64,
    /// Whether any queue preempts another.
    pub has_preemption: bool,
}
