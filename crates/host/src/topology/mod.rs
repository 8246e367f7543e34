//! Finds the CPU cores: those of this machine that the process may use, or those of a machine described by hwloc's
//! variables. `source` selects the machine, `probe` checks that hwloc can read its description, `hwloc` reads it (the
//! only file that uses hwloc), and `convert` converts the result.

mod cache;
mod convert;
mod hwloc;
mod probe;
mod source;

pub use cache::TopologyCache;
pub use source::{TopologySource, prepare_hwloc_environment, prepare_synthetic_topology};

use crate::process::syscalls::cpu_affinity;
use dc_model::{CpuSet, Topology};
use nix::unistd::Pid;
use std::path::PathBuf;
use thiserror::Error;

/// Why the machine's CPU cores cannot be determined.
#[derive(Debug, Error)]
pub enum TopologyError {
    /// The process's own affinity cannot be read.
    #[error("cannot read this process's CPU affinity: {0}")]
    Affinity(#[source] std::io::Error),
    #[error("hwloc cannot read this machine's topology: try `lstopo`, and see that /sys is mounted")]
    Load,
    #[error(
        "the hwloc that is installed has version {0} of its interface, and dc needs version 2: install libhwloc 2"
    )]
    Api(u32),
    #[error(
        "hwloc shows no CPU that this process may run on (CPUs {0}): look at `lstopo` and `taskset -cp $$`"
    )]
    NoneAllowed(CpuSet),
    /// The described machine has no usable CPU.
    #[error("{0} describes a machine without a CPU that may be used")]
    NoCpu(&'static str),
    /// A CPU number too large for Linux.
    #[error("hwloc shows a CPU numbered {0}: numbers from {max} on are not supported", max = dc_model::node::cpuset::CPUS_MAX)]
    CpuNumber(u32),
    /// An hwloc environment variable describes another machine, on which nothing can be run from here.
    #[error(
        "{0} describes another machine, on which nothing can be run from here: unset it, or look with --plan"
    )]
    Elsewhere(&'static str),
    /// The XML file that describes a machine to hwloc cannot be read.
    #[error("{variable}={}: {source}", path.to_string_lossy().escape_debug())]
    Read {
        /// The variable that names the file.
        variable: &'static str,
        path: PathBuf,
        source: std::io::Error,
    },
    /// The description of a machine that was given to hwloc is invalid.
    #[error("{variable}={value}: {why}")]
    Description {
        /// The variable that contains or names the description.
        variable: &'static str,
        /// The variable's value, escaped and shortened.
        value: String,
        /// A message that describes the problem and its remedy.
        why: &'static str,
    },
}

/// A machine's usable cores, and further facts for display.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct DiscoveredTopology {
    /// The cores that may be used.
    pub topology: Topology,
    /// The hwloc variable or dc setting that describes the machine; `None` for the local machine.
    pub described_by: Option<&'static str>,
    /// The cache level that [`dc_model::Core::l3`] refers to, such as `L3`; `None` if there is no cache.
    pub cache_level: Option<&'static str>,
    /// NUMA nodes without usable cores.
    pub memory_only: Vec<MemoryOnlyNode>,
    /// CPUs of the machine that are missing in the topology: offline, hidden or not allowed.
    pub unused_cpus: CpuSet,
}

impl DiscoveredTopology {
    /// Restricts the machine to these CPUs: hardware threads that are not listed are removed, then cores
    /// without threads and NUMA domains without cores.
    pub fn restricted_to(mut self, cpus: &CpuSet) -> Result<Self, TopologyError> {
        for core in &mut self.topology.cores {
            let retained: CpuSet = core.cpus.iter().filter(|cpu| cpus.contains(*cpu)).collect();
            let gone: Vec<u32> = core.cpus.iter().filter(|cpu| !cpus.contains(*cpu)).collect();
            self.unused_cpus = self.unused_cpus.iter().chain(gone).collect();
            core.cpus = retained;
        }
        self.topology.cores.retain(|core| !core.cpus.is_empty());
        if self.topology.cores.is_empty() {
            return Err(TopologyError::NoneAllowed(cpus.clone()));
        }
        let used = |at: u32| self.topology.cores.iter().any(|core| core.numa == at);
        let retained: Vec<u32> = (0..self.topology.numa.len() as u32).filter(|at| used(*at)).collect();
        let new = |at: u32| retained.iter().position(|retained| *retained == at).map(|at| at as u32);
        for node in &mut self.memory_only {
            node.local_domains = node.local_domains.iter().filter_map(|at| new(*at)).collect();
        }
        let domains: Vec<_> =
            retained.iter().filter_map(|at| self.topology.numa.get(*at as usize).cloned()).collect();
        for core in &mut self.topology.cores {
            core.numa = new(core.numa).unwrap_or(0);
        }
        self.topology.numa = domains;
        Ok(self)
    }
}

/// A NUMA node without usable cores.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct MemoryOnlyNode {
    pub os_index: u32,
    /// The node's memory, in bytes.
    pub memory_bytes: u64,
    /// hwloc's name for the kind of memory, such as `HBM`: untrusted text.
    pub kind: Option<String>,
    /// Domains whose cores this node is local to, as ascending indices into [`Topology::numa`]; all of them
    /// if that is unknown.
    pub local_domains: Vec<u32>,
}

/// Finds the cores of the machine that `source` selects. On this machine: those that hwloc allows and that
/// are in the process's affinity mask. On a described machine: all that the description allows.
///
/// # Errors
/// If hwloc or the kernel fails, the description is invalid, or no core is left. An invalid description never falls
/// back to this machine.
pub fn discover_topology(source: &TopologySource) -> Result<DiscoveredTopology, TopologyError> {
    source.check_description()?;
    let shape = hwloc::load(source.is_described())
        .map_err(|error| if let TopologyError::Load = error { source.load_error() } else { error })?;
    source.check_loaded(shape.is_native)?;
    let allowed = match source.is_local_machine() {
        true => Some(cpu_affinity(Pid::from_raw(0)).map_err(|errno| TopologyError::Affinity(errno.into()))?),
        false => None,
    };
    let (cores, numa, memory_only) = convert::convert_machine(&shape, allowed.as_ref());
    if cores.is_empty() {
        return Err(match (allowed, source.describing_variable()) {
            (Some(allowed), _) => TopologyError::NoneAllowed(allowed),
            (None, variable) => TopologyError::NoCpu(variable.unwrap_or("hwloc")),
        });
    }
    let host = source.host_name(shape.host);
    let topology = Topology { host, cores, numa };
    let used = topology.cpus();
    let unused_cpus = shape.all_cpus.iter().filter(|cpu| !used.contains(*cpu)).collect();
    Ok(DiscoveredTopology {
        topology,
        described_by: source.describing_variable(),
        cache_level: shape.cache,
        memory_only,
        unused_cpus,
    })
}
