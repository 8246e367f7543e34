//! The pure core of dc: cost estimation, domain partitioning, placement, and the state machines of jobs and the
//! cluster. No I/O, clock, randomness, threads or hash order. Costs are integers, and searches are bounded by step
//! counts.

pub mod alarm;
pub mod auto_cores;
pub mod cluster;
pub mod core_pool;
pub mod cost;
pub mod cost_field;
pub mod cost_model;
pub mod dynamic_split;
pub mod failover;
pub mod grant_window;
pub mod job;
pub mod partition;
pub mod provider;
pub mod rebalance;
pub mod silence;
pub mod slots;
pub mod wall_clock;
pub mod wind_down;
