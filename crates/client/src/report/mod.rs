//! A job's report: predicted and actual time, balance, efficiency, lost time and slow subtasks. It is built from the
//! job's records: during the run as they are made, or by `--report` from the journal.

mod builder;
mod efficiency;
mod progress;
mod resized;
mod slowest;

pub use builder::{JobReportBuilder, SubtaskTiming};
pub use efficiency::{JobEfficiency, MemoryScope};
pub use progress::{JobRunProgress, JobRunState};
pub use resized::RequestResizeSummary;
pub use slowest::{AttemptLocation, SlowestSubtask, SlownessCause};

/// The figures of a job's report.
#[derive(Clone, PartialEq, Debug)]
pub struct JobRunReport {
    pub progress: JobRunProgress,
    pub runs: u64,
    /// The host of the last run.
    pub host: String,
    pub subtasks_total: u32,
    pub done: u64,
    /// The number of attempts restarted after a failure.
    pub restarts: u64,
    /// The number of attempts that failed or were abandoned.
    pub attempts_lost: u64,
    /// The number of lost attempts whose run time is unknown, because their dcrun died.
    pub unmeasured: u64,
    /// The wall time in ns: from the start of each run to the end of its last rank, summed over the runs.
    pub wall_ns: u64,
    /// The wall time predicted before the first run, in ns.
    pub predicted_ns: Option<u64>,
    /// The cost of the most expensive subtask divided by the mean, in cells.
    pub balance: f64,
    /// The longest run time of a finished subtask divided by the mean. For an MPI job this uses the ranks' times
    /// outside MPI, and is `None` if those were not measured.
    pub balance_time: Option<f64>,
    /// The number of cores available to the job.
    pub cores: u32,
    /// The number of cores that ranks could hold at once.
    pub usable: u32,
    /// The core time that ranks held, divided by the core time that they could have held. Time measured inside MPI does
    /// not count as held.
    pub efficiency: f64,
    /// The core time that ranks held, in ns.
    pub core_ns: u64,
    /// The wasted part of `core_ns`: the time that unsuccessful attempts ran after their newest checkpoint.
    pub lost_ns: u64,
    /// How often an MPI job's subtasks were divided anew. The attempts that this has stopped do not count as lost.
    pub rebalances: u64,
    /// Whether the job has `--mpi-time`.
    pub has_mpi_time: bool,
    /// How much longer the busiest rank has worked than the mean, in ns; 0 if that is unknown.
    pub imbalance_ns: u64,
    pub resized: RequestResizeSummary,
    /// The subtasks that have failed for good in the latest run.
    pub failures: std::collections::BTreeMap<dc_model::SubtaskId, dc_model::Outcome>,
    /// The subtask that took longest.
    pub slowest: Option<SlowestSubtask>,
}
