//! Shared by dcrun and the other commands of a cluster: the client side of the scheduler, and how its
//! answers are shown.

pub mod environment;
pub mod sched;
pub mod signal;
pub mod tools;
