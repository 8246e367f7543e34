//! The life of an attempt: admission, its state, stopping, its outcome, and the processes it leaves behind.

pub(super) mod admission;
pub(super) mod block_times;
pub(super) mod leftovers;
pub(super) mod orphans;
pub(super) mod outcome;
pub(super) mod pipe_readers;
pub(super) mod prelaunch;
pub(super) mod processes;
pub(super) mod reaper;
pub(super) mod script;
pub(super) mod signals;
pub(super) mod state_machine;
pub(super) mod stop_plan;
pub(super) mod stopping;
pub(super) mod suspension;
pub(super) mod table;
pub(super) mod time_limit;
pub(super) mod unkillable;
