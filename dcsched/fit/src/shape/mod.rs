//! The shape of a script's allocation: its nodes, and the tasks, cores, memory and GPUs on each. One function,
//! `choose_shape`, finds it among the nodes that are offered. Admission offers idle nodes, a start and a trial of
//! preemption offer what is free, and backfill offers what is expected to be free.

pub(crate) mod choose;
pub(crate) mod limits;
pub(crate) mod misfit;
pub(crate) mod need;
