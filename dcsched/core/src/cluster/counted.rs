//! How jobs and allocations get counted resources (GRES), such as GPUs. A plain job gets a node share for each rank, so
//! that a rank's devices are free again as soon as its cores are.

use super::cores::Cores;
use super::{Action, Cluster, JobId, NodeId, Submission};
use crate::job::{Appetite, Job, JobSpec};
use crate::place::Placement;
use dc_model::{Counts, CpuSet, Device, Tick};

impl Cores {
    /// Picks `count` free cores, and devices for this many ranks, each rank's cores near its devices.
    pub fn pick_with(&self, count: u32, each: &Counts, ranks: u32) -> (Vec<u32>, Vec<Device>) {
        if each.is_empty() {
            return (self.pick(count), Vec::new());
        }
        let (mut free_cores, mut free) = (self.pick(self.free()), self.stock.free.clone());
        let (mut cores, mut devices) = (Vec::new(), Vec::new());
        for left in (1..=ranks as usize).rev() {
            let wanted = ((count as usize - cores.len()) / left).min(free_cores.len());
            let has_room = |home: &u32| {
                free_cores.iter().filter(|core| self.numa_of(**core) == Some(*home)).count() >= wanted
            };
            let home = each.homes(&free).into_iter().find(has_room);
            let taken = each.take(&mut free, |device| device.numa == home);
            free_cores
                .sort_by_key(|core| (taken.iter().all(|device| device.numa != self.numa_of(*core)), *core));
            cores.extend(free_cores.drain(..wanted));
            devices.extend(taken);
        }
        cores.sort_unstable();
        (cores, devices)
    }
}

impl Cluster {
    /// The job, if its ranks ask for counted resources.
    pub(super) fn counting(&self, id: JobId) -> Option<&Job> {
        self.jobs.get(&id)?.job.as_deref().filter(|job| !job.spec().options.resources.is_empty())
    }

    /// The counted resources that must be free on a node for one rank of a job, or for an allocation.
    pub(super) fn request(&self, id: JobId) -> Option<&Counts> {
        match self.durable.allocations.get(&id) {
            Some(allocation) => {
                Some(&allocation.wants.resources).filter(|each| !each.is_empty() && allocation.missing() > 0)
            }
            None => self.counting(id).map(|job| &job.spec().options.resources),
        }
    }

    /// Whether a node has the counted resources that a job requests, free or not.
    pub(super) fn is_equipped(&self, id: JobId, node: NodeId) -> bool {
        let has = |each: &Counts| {
            self.nodes.get(&node).is_some_and(|node| each.times_in(&node.cores.stock.all) > 0)
        };
        self.request(id).is_none_or(has)
    }

    /// How many ranks of a job the free devices of a pool are enough for.
    pub(super) fn ranks_equipped(&self, id: JobId, pool: &Cores) -> u32 {
        self.request(id).map_or(u32::MAX, |each| each.times_in(&pool.stock.free))
    }

    /// How many ranks with devices one piece of a core demand stands for: all ranks, if the demand is a whole gang's.
    pub(super) fn ranks_of_piece(&self, id: JobId, appetite: Appetite) -> u32 {
        self.counting(id)
            .filter(|job| job.appetite() == appetite)
            .and_then(Job::gang_size)
            .unwrap_or(1)
            .max(1)
    }

    /// Picks cores for a node share, and takes the devices for this many ranks. The caller takes the cores.
    pub(super) fn pick_part(&mut self, id: JobId, node: NodeId, count: u32, ranks: u32) -> Vec<u32> {
        let each = self.request(id).cloned().unwrap_or_default();
        let Some(pool) = self.pool_mut(id, node) else { return Vec::new() };
        let (cores, devices) = pool.pick_with(count, &each, ranks);
        pool.stock.tie(&cores, devices);
        cores
    }

