//! Queries to the scheduler, and the rows of its replies.

pub mod accounting;
pub mod alarms;
pub mod cores;
pub mod detail;
pub mod history;
pub mod job_request;
pub mod job_state;
pub mod members;
pub mod pending;
pub mod privacy;
pub(super) mod queues;
pub(super) mod rows;
pub(super) mod site;
pub mod statistics;
