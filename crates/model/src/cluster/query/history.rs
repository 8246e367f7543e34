//! The usage of running jobs and of nodes, and the history of one job.

use super::accounting::AccountingEntry;
use crate::JobId;
use crate::cluster::{ResourceRequest, RunId};
use crate::usage::{CurrentUsage, Usage, UsageSeries};
use crate::wire::fields::{CutText, Numbers};
use serde::{Deserialize, Serialize};

impl RunId {
    /// The `position` of its accounting entry.
    #[must_use]
    pub fn position(self) -> u64 {
        self.task.map_or(0, |index| u64::from(index) + 1)
    }

    #[must_use]
    pub fn of_entry(entry: &AccountingEntry) -> Self {
        Self { job: JobId(entry.id), task: entry.position.checked_sub(1).and_then(|it| it.try_into().ok()) }
    }
}

/// Selects running jobs whose usage is listed.
#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub struct JobUsageFilter {
    /// Selects these jobs; empty: all.
    #[serde(deserialize_with = "Numbers::deserialize")]
    pub ids: Vec<u64>,
    /// Whether to list steps too, and to fill [`JobUsage::details`].
    pub is_detailed: bool,
    /// The lowest job or task to list.
    pub first: RunId,
}

/// The usage of a running job, array, array task or step.
#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub struct JobUsage {
    /// A step is a job with a number of its own.
    pub of: RunId,
    /// With that of its steps, running or ended. An array has the sum of its tasks.
    pub usage: Usage,
    pub details: Option<Box<JobUsageDetails>>,
}

#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub struct JobUsageDetails {
    /// For a step, the script or task that it runs in.
    pub parent: Option<RunId>,
    /// Without steps: for a script or task, Slurm's step `batch`.
    pub own: Usage,
    /// The usage of the job's own processes on each node where they run, by node name.
    pub nodes: Vec<(String, Usage)>,
}

/// What the jobs on a node use together.
#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub struct NodeUsage {
    pub name: String,
    pub current: CurrentUsage,
    /// At most the last 107 minutes, and nothing from before the scheduler's start. Empty unless it was asked for.
    pub series: UsageSeries,
}

/// What is known of one job or array task, whether it waits, runs or has ended.
#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub struct JobHistory {
    pub entry: AccountingEntry,
    /// Why the job has failed, in one line. Empty if its state tells all. Only for the owner and operators.
    #[serde(with = "CutText::<4096>")]
    pub cause: String,
    /// With that of its steps. An array has the sum of its tasks.
    pub usage: Usage,
    pub series: UsageSeries,
    /// `None` if the job has ended under an earlier release, or its history has made room for newer ones.
    pub request: Option<Box<ResourceRequest>>,
    /// Like `request`, and only for the owner and operators. A task has those of its array.
    pub records: Option<Box<JobHistoryRecords>>,
}

/// A job's description and decisions, still encoded. `dc_client::job_history` reads them.
#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub struct JobHistoryRecords {
    /// The job record without its environment. That of a very large job is without its lists too.
    #[serde(with = "serde_bytes")]
    pub job_record: Vec<u8>,
    /// The job's first decisions: of each the kind u16 and the payload after its length. Empty for a task.
    #[serde(with = "serde_bytes")]
    pub decisions: Vec<u8>,
    /// Whether later decisions are missing.
    pub is_truncated: bool,
    /// If decisions are missing, the final state of an ended job, unless it is very large too.
    #[serde(with = "serde_bytes")]
    pub state: Vec<u8>,
    /// The names of the nodes that the decisions refer to.
    pub nodes: Vec<(u32, String)>,
}
