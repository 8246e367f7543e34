//! A provider of nodes on demand, and how many of its nodes the demand of waiting jobs takes.

/// The part of a node's time limit used up by its start and its report of the remaining time, in ns.
const NODE_STARTUP_NS: u64 = 60_000_000_000;

/// The settings of a provider; see dc.toml(5).
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ProviderRules {
    pub cores: u32,
    pub memory_bytes: u64,
    pub time_ns: u64,
    pub nodes_per_job: u32,
    pub nodes_max: u32,
    pub pending_max: u32,
    pub wait_ns: u64,
    pub idle_ns: u64,
}

/// The additional cores that a job could use, as equal pieces that must each be on one node.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct ProviderJobDemand {
    pub pieces: u64,
    /// The cores of each piece, which must be on one node.
    pub cores: u32,
    /// The memory of each piece, in bytes.
    pub mem_bytes: u64,
    /// The most pieces on a node; 0: any number.
    pub per_node: u32,
    /// Pieces that must start together.
    pub pieces_min: u64,
    /// Nodes that the job needs at once.
    pub nodes_min: u32,
    /// The most nodes that the job may still take.
    pub nodes_max: Option<u32>,
    pub is_exclusive: bool,
    /// The job's remaining time limit; 0 without one.
    pub time_ns: u64,
}

/// A job's demand, expressed in a provider's nodes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ProviderNodeDemand {
    /// Nodes that the job could fill, in thousandths.
    pub millinodes: u64,
    /// Nodes that the job needs at once.
    pub nodes_at_once: u32,
    pub time_ns: u64,
}

/// Why a provider's nodes cannot run a job.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ProviderMisfit {
    Cores,
    Memory,
    Time,
    Nodes,
}

impl std::fmt::Display for ProviderMisfit {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Self::Cores => "its nodes have too few cores",
            Self::Memory => "its nodes have too little memory",
            Self::Time => "its nodes end before the job's time limit",
            Self::Nodes => "the job needs more nodes at once than it may have",
        })
    }
}

impl ProviderRules {
    /// # Errors
    /// The reason why the provider's nodes cannot run the job.
    pub fn nodes_for_demand(&self, demand: &ProviderJobDemand) -> Result<ProviderNodeDemand, ProviderMisfit> {
        let by_cores = u64::from(self.cores / demand.cores.max(1));
        let by_memory = self.memory_bytes.checked_div(demand.mem_bytes).unwrap_or(u64::MAX);
        if by_cores == 0 {
            return Err(ProviderMisfit::Cores);
        }
        if by_memory == 0 {
            return Err(ProviderMisfit::Memory);
        }
        if demand.time_ns > self.time_ns.saturating_sub(NODE_STARTUP_NS) {
            return Err(ProviderMisfit::Time);
        }
        let room = by_cores.min(by_memory);
        let each = if demand.per_node > 0 { room.min(u64::from(demand.per_node)) } else { room };
        let most = u64::from(demand.nodes_max.unwrap_or(u32::MAX).min(self.nodes_max));
        let nodes_at_once = demand.pieces_min.div_ceil(each).max(u64::from(demand.nodes_min)).max(1);
        if nodes_at_once > most {
            return Err(ProviderMisfit::Nodes);
        }
        let nodes = demand.pieces.div_ceil(each).clamp(nodes_at_once, most);
        let shares = nodes == 1 && !demand.is_exclusive;
        let millinodes = if shares { (demand.pieces.min(each) * 1000 / room).max(1) } else { nodes * 1000 };
        Ok(ProviderNodeDemand { millinodes, nodes_at_once: nodes_at_once as u32, time_ns: demand.time_ns })
    }
}
