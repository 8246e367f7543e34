//! The client side of dc, for its commands and for other front ends. It returns values and errors, and never prints.
//!
//! | step | start at |
//! |---|---|
//! | find and dial the scheduler | [`Target::find`], [`Connection::dial`] |
//! | build a job | [`JobBuilder`] |
//! | submit it | [`Submission`], and [`broadcast`] for files that its nodes need |
//! | list and control | [`Connection::jobs`] and its neighbours; [`JobState`], [`SubtaskState`] |
//! | follow it | [`follow::Follower`], whose records keep a [`replica::Replica`]; [`output`] for what ranks print |
//! | fetch its results | [`fetch::Fetch`] |
//! | report | [`report::Account`] |

#![deny(clippy::print_stdout, clippy::print_stderr)]

pub mod broadcast;
mod connection;
mod details;
mod enrol;
pub mod environment;
mod error;
pub mod fetch;
mod fields;
pub mod follow;
pub mod history;
mod job;
mod leader;
mod list;
pub mod mailbox;
mod members;
pub mod nodes;
pub mod output;
pub mod replica;
pub mod report;
mod request;
pub mod signal;
mod state;
mod submit;
mod target;

pub use connection::Connection;
pub use enrol::enrol_for;
pub use error::ClusterError;
pub use fields::JobFields;
pub use job::{JobBuilder, job_name, new_uuid, run_inputs, user_name};
pub use request::{Interrupt, PATIENCE, PATIENCE_BEFORE};
pub use state::{JobState, SubtaskState};
pub use submit::{Accepted, Submission};
pub use target::{ALLOCATION_VARIABLE, Named, Target};
