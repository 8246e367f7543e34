//! Refuses a job of dcrun that would wait for ever on idle nodes, although each of its requests can be met by some node.

use super::idle_limits::IdleLimits;
use crate::cluster::planning::placement::unequal_nodes::LayoutSearch;
use crate::cluster::planning::submission::JobSubmission;
use dc_job::cost::longest_first_order;
use dc_job::job::{GangShape, JobSpec, MaxSubtaskNeed, gang_shape_with_ranks};
use dc_job::node_pool::NodeCorePool;
use dc_model::cluster::{NodeRequest, RunId};
use dc_model::syntax::size::format_size;
use dc_model::{CpuSet, NodeId};
use dcsched_fit::{
    GangLayout, LimitedLayout, NodeRanks, RankMemory, RankRoom, count, count_gpus, has_gpus_or_shards,
    there_are,
};
use dcsched_state::Tables;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

/// Why a job could not start even on idle nodes.
pub(crate) enum IdleMisfit {
    /// No node has the CPUs of an entry of the CPU map.
    Cpus(CpuSet),
    /// Too few nodes have all that one subtask needs.
    Nodes { wanted: u32, found: u32, need: String },
    /// The ranks of a gang do not fit at once.
    Gang { ranks: u32, options: Vec<&'static str> },
}

/// Whether a job can start on idle nodes; `None` if the hardware of one of them is unknown.
pub(crate) type IdleVerdict = Option<Result<(), IdleMisfit>>;

impl fmt::Display for IdleMisfit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Cpus(cpus) => write!(
                f,
                "--bind names CPUs {cpus} for a rank, and the job can get those on none of its nodes: name others, or use --bind core"
            ),
            Self::Nodes { wanted, found, need } => write!(
                f,
                "it needs {} with {need}, and {} that it may use: ask for less; dcinfo lists the nodes",
                count(*wanted, "node"),
                there_are(*found)
            ),
            Self::Gang { ranks, options } => write!(
                f,
                "the nodes that it may use have no room for {} at once: change {}",
                count(*ranks, "MPI rank"),
                options.join(" or ")
            ),
        }
    }
}

/// A submitted job, its queue, the most cores that it may take of a node, and the limits to check it against.
#[derive(Clone, Copy)]
pub(crate) struct IdleCheck<'a> {
    pub tables: &'a Tables,
    pub job: &'a JobSubmission,
    pub queue: usize,
    pub cores_max: u32,
    pub limits: Option<&'a IdleLimits<'a>>,
}

impl<'a> IdleCheck<'a> {
    /// Checks the job on the nodes that it may use.
    pub fn check(self, most: MaxSubtaskNeed, may_use: impl Fn(NodeId) -> bool) -> IdleVerdict {
        let tables = self.tables;
        let request = &self.job.resource_request;
        let is_own = |node: &NodeId| match request.allocation {
            Some(outer) => {
                tables.task_has_node(outer, request.array_task, *node)
                    && tables.script_holds_node(outer, *node)
            }
            None => true,
        };
        let nodes = tables.durable.nodes.keys().copied().filter(|node| is_own(node) && may_use(*node));
        if self.spec().is_gang() {
            self.check_gang(nodes.collect())
        } else {
            self.check_subtasks(most, nodes)
        }
    }

