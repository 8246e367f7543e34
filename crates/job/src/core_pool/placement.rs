//! The resources allocated to a launch: cores, memory, and the CPUs that it is bound to.

use super::CorePool;
use super::units::CpuUnit;
use crate::job::SubtaskNeed;
use dc_model::{CpuBind, CpuSet, GresDevice};

/// The cores, memory and devices allocated to one rank.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct RankPlacement {
    /// The job's node share that holds the rank; 0 on one machine.
    pub node_share: u32,
    /// The cluster's number of the node; 0 on one machine.
    pub node: u32,
    /// Ascending indices into [`Topology::cores`]. With [`Bind::Thread`] or [`Bind::Fixed`], indices of hardware
    /// threads, counted core by core.
    pub cores: Vec<u32>,
    /// The CPUs that the rank is bound to, by the OS's numbers; empty if unbound.
    pub cpus: CpuSet,
    /// The CPUs of the node share, if the rank is unbound.
    pub allowed_cpus: CpuSet,
    pub devices: Vec<GresDevice>,
    /// The attempt's time limit in seconds, if dc has raised it above the user's.
    pub time_s: u32,
    /// Whether the subtask's earlier attempts were granted, but never launched.
    pub follows_unused_grants: bool,
    /// How many threads the rank can run with a core each (a hardware thread each, if bound to those).
    pub threads: u32,
    /// The OS's number of the NUMA node to allocate memory from. Set if the node has several and the rank is bound
    /// within one.
    pub numa: Option<u32>,
    /// The cost of the work placed here, in cells.
    pub cells: u64,
    /// The allocated memory as (ascending index into [`Topology::numa`], bytes). Empty if none was requested.
    pub memory: Vec<(u32, u64)>,
    /// A serial number, unique among the placements of one pool.
    pub serial: u64,
}

impl RankPlacement {
    /// The total allocated memory, in bytes.
    #[must_use]
    pub fn mem_bytes(&self) -> u64 {
        self.memory.iter().map(|(_, bytes)| bytes).sum()
    }
}

impl CorePool {
    /// Builds the placement of a launch on these cores or hardware threads, with the CPUs that it is bound to.
    pub(super) fn build_placement(
        &self,
        units: Vec<u32>,
        need: SubtaskNeed,
        memory: Vec<(u32, u64)>,
    ) -> RankPlacement {
        let given = || units.iter().map(|index| &self.units[*index as usize]);
        let mut domains: Vec<usize> = given().map(|unit| unit.domain).collect();
        let all =
            |sets: &mut dyn Iterator<Item = &CpuSet>| sets.fold(CpuSet::new(), |all, set| all.union(set));
        let cpus = match self.bind {
            CpuBind::Core | CpuBind::Thread | CpuBind::Fixed(_) => all(&mut given().map(|unit| &unit.cpus)),
            CpuBind::Numa => {
                domains.sort_unstable();
                domains.dedup();
                all(&mut domains.iter().map(|domain| &self.domains[*domain].cpus))
            }
            CpuBind::Socket => {
                let mut packages: Vec<u32> = given().map(|unit| unit.package).collect();
                packages.sort_unstable();
                packages.dedup();
                let is_in = |unit: &&CpuUnit| packages.contains(&unit.package);
                domains = self.units.iter().filter(is_in).map(|unit| unit.domain).collect();
                all(&mut packages.iter().filter_map(|package| self.packages.get(package)))
            }
            CpuBind::None => CpuSet::new(),
        };
        domains.sort_unstable();
        domains.dedup();
        let numa = match domains.as_slice() {
            [one] if self.domains.len() > 1 && self.bind != CpuBind::None => {
                Some(self.domains[*one].os_index)
            }
            _ => None,
        };
        let threads = match self.bind {
            CpuBind::Fixed(_) => {
                let mut cores: Vec<u32> = given().map(|unit| unit.core).collect();
                cores.dedup();
                cores.len() as u32
            }
            _ => units.len() as u32,
        };
        let (node_share, node, cells, serial) = (0, 0, need.cells, self.serial);
        let allowed_cpus = match self.bind {
            CpuBind::None => {
                all(&mut self.units.iter().filter(|unit| !unit.is_released).map(|unit| &unit.cpus))
            }
            _ => CpuSet::new(),
        };
        RankPlacement {
            node_share,
            node,
            cores: units,
            cpus,
            allowed_cpus,
            devices: Vec::new(),
            time_s: 0,
            follows_unused_grants: false,
            threads,
            numa,
            cells,
            memory,
            serial,
        }
    }
}
