//! Keeps a node's jobs from the memory of the system and from each other's (docs/design/node-memory.md). This file has
//! the rules, and no I/O.

mod groups;
mod guard;

pub use groups::MemoryGroups;
pub use guard::MemoryGuard;

use dc_exec::MemoryOrder;
use dc_model::JobUuid;
use std::collections::BTreeMap;

const MIB: u64 = 1 << 20;

/// How the memory of a node is divided.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct NodeMemory {
    total_bytes: u64,
    reserve_bytes: u64,
}

impl NodeMemory {
    /// Returns `None` without a reserve, and if the node's memory is unknown.
    #[must_use]
    pub fn new(total_bytes: u64, reserve: dc_config::MemoryReserveSetting) -> Option<Self> {
        let automatic = (256 * MIB + total_bytes / 50).min(total_bytes / 3);
        let reserve_bytes = reserve?.unwrap_or(automatic).min(total_bytes.checked_sub(16 * MIB)?);
        Some(Self { total_bytes, reserve_bytes })
    }

    /// What jobs can book.
    #[must_use]
    pub fn offered_bytes(self) -> u64 {
        (self.total_bytes - self.reserve_bytes) / MIB * MIB
    }

    /// The limit of all jobs together. Their starters need room beside what is booked.
    #[must_use]
    pub fn bound_bytes(self) -> u64 {
        let offered = self.offered_bytes();
        offered + (self.reserve_bytes.min(offered) / 4).next_multiple_of(MIB)
    }
}

/// The order for each job, from the bytes that it uses and those that it has booked.
fn orders(used: &BTreeMap<JobUuid, u64>, booked: &BTreeMap<JobUuid, u64>) -> BTreeMap<JobUuid, MemoryOrder> {
    let booked_by = |job| booked.get(job).copied().unwrap_or(0);
    let above = used.iter().filter(|(job, bytes)| **bytes > booked_by(*job));
    let furthest = above.max_by_key(|(job, bytes)| **bytes - booked_by(*job)).map(|(job, _)| job);
    used.keys()
        .map(|job| (*job, MemoryOrder { bytes: booked_by(job), dies_first: Some(job) == furthest }))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_job_furthest_above_its_booking_dies_first() {
        let first = |used: [u64; 3]| {
            let jobs = [0, 1, 2].map(|number| JobUuid([number; 16]));
            let booked = BTreeMap::from([(jobs[0], 900), (jobs[1], 100)]);
            orders(&jobs.into_iter().zip(used).collect(), &booked).values().position(|order| order.dies_first)
        };
        assert_eq!(first([900, 130, 40]), Some(2));
        assert_eq!(first([900, 150, 40]), Some(1));
        assert_eq!(first([900, 100, 0]), None);
    }

    #[test]
    fn a_reserve_never_takes_all_memory() {
        let offered = |total, reserve| Some(NodeMemory::new(total * MIB, reserve)?.offered_bytes() / MIB);
        assert_eq!(offered(100_000, Some(None)), Some(97_744));
        assert_eq!(offered(300, Some(None)), Some(200));
        assert_eq!(offered(300, Some(Some(400 * MIB))), Some(16));
        assert_eq!([offered(300, None), offered(0, Some(None))], [None; 2]);
    }
}
