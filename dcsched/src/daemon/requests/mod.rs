//! Client requests that submit, change or stop jobs, or manage nodes. Each is checked here against the core's views, and
//! becomes events for the core and a reply.

pub(super) mod array_tasks;
pub(super) mod change;
pub(super) mod control;
pub(super) mod operator;
pub(super) mod queues;
pub(super) mod script_run;
pub(super) mod self_stop;
pub(super) mod spelling;
pub(super) mod stop;
pub(super) mod submit;
