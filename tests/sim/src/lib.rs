//! Simulates a whole cluster in virtual time. Each seed is one run, watched by the checkers in `checker`,
//! `end_checks` and `features`.
//!
//! The product's own code: the scheduler's core, dcd's agent, and the starter's lease table and ledger of reports.
//! Models: the daemon around the core and its disk, the rest of the starter, ranks, hooks, links, clocks and users.
//!
//! [`one_machine`] simulates dcrun without a cluster.

mod action_hash;
mod allocations;
mod checker;
mod clocks;
mod disk;
mod end_checks;
pub mod failover;
mod faults;
mod features;
mod link;
mod machine;
mod node;
pub mod one_machine;
mod operators;
mod orders;
mod preempt;
mod queue;
mod random_jobs;
mod ranks;
pub(crate) mod run;
mod scheduler;
mod starter;
mod steps;
mod users;
mod view;
mod violation;
mod work;

pub use faults::{FaultRates, PlantedClusterBug};
pub use features::SimFeatures;
pub use run::{SimulationReport, run_simulation};
pub use violation::ClusterViolation;
