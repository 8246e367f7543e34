//! The node's part of dc: finds the CPU cores, launches ranks, and contains the starter that supervises them.
//! It only carries out orders: scheduling decisions are made elsewhere.

pub mod abilities;
pub mod cgroup;
pub mod claims;
pub mod daemon;
pub mod devices;
pub mod doctor;
pub mod draw;
pub mod label;
pub mod launch;
pub mod limits;
pub mod memory_limit;
pub mod peer;
mod pmix;
pub mod privileged;
pub mod process;
pub mod pty;
pub mod shim;
pub mod spawn;
pub mod starter;
pub mod starters;
pub mod sweep;
pub mod topology;
