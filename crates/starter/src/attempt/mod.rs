//! Decides the life of an attempt: its admission, launch, stop and outcome, and the processes it leaves behind.

pub(super) mod admission;
pub(super) mod block_times;
pub(super) mod checkpoint_requests;
pub(super) mod command;
pub(super) mod leftovers;
pub(super) mod orphans;
pub(super) mod outcome;
pub(super) mod pending;
pub(super) mod pipe_readers;
pub(super) mod prelaunch;
pub(super) mod processes;
pub(super) mod reaper;
pub(super) mod script;
pub(super) mod signals;
pub(super) mod stop_plan;
pub(super) mod stopping;
pub(super) mod suspension;
pub(super) mod time_limit;
pub(super) mod unexpected_mpi;
pub(super) mod unkillable;
