//! The pure core of one job: cost estimation, domain partitioning, placement, and the job's state machine. dcrun and
//! dcsched both run it. No I/O, clock, randomness, threads or hash order. Costs are integers, and searches are bounded by
//! step counts.

pub mod auto_cores;
pub mod core_pool;
pub mod cost;
pub mod cost_field;
pub mod cost_model;
pub mod dynamic_split;
pub mod grant_window;
pub mod job;
pub mod node_pool;
pub mod partition;
pub mod rebalance;
pub mod silence;
pub mod slots;
pub mod wind_down;
