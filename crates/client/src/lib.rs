//! The client library of dc, used by its commands and by dcweb. It returns values and errors, and never prints.
//!
//! | task | start at |
//! |---|---|
//! | find the scheduler and connect | [`SchedulerTarget::find`], [`SchedulerConnection::connect`] |
//! | build a job | [`JobBuilder`] |
//! | submit it | [`PreparedSubmission`], and [`broadcast`] for files that its nodes need |
//! | list and control jobs | [`SchedulerConnection::list_jobs`]; [`JobState`], [`SubtaskState`] |
//! | follow a job | [`follow::JobSubscription`], whose records update a [`replica::JobReplica`] |
//! | get what its ranks print | [`output`] |
//! | read its output, wherever it is, without affecting it | [`log::JobLog`] |
//! | fetch its results | [`fetch::ResultFetcher`] |
//! | see what it uses, or used | [`SchedulerConnection::job_usage`], [`SchedulerConnection::job_history`] |
//! | report on it | [`report::JobReportBuilder`] |

#![deny(clippy::print_stdout, clippy::print_stderr)]

pub mod broadcast;
pub mod environment;
mod error;
pub mod fetch;
pub mod follow;
pub mod history;
mod job;
mod job_fields;
pub mod job_history;
pub mod local_usage;
pub mod log;
pub mod nodes;
pub mod output;
mod personal_queue;
pub mod replica;
pub mod report;
mod scheduler;
pub mod signal;
mod state;

pub use dc_model::cluster::JobState;
pub use error::ClusterError;
pub use job::{JobBuilder, job_name, new_uuid, run_inputs, user_name};
pub use job_fields::JobFields;
pub use personal_queue::PersonalQueue;
pub use scheduler::connection::SchedulerConnection;
pub use scheduler::definitions::DefineOutcome;
pub use scheduler::enrol::enrol_for_nodes;
pub use scheduler::latest_entries::{latest_entries, without_relisted_tasks, without_replaced_runs};
pub use scheduler::request::{InterruptSource, PRE_SUBMIT_RETRY_TIMEOUT, REQUEST_RETRY_TIMEOUT};
pub use scheduler::submit::{AcceptedSubmission, PreparedSubmission};
pub use scheduler::target::{ALLOCATION_VARIABLE, SchedulerAddressSource, SchedulerTarget};
pub use state::SubtaskState;
