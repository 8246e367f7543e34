//! Cores for the ranks of an MPI job, all at once: on the node with the fewest free cores that has enough;
//! else, where dc launches the ranks itself, on as few nodes as possible.

use super::allocate::Served;
use super::keep::Whole;
use super::room::Offer;
use super::{Action, Cluster, JobId, NodeId};
use crate::auto_cores::ranks_on_node;
use crate::job::{Appetite, Event as JobEvent, JobSpec, Spread, gang_spread};
use dc_model::Tick;
use dc_model::cluster::NodeWants;

/// Refuses a gang that would wait for ever and reserve nodes meanwhile. `sizes`: cores and memory of each node;
/// `scope_text` names the nodes in the error.
pub(super) fn check_layout(
    spec: &JobSpec,
    wants: &NodeWants,
    sizes: Vec<(u32, u64)>,
    of: &str,
) -> Result<(), String> {
    let [nodes_max, per_node] =
        [wants.nodes_max, wants.ranks_per_node].map(|most| if most == 0 { u32::MAX } else { most });
    let (ranks, nodes) = (spec.options.ranks, wants.nodes_min);
    if !spec.may_spread() && (nodes > 1 || per_node < ranks) {
        return Err("an MPI's own launcher starts all ranks on one node: leave out -N and --ntasks-per-node, or give \
                    --mpi=native".to_owned());
    }
    if nodes > ranks {
        return Err(format!(
            "it wants {nodes} nodes (-N), and has MPI ranks for {ranks}: raise -n, or lower -N"
        ));
    }
    let Some(mut left) = Some(spec).filter(|spec| spec.may_spread()).and_then(gang_spread) else {
        return Ok(());
    };
    let ranks = left.count();
    left.sharers = if spec.options.oversubscribe { ranks } else { 0 };
    let room = |(cores, memory): (u32, u64)| {
        let most = per_node.min(left.places(cores) / left.least_cores().max(1));
        (memory.checked_div(left.mem_bytes).map_or(most, |fitting| fitting.min(most.into()) as u32), cores)
    };
    let mut rooms: Vec<_> = sizes.into_iter().map(room).collect();
    rooms.sort_unstable();
    for (ranks_max, cores) in rooms.into_iter().rev().take(nodes_max as usize) {
        left.seat(cores, ranks_max);
    }
    if left.ranks.is_empty() {
        return Ok(());
    }
    let limits = [
        (wants.nodes_max > 0, "-N"),
        (wants.ranks_per_node > 0, "--ntasks-per-node"),
        (!wants.only.is_empty(), "-w"),
        (!wants.except.is_empty(), "-x"),
        (left.mem_bytes > 0, "--mem"),
    ];
    let limits: Vec<_> = limits.into_iter().filter_map(|(is_set, option)| is_set.then_some(option)).collect();
    let with = if limits.is_empty() { String::new() } else { format!(" with its {}", limits.join(" and ")) };
    Err(format!(
        "its {ranks} MPI ranks run at once, and all nodes{of} have room for {}{with}",
        ranks - left.count()
    ))
}

impl Cluster {
    /// Cores and memory of the nodes that `-w` and `-x` allow; `unknown_size` for those that have not registered since
    /// a restart.
    pub(super) fn sizes_for(&self, queue: usize, wants: &NodeWants, unheard: (u32, u64)) -> Vec<(u32, u64)> {
        let size = |id| match self.nodes.get(&id).map(|node| &node.cores) {
            Some(cores) if cores.all() > 0 => (cores.all(), cores.memory_bytes()),
            _ => unheard,
        };
        let nodes = self.nodes_of(queue).filter(|id| wants.allows(&self.durable.nodes[id].name));
        nodes
            .map(size)
            .chain(self.sizes_on_demand(queue).iter().copied().filter(|_| wants.only.is_empty()))
            .collect()
    }

