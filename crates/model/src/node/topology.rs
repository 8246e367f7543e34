//! A node's topology from hwloc, reduced to what this process may use: cores, their hardware threads, L3
//! caches and NUMA domains.

use crate::CpuSet;
use crate::wire::fields::Text;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// A core that this process may use, in hwloc's logical order.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct CpuCore {
    /// hwloc's logical index on the whole machine; shown beside the OS's CPU numbers.
    pub logical: u32,
    /// The core's allowed hardware threads, by OS number; never empty.
    pub cpus: CpuSet,
    /// Machine-wide index of the core's last-level cache, from 0.
    pub l3: u32,
    pub numa: u32,
    pub package: u32,
}

/// A NUMA domain with allowed cores.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct NumaDomain {
    pub os_index: u32,
    /// The domain's memory, in bytes.
    pub memory_bytes: u64,
}

/// The part of a node's topology that this process may use.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(remote = "Self")]
pub struct Topology {
    #[serde(with = "Text::<255>")]
    pub host: String,
    /// Allowed cores in logical order; never empty.
    pub cores: Vec<CpuCore>,
    /// The NUMA domains that have allowed cores.
    pub numa: Vec<NumaDomain>,
}

/// Upper bound of the cores of a node.
const NODE_CORES_MAX: usize = 1 << 14;

impl Serialize for Topology {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        Self::serialize(self, serializer)
    }
}

impl<'de> Deserialize<'de> for Topology {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let topology = Self::deserialize(deserializer)?;
        let is_valid = |core: &CpuCore| (core.numa as usize) < topology.numa.len() && !core.cpus.is_empty();
        if (1..=NODE_CORES_MAX).contains(&topology.cores.len()) && topology.cores.iter().all(is_valid) {
            return Ok(topology);
        }
        Err(serde::de::Error::custom("an invalid topology"))
    }
}

impl Topology {
    /// A machine for tests and simulations: `cores` single-threaded cores, `per_l3` for each cache,
    /// `per_numa` for each domain.
    ///
    /// # Panics
    /// When a count is 0.
    #[must_use]
    pub fn uniform(cores: u32, per_l3: u32, per_numa: u32) -> Self {
        assert!(cores > 0 && per_l3 > 0 && per_numa > 0, "counts of a machine are positive");
        Self {
            host: "node".to_owned(),
            cores: (0..cores)
                .map(|i| CpuCore {
                    logical: i,
                    cpus: CpuSet::from_iter([i]),
                    l3: i / per_l3,
                    numa: i / per_numa,
                    package: 0,
                })
                .collect(),
            numa: (0..cores.div_ceil(per_numa))
                .map(|os_index| NumaDomain { os_index, memory_bytes: 1 << 34 })
                .collect(),
        }
    }

    #[must_use]
    pub fn cpus(&self) -> CpuSet {
        self.cores.iter().fold(CpuSet::new(), |all, core| all.union(&core.cpus))
    }
}