    /// Gives a job with counted resources `count` cores of a node, as one node share for each piece of its demand.
    pub(super) fn give_pieces(
        &mut self,
        now: Tick,
        id: JobId,
        node: NodeId,
        count: u32,
        appetite: Appetite,
        out: &mut Vec<Action>,
    ) {
        let (piece, ranks) = (appetite.piece.max(1), self.ranks_of_piece(id, appetite));
        let mut events = Vec::new();
        for _ in 0..count / piece {
            let cores = self.pick_part(id, node, piece, ranks);
            let part = self.take_part(now, id, node, &cores, appetite.piece_mem_bytes);
            events.extend(part.into_iter().flat_map(|(_, events)| events));
        }
        self.step_job_all(now, id, events, out);
    }

    /// In an allocation, a rank that asks for no resources shares all those on its node, and the script may use
    /// all cores.
    pub(super) fn share_allocation(&self, id: JobId, placement: &mut Placement) {
        let Some(allocation) = self.allocation_of(id) else { return };
        if self.shares_devices(id) {
            return placement.devices = self.devices_of_step(id, placement.node);
        }
        if let Some(pool) = self.pool(id, placement.node).filter(|_| placement.devices.is_empty()) {
            placement.devices.clone_from(&pool.stock.all);
        }
        if allocation == id {
            placement.within = CpuSet::new();
        }
    }

    /// The pending reason of a job if none of these nodes has its counted resources free.
    pub(super) fn lacks_resources(&self, id: JobId, nodes: &[&NodeId]) -> Option<String> {
        let each = self.request(id)?;
        let pool = |node: &&NodeId| {
            if self.is_inside(id) {
                self.pool(id, **node)
            } else {
                self.nodes.get(node).map(|node| &node.cores)
            }
        };
        let ranks = nodes
            .iter()
            .filter_map(pool)
            .map(|pool| self.ranks_equipped(id, pool))
            .fold(0, u32::saturating_add);
        (ranks < self.counting(id).and_then(Job::gang_size).unwrap_or(1))
            .then(|| format!("waits for resources: {each}"))
    }

    /// Refuses a job for which the nodes have too few resources. A node that has not registered since the
    /// scheduler's start may have any.
    pub(super) fn check_resources(
        &self,
        job: &Submission,
        spec: &JobSpec,
        may_use: impl Fn(NodeId) -> bool,
    ) -> Result<(), String> {
        let holds = job.wants.holds.as_ref();
        let (each, wants) = holds
            .map_or((&spec.options.resources, &job.wants.nodes), |holds| (&holds.resources, &holds.nodes));
        if each.is_empty() {
            return Ok(());
        }
        let allocation =
            job.wants.allocation.filter(|_| holds.is_none()).and_then(|id| self.durable.allocations.get(&id));
        let mut slots = Vec::new();
        for id in self.durable.nodes.keys().filter(|id| may_use(**id)) {
            slots.push(match (allocation, self.nodes.get(id).filter(|node| node.cores.all() > 0)) {
                (Some(allocation), _) => {
                    allocation.devices.get(id).map_or(0, |devices| each.times_in(devices))
                }
                (None, Some(node)) => each.times_in(&node.cores.stock.all),
                (None, None) => return Ok(()),
            });
        }
        slots.retain(|slots| *slots > 0);
        let of = if allocation.is_some() { "of its allocation" } else { "that it may use" };
        let nodes = wants.nodes_min.max(1) as usize;
        let room =
            slots.iter().copied().fold(0, if spec.may_spread() { u32::saturating_add } else { u32::max });
        let lack = match slots.len() {
            0 => format!("no node {of} has {each}"),
            found if found < nodes => {
                format!("it wants {nodes} nodes with {each}, and there are {found} {of}")
            }
            _ if spec.is_gang() && room < spec.ranks_min() => {
                format!(
                    "its {} MPI ranks need {each} each, and the nodes {of} have that for {room}",
                    spec.ranks_min()
                )
            }
            _ => return Ok(()),
        };
        Err(format!("{lack}: dcinfo -o name,resources lists them"))
    }
}
