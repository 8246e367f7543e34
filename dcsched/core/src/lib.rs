//! The pure core of dc: cost estimation, domain partitioning, placement, and the state machines of jobs and the
//! cluster. No I/O, clock, randomness, threads or hash order. Costs are integers, and searches are bounded by step
//! counts.

pub mod alarm;
pub mod auto_cores;
pub mod closing;
pub mod cluster;
pub mod cost;
pub mod date;
pub mod failover;
pub mod field;
pub mod job;
pub mod learn;
pub mod partition;
pub mod place;
pub mod provider;
pub mod seats;
pub mod window;