    pub(super) fn serve_gang(
        &mut self,
        now: Tick,
        id: JobId,
        wants: &NodeWants,
        appetite: Appetite,
        looks: &mut u32,
        out: &mut Vec<Action>,
    ) -> Served {
        let shared = self.oversubscribed(id, wants);
        let (spread, wants) = match &shared {
            Some((spread, wants)) => (Some(spread.clone()), wants),
            None => (self.jobs.get(&id).and_then(|live| live.job.as_ref()?.spread()), wants),
        };
        let is_for_one = wants.nodes_min <= 1
            && spread
                .as_ref()
                .is_none_or(|spread| wants.ranks_per_node == 0 || spread.count() <= wants.ranks_per_node);
        if is_for_one && let Some(node) = self.offered(id, wants, appetite, Offer::Tightest, looks).first() {
            let node = *node;
            self.give(now, id, node, appetite.piece, wants, appetite, out);
            return Served::Some;
        }
        let Some(mut spread) = spread else {
            let cores = if wants.exclusive { 1 } else { appetite.piece };
            let whole = Whole { nodes: 1, cores, ranks: Spread::default(), is_alone: wants.exclusive };
            self.keep_nodes(id, wants, whole);
            return Served::Waits;
        };
        let nodes = loop {
            let nodes = self.seats_over_nodes(id, wants, spread.clone(), looks);
            let found = nodes.iter().map(|(_, ranks, _)| ranks).sum();
            if found == spread.count() {
                break nodes;
            }
            let job = self.jobs.get(&id).and_then(|live| live.job.as_ref());
            match job.and_then(|job| job.spread_on(found)) {
                Some(fewer) => spread = fewer,
                None => break Vec::new(),
            }
        };
        let mem_bytes = spread.mem_bytes;
        if nodes.is_empty() {
            let least = self.jobs.get(&id).and_then(|live| live.job.as_ref()?.least_spread());
            let ranks = least.filter(|_| spread.sharers == 0).unwrap_or(spread);
            let (nodes, cores) = (wants.nodes_min.max(1) as usize, ranks.least_cores());
            self.keep_nodes(id, wants, Whole { nodes, cores, ranks, is_alone: wants.exclusive });
            return Served::Waits;
        }
        let mut events = Vec::new();
        for (node, ranks, cores) in nodes {
            let Some(pool) = self.pool(id, node) else { continue };
            let cores = self.pick_part(id, node, if wants.exclusive { pool.free() } else { cores }, ranks);
            let memory_bytes = u64::from(ranks).saturating_mul(mem_bytes);
            for mut event in
                self.take_part(now, id, node, &cores, memory_bytes).into_iter().flat_map(|part| part.1)
            {
                if let JobEvent::PartJoined(part) = &mut event {
                    // A whole node may have room for the ranks of the others too.
                    part.ranks_max = Some(ranks);
                }
                events.push(event);
            }
        }
        self.step_job_all(now, id, events, out);
        Served::Some
    }

    /// The ranks and node request of a gang that may share cores, if its eligible nodes have too few cores for it.
    pub(super) fn oversubscribed(&self, id: JobId, wants: &NodeWants) -> Option<(Spread, NodeWants)> {
        let job = self.jobs.get(&id)?.job.as_ref().filter(|job| job.spec().options.oversubscribe)?;
        let nodes_max = if job.spec().may_spread() { wants.nodes_max } else { 1 };
        let may_use = |node: &&NodeId| self.is_usable_for(id, **node) && self.is_asked_for(id, wants, **node);
        let pools = self.nodes.keys().filter(may_use).filter_map(|node| self.pool(id, *node));
        let mut cores: Vec<u32> = pools.map(|pool| pool.all()).collect();
        cores.sort_unstable_by(|a, b| b.cmp(a));
        cores.truncate(if nodes_max == 0 { usize::MAX } else { nodes_max as usize });
        let spread = job.gang_needs()?.sharing(&cores, wants);
        (spread.sharers > 0).then(|| (spread, NodeWants { nodes_max, ..wants.clone() }))
    }

    /// How many ranks and cores to place on each node. Fewer than all ranks if no more fit; empty if they fit on too
    /// few nodes.
    pub(super) fn seats_over_nodes(
        &self,
        id: JobId,
        wants: &NodeWants,
        mut left: Spread,
        looks: &mut u32,
    ) -> Vec<(NodeId, u32, u32)> {
        let piece = left.least_cores();
        let cores = left.ranks.iter().map(|(ranks, cores)| u64::from(*ranks) * u64::from(*cores)).sum();
        let one = Appetite { cores, piece, piece_mem_bytes: left.mem_bytes };
        // Between larger ranks some cores may stay free: nodes with enough cores may not be enough.
        let is_even = left.ranks.len() == 1;
        let offer = if wants.nodes_min > 1 || !is_even { Offer::All } else { Offer::Enough };
        let mut nodes = self.offered(id, wants, one, offer, looks);
        if wants.nodes_max > 0 {
            nodes.truncate(wants.nodes_max as usize);
        }
        let mut seats = Vec::new();
        for (at, node) in nodes.iter().enumerate() {
            let mut ranks_max = ranks_on_node(wants, at, left.count());
            let Some(pool) = self.pool(id, *node) else { continue };
            if let Some(fitting) = pool.memory_free_bytes().checked_div(left.mem_bytes) {
                ranks_max = ranks_max.min(u32::try_from(fitting).unwrap_or(u32::MAX));
            }
            ranks_max = ranks_max.min(self.ranks_spared(id, *node, left.mem_bytes, 1));
            let (ranks, cores) =
                left.seat(self.free_for(id, *node), ranks_max.min(self.ranks_equipped(id, pool)));
            if ranks > 0 {
                seats.push((*node, ranks, cores));
            }
            if left.ranks.is_empty() {
                break;
            }
        }
        if seats.len() < wants.nodes_min as usize {
            seats.clear();
        }
        seats
    }
}
