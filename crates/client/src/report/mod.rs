//! The report of a job: predicted and actual time, balance, efficiency, lost time, slow subtasks. Added up
//! from the records of its decisions, by the run as they are made, and by `--report` from the journal.

mod account;
mod resized;
mod slowest;
mod standing;

pub use account::{Account, Took};
pub use resized::Resized;
pub use slowest::{Place, Slowest, Why};
pub use standing::{Standing, State};

/// The figures of a report.
#[derive(Clone, PartialEq, Debug)]
pub struct Report {
    pub standing: Standing,
    pub runs: u64,
    /// Where the last of them ran.
    pub host: String,
    pub subtasks_total: u32,
    pub done: u64,
    /// Attempts that were started again after a failure.
    pub restarts: u64,
    /// Attempts that failed or were given up.
    pub attempts_lost: u64,
    /// Lost attempts whose run time is unknown, because their dcrun died.
    pub unmeasured: u64,
    /// From the start of each run to the end of its last rank, in ns.
    pub wall_ns: u64,
    /// The wall time predicted before the first run, in ns.
    pub predicted_ns: Option<u64>,
    /// Cost of the most expensive subtask over the mean, in cells.
    pub balance: f64,
    /// Run time of the longest subtask over the mean, of those done. In an MPI job: of the ranks' times outside
    /// MPI, and `None` if those were not measured.
    pub balance_time: Option<f64>,
    /// Cores that could be used.
    pub cores: u32,
    /// Cores that ranks could hold at once.
    pub usable: u32,
    /// The time that ranks held cores over the time that they could have held them. Time that was measured
    /// inside MPI does not count as held.
    pub efficiency: f64,
    /// The time that ranks held cores, in ns, each core counted.
    pub core_ns: u64,
    /// The wasted part of that: of attempts that are not done, the time after their newest checkpoint.
    pub lost_ns: u64,
    pub resized: Resized,
    /// The subtask that took longest.
    pub slowest: Option<Slowest>,
}
