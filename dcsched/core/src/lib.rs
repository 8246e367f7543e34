//! The pure core of a cluster: the state machines of the scheduler, its fail-over, its providers and its alarms. One job's
//! decisions are in `dc-job`. No I/O, clock, randomness, threads or hash order.

pub mod alarm;
pub mod cluster;
pub mod failover;
pub mod provider;
pub mod wall_clock;