    fn spec(self) -> &'a JobSpec {
        self.job.decoded.spec()
    }

    fn pool(self, node: NodeId) -> Option<&'a NodeCorePool> {
        let tables = self.tables;
        let request = &self.job.resource_request;
        match request.allocation {
            Some(outer) => {
                tables.allocation_for_run(RunId::new(outer, request.array_task))?.pools().get(&node)
            }
            None => Some(&tables.nodes.live(node)?.cores),
        }
    }

    /// The room of an idle node; `None` if the node has not told this scheduler its hardware.
    fn room(self, node: NodeId, memory: RankMemory) -> Option<RankRoom> {
        let pool = self.pool(node)?;
        pool.topology()?;
        let mut room = RankRoom::of_idle_pool(node, pool, self.spec(), memory);
        if self.job.resource_request.nodes.exclusive && room.cores > self.cores_max {
            room.ranks_max = 0;
        }
        room.cores = room.cores.min(self.cores_max);
        let request = &self.job.resource_request;
        let gets_gpus = request.nodes.exclusive || has_gpus_or_shards(&self.spec().options.resources);
        if request.allocation.is_none() && !gets_gpus {
            let rules = self.tables.queue_index.policy().queues[self.queue].shape_rules;
            let gpus = count_gpus(&pool.device_pool.all) as u32;
            room.cores = room.cores.min(rules.cores_without_gpus(pool.core_count(), gpus));
        }
        Some(room)
    }

    fn check_gang(self, mut nodes: Vec<NodeId>) -> IdleVerdict {
        let spec = self.spec();
        let gang = GangLayout { spec, request: &self.job.resource_request.nodes };
        LayoutSearch::new(self.tables).sort_for_layout(&mut nodes);
        let mut ranks = spec.options.ranks;
        loop {
            let mut shape = gang_shape_with_ranks(spec, ranks);
            let mut memory = RankMemory::of_gang(spec, &shape);
            if self.job.resource_request.allocation.is_none() {
                memory = memory.within(self.tables.queue_index.policy().queues[self.queue].shape_rules);
            }
            let mut rooms = Vec::new();
            for node in &nodes {
                rooms.push(self.room(*node, memory)?);
            }
            let Err(fitting) = self.lay_out(gang, &mut shape, &rooms) else { return Some(Ok(())) };
            if let Some(fewer) = gang.fewer_ranks(&shape, fitting)
                && fewer < ranks
            {
                ranks = fewer;
                continue;
            }
            for cpus in spec.cpu_map().unwrap_or_default().iter().take(ranks as usize) {
                if rooms.iter().all(|room| room.cores_of(cpus).is_none()) {
                    return Some(Err(IdleMisfit::Cpus(cpus.clone())));
                }
            }
            let options = limiting_options(spec, gang.request, shape.mem_bytes);
            return Some(Err(IdleMisfit::Gang { ranks, options }));
        }
    }

    /// Lays out a shape as the placement does on idle nodes. The error is the number of ranks that fit.
    fn lay_out(
        self,
        gang: GangLayout<'_>,
        shape: &mut GangShape,
        rooms: &[RankRoom],
    ) -> Result<Vec<NodeRanks>, u32> {
        let Some(limits) = self.limits else { return gang.with_least_sharing(shape, rooms) };
        let mut allowed_rooms = rooms.to_vec();
        for room in &mut allowed_rooms {
            limits.limit_room(room);
        }
        let gang = GangLayout { request: &limits.node_request(), ..gang };
        let exceeded = |layout: &[NodeRanks]| limits.exceeded_by(layout);
        let limited = LimitedLayout::new(gang, self.tables, &exceeded);
        limited.lay_out(shape, &allowed_rooms, || rooms.to_vec())
    }

    fn check_subtasks(
        self,
        most: MaxSubtaskNeed,
        nodes: impl Iterator<Item = NodeId> + Clone,
    ) -> IdleVerdict {
        let spec = self.spec();
        let entries = spec.cpu_map().unwrap_or_default();
        // Where subtasks take any free rank, the ranks that have CPUs do all the work.
        let required = if spec.has_rank_per_subtask() { entries } else { &[] };
        for cpus in BTreeSet::from_iter(required) {
            if let Err(misfit) = self.find_nodes(1, most, std::slice::from_ref(cpus), nodes.clone())? {
                return Some(Err(misfit));
            }
        }
        let wanted = self.job.resource_request.nodes.nodes_min.max(1);
        if self.find_nodes(wanted, most, entries, nodes.clone())?.is_ok() {
            return Some(Ok(()));
        }
        // The most cores and the most memory may be the needs of different subtasks.
        let least_bytes = if spec.takes_cores_with_less_memory() { 0 } else { most.mem_bytes };
        let mut bytes_by_cores = BTreeMap::new();
        for need in spec.needs.iter().filter(|need| need.cells > 0) {
            let bytes = bytes_by_cores.entry(need.cores).or_insert(least_bytes);
            *bytes = need.mem_bytes.max(*bytes);
        }
        for (cores, mem_bytes) in bytes_by_cores {
            if let Err(misfit) =
                self.find_nodes(1, MaxSubtaskNeed { cores, mem_bytes }, entries, nodes.clone())?
            {
                return Some(Err(misfit));
            }
        }
        // The nodes of `-N` are needed only by the subtask that starts first.
        let order = longest_first_order(spec.weighted_needs().iter().map(|need| (need.cells, need.cores)));
        let first = spec.needs[order.first()?.index()];
        let need = MaxSubtaskNeed { cores: first.cores, mem_bytes: first.mem_bytes.max(least_bytes) };
        self.find_nodes(wanted, need, entries, nodes)
    }

    /// Looks for so many nodes with room for a subtask, and with the CPUs of one of `entries` if there are any.
    fn find_nodes(
        self,
        wanted: u32,
        need: MaxSubtaskNeed,
        entries: &[CpuSet],
        nodes: impl Iterator<Item = NodeId>,
    ) -> IdleVerdict {
        let mut suitable = Vec::new();
        let mut missing_cpus = entries.first();
        // Which nodes the job takes matters only to the limits on several at once.
        let limits_on_all = self.limits.filter(|_| wanted > 1);
        for node in nodes {
            let mut room = self.room(node, RankMemory::of_subtasks(need.mem_bytes))?;
            if let Some(limits) = self.limits {
                limits.limit_room(&mut room);
            }
            if !entries.is_empty() && entries.iter().all(|cpus| room.cores_of(cpus).is_none()) {
                continue;
            }
            missing_cpus = None;
            if room.ranks_max > 0 && room.cores >= need.cores {
                suitable.push(node);
            }
            if suitable.len() == wanted as usize && limits_on_all.is_none() {
                return Some(Ok(()));
            }
        }
        let found = suitable.len() as u32;
        if let Some(limits) = limits_on_all
            && found >= wanted
            && limits.allows_some_of(&suitable, wanted as usize)
        {
            return Some(Ok(()));
        }
        match missing_cpus {
            Some(cpus) => Some(Err(IdleMisfit::Cpus(cpus.clone()))),
            None => Some(Err(IdleMisfit::Nodes { wanted, found, need: self.need_text(need) })),
        }
    }

    fn need_text(self, need: MaxSubtaskNeed) -> String {
        let spec = self.spec();
        let mut parts = vec![count(need.cores, "core")];
        if self.job.resource_request.nodes.exclusive && self.cores_max < u32::MAX {
            parts.push(format!(
                "no more than the {} that its queue or reservation allows (--exclusive)",
                self.cores_max
            ));
        }
        if need.mem_bytes > 0 {
            parts.push(format!("{} of memory", format_size(need.mem_bytes)));
        }
        if !spec.options.resources.is_empty() {
            parts.push(spec.options.resources.to_string());
        }
        if spec.cpu_map().is_some() {
            parts.push("CPUs of its --bind".to_owned());
        }
        parts.join(" and ")
    }
}

/// The options that decide whether a gang fits.
fn limiting_options(spec: &JobSpec, request: &NodeRequest, mem_bytes: u64) -> Vec<&'static str> {
    let mut options = vec!["-n"];
    for (is_set, option) in [
        (request.nodes_min > 0, "-N"),
        (request.ranks_per_node > 0, "--ntasks-per-node"),
        (request.exclusive, "--exclusive"),
        (mem_bytes > 0, "--mem"),
        (!spec.options.resources.is_empty(), "--gres"),
        (spec.cpu_map().is_some(), "--bind"),
    ] {
        if is_set {
            options.push(option);
        }
    }
    options
}
