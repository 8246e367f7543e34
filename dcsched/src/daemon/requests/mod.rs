//! Client requests that submit, change or stop jobs, or manage nodes.

pub(super) mod array_tasks;
pub(super) mod background_validation;
pub(super) mod change;
mod control;
pub(super) mod dispatch;
pub(super) mod grace;
pub(super) mod operator;
pub(super) mod queues;
pub(super) mod script_run;
mod self_stop;
mod spelling;
pub(super) mod stop;
pub(super) mod submission;
pub(super) mod submit;
