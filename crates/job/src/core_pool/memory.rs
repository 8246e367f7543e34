//! Tracks free memory per NUMA domain and for the whole node.

use dc_model::Topology;

/// A memory capacity and its free part, in bytes.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
struct MemoryBudget {
    capacity: u64,
    left: u64,
}

impl MemoryBudget {
    fn unused(capacity: u64) -> Self {
        Self { capacity, left: capacity }
    }
}

/// The capacity and free memory of a node and its NUMA domains.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct PoolMemory {
    domains: Vec<MemoryBudget>,
    node: MemoryBudget,
}

impl PoolMemory {
    /// Creates the memory accounts of a node and its NUMA domains, with all memory free. No domain gets more than the
    /// node's limit.
    pub fn new(topology: &Topology, domains: usize, max_bytes: Option<u64>) -> Self {
        let bytes = |domain: usize| topology.numa.get(domain).map_or(0, |numa| numa.memory_bytes);
        let sum = (0..domains).fold(0u64, |sum, domain| sum.saturating_add(bytes(domain)));
        let node = sum.min(max_bytes.unwrap_or(u64::MAX));
        let domains = (0..domains).map(|domain| MemoryBudget::unused(bytes(domain).min(node))).collect();
        Self { domains, node: MemoryBudget::unused(node) }
    }

    pub fn node_bytes(&self) -> u64 {
        self.node.capacity
    }

    pub fn node_left_bytes(&self) -> u64 {
        self.node.left
    }

    pub fn capacity_bytes(&self, domain: u32) -> u64 {
        self.domains[domain as usize].capacity
    }

    pub fn left_bytes(&self, domain: u32) -> u64 {
        self.domains[domain as usize].left.min(self.node.left)
    }

    /// How many allocations of this size fit, each within one domain. Unlimited for 0 bytes.
    pub fn fitting_count(&self, bytes: u64) -> u64 {
        let times = |amount: &MemoryBudget| amount.capacity.checked_div(bytes).unwrap_or(u64::MAX);
        let sum = self.domains.iter().fold(0u64, |sum, domain| sum.saturating_add(times(domain)));
        sum.min(times(&self.node))
    }

    /// Splits a launch's memory over NUMA domains in proportion to its cores in each; the first supplies the remainder.
    /// With `may_spill`, other domains make up for one that has too little. Returns `None` if there is not enough.
    pub fn split_over_domains(
        &self,
        bytes: u64,
        counts: &[(u32, u32)],
        may_spill: bool,
    ) -> Option<Vec<(u32, u64)>> {
        if bytes == 0 {
            return Some(Vec::new());
        }
        if bytes > self.node.left {
            return None;
        }
        let mut given = vec![0u64; self.domains.len()];
        let units: u64 = counts.iter().map(|(_, count)| u64::from(*count)).sum();
        let part = |count: u32| (u128::from(bytes) * u128::from(count) / u128::from(units.max(1))) as u64;
        let mut rest = bytes;
        for (domain, count) in counts {
            let want = part(*count);
            let amount = if may_spill { want.min(self.domains[*domain as usize].left) } else { want };
            given[*domain as usize] = amount;
            rest -= amount;
        }
        if may_spill {
            let own = counts.iter().map(|(domain, _)| *domain as usize);
            for domain in own.chain(0..self.domains.len()) {
                let more = rest.min(self.domains[domain].left - given[domain]);
                given[domain] += more;
                rest -= more;
            }
        } else if let Some((first, _)) = counts.first() {
            given[*first as usize] += rest;
            rest = 0;
        }
        let fits = given.iter().zip(&self.domains).all(|(given, domain)| *given <= domain.left);
        let shares = (0..).zip(given).filter(|(_, given)| *given > 0).collect();
        (fits && rest == 0).then_some(shares)
    }

    pub fn allocate(&mut self, shares: &[(u32, u64)]) {
        for (domain, bytes) in shares {
            self.domains[*domain as usize].left -= bytes;
            self.node.left -= bytes;
        }
    }

    pub fn free(&mut self, shares: &[(u32, u64)]) {
        for (domain, bytes) in shares {
            self.domains[*domain as usize].left += bytes;
            self.node.left += bytes;
        }
    }
}
