//! A fault simulator for one node in virtual time: the real job state machine, with models of the disk, the starter and
//! its ranks, and crashes of all of them. Each seed is one complete run, checked by the invariants in `check`.

mod check;
mod disk;
mod faults;
mod random_job;
mod ranks;
mod retries;
mod run;

pub use check::JobInvariantViolation;
pub use faults::{InjectedJobBug, JobFaultRates};
pub use run::{JobSimReport, simulate_job};
