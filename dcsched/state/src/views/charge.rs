//! What a job holds, and what that costs in its queue. Fair share, budgets and accounting all use these figures.

use crate::allocations::view::{AllocationView, Holding};
use crate::tables::Tables;
use dc_job::cost::mul_div;
use dc_job::node_pool::NodeCorePool;
use dc_model::cluster::{BilledResources, ChargeWeights, NodeSize};
use dc_model::node::gres::{GPU_KIND, SHARD_KIND};
use dc_model::{GresDevice, JobId, NodeId, SubtaskId};
use dcsched_fit::{HeldAmounts, count_gpus};

fn count_shards(devices: &[GresDevice]) -> u64 {
    devices.iter().filter(|device| device.kind == SHARD_KIND).count() as u64
}

/// The thousandths of GPUs that so many of a node's shards are.
fn shards_as_gpus_milli(shards: u64, size: Option<&NodeSize>) -> u64 {
    match size {
        Some(size) if shards > 0 => {
            mul_div(1000 * count_gpus(&size.devices), shards, count_shards(&size.devices))
        }
        _ => 0,
    }
}

/// The thousandths of GPUs that these devices of a node are. A whole node's GPUs come with their shards, which add
/// nothing.
pub fn gpus_milli(devices: &[GresDevice], size: Option<&NodeSize>) -> u64 {
    let is_whole =
        |index| devices.iter().any(|device| device.kind == GPU_KIND && device.gpu_index() == index);
    let shards =
        devices.iter().filter(|device| device.kind == SHARD_KIND && !is_whole(device.gpu_index())).count();
    1000 * count_gpus(devices) + shards_as_gpus_milli(shards as u64, size)
}

/// Reads what one job holds, and prices it by the job's queue.
#[derive(Clone, Copy, Debug)]
pub struct JobMeter<'a> {
    tables: &'a Tables,
    id: JobId,
    pub weights: ChargeWeights,
}

/// Cores, bytes, and thousandths of GPUs.
type BilledAmounts = [u64; 3];

impl<'a> JobMeter<'a> {
    pub fn in_queue(tables: &'a Tables, id: JobId, queue: usize) -> Self {
        Self { tables, id, weights: tables.queue_index.policy().queues[queue].charge_weights }
    }

    /// All that the job holds: its allocation, those of its tasks, its whole nodes, or its node shares.
    #[must_use]
    pub fn held(self) -> BilledResources {
        let Self { tables, id, weights } = self;
        if tables.allocations.has_any(id) {
            let nodes = tables.allocation_for_job(id).flat_map(|allocation| self.of_allocation(allocation));
            return self.bill_sum(nodes.map(|(_, amounts)| amounts));
        }
        let Some(live) = tables.jobs.live(id) else { return BilledResources::default() };
        let shares = &live.node_shares;
        if tables.holds_whole_nodes(id) {
            let sizes = shares.cores_by_node().keys().filter_map(|node| tables.node_size(*node));
            let of_nodes = sizes.map(|size| [size.cores.into(), 0, 1000 * count_gpus(&size.devices)]);
            return self.bill_sum(of_nodes.chain([[0, shares.memory_bytes(), 0]]));
        }
        weights.bill(shares.cores().into(), shares.memory_bytes(), shares.gpus_milli())
    }

    /// What a subtask needs, or what it holds if it is an array's task with nodes of its own.
    #[must_use]
    pub fn of_subtask(self, subtask: SubtaskId) -> Option<BilledResources> {
        let Self { tables, id, weights } = self;
        let job = tables.decoded_job(id)?;
        let spec = job.spec();
        let first = NodeId(job.durable().subtasks.get(subtask.index())?.node);
        if let Some(task) = tables.allocation_for_subtask(id, subtask) {
            // A task is accounted for at its end, which may be the loss of a node.
            let all = task.holdings().map(|held| match task.pools().get(&held.node) {
                Some(pool) => self.of_pool(held.node, pool),
                None => self.as_journalled(held),
            });
            return Some(self.bill_sum(all));
        }
        let nodes = tables.own_allocation(id).into_iter().flat_map(|own| self.of_allocation(own));
        let held = self.bill_sum(nodes.map(|(_, amounts)| amounts));
        if held.cores > 0 {
            return Some(held);
        }
        let need = spec.needs.get(subtask.index())?;
        let gpus = u64::from(spec.options.resources.get(GPU_KIND).unwrap_or(0));
        let shards = u64::from(spec.options.resources.get(SHARD_KIND).unwrap_or(0));
        let gpus_milli = 1000 * gpus + shards_as_gpus_milli(shards, tables.node_size(first));
        let mem_bytes = match tables.node_size(first) {
            Some(size) if need.mem_bytes == 0 && tables.is_array_of_subtasks(id) => {
                let share = mul_div(size.mem_bytes, need.cores.into(), size.cores.into());
                share.min(tables.queue_memory_max(id, first, need.cores, 0).unwrap_or(share))
            }
            _ => need.mem_bytes,
        };
        Some(weights.bill(need.cores.max(1).into(), mem_bytes, gpus_milli))
    }

    fn bill_sum(self, nodes: impl Iterator<Item = BilledAmounts>) -> BilledResources {
        let mut all_cores: u64 = 0;
        let mut all_bytes: u64 = 0;
        let mut all_gpus_milli: u64 = 0;
        for [cores, bytes, gpus_milli] in nodes {
            all_cores = all_cores.saturating_add(cores);
            all_bytes = all_bytes.saturating_add(bytes);
            all_gpus_milli = all_gpus_milli.saturating_add(gpus_milli);
        }
        self.weights.bill(all_cores, all_bytes, all_gpus_milli)
    }

    /// A node that has not reported since the scheduler's start has no pool, but is still held.
    fn of_allocation(self, allocation: AllocationView<'a>) -> impl Iterator<Item = (NodeId, BilledAmounts)> {
        allocation.holdings().map(move |held| {
            let amounts = match allocation.pools().get(&held.node) {
                Some(pool) => self.of_pool(held.node, pool),
                None if self.tables.nodes.is_unreported(held.node) => self.as_journalled(held),
                None => [0; 3],
            };
            (held.node, amounts)
        })
    }

    fn of_pool(self, node: NodeId, pool: &NodeCorePool) -> BilledAmounts {
        let gpus = gpus_milli(&pool.device_pool.all, self.tables.node_size(node));
        [pool.carved_core_count().into(), pool.memory_bytes(), gpus]
    }

    fn as_journalled(self, Holding { node, cpus, devices, share }: Holding<'_>) -> BilledAmounts {
        let size = self.tables.node_size(node);
        let threads = match size {
            Some(size) => size.threads_per_core.max(1),
            None => 1,
        };
        [(cpus.len() as u64).div_ceil(threads.into()), share.mem_bytes, gpus_milli(devices, size)]
    }
}

impl Tables {
    #[must_use]
    pub fn job_meter(&self, id: JobId) -> JobMeter<'_> {
        let policy = self.queue_index.policy();
        let entry = self.jobs.get(id);
        let queue = entry.and_then(|entry| policy.find_queue(&entry.resource_request.scheduling.queue));
        JobMeter::in_queue(self, id, queue.unwrap_or(0))
    }

    /// Whether a job without an allocation keeps all others off its nodes. It then counts with all their cores and
    /// devices, also with those that it does not use.
    pub fn holds_whole_nodes(&self, id: JobId) -> bool {
        let Some(entry) = self.jobs.get(id) else { return false };
        let request = &entry.resource_request;
        request.nodes.exclusive && request.allocation.is_none() && !request.has_allocations()
    }

    /// The GPUs that a job has, or its allocation.
    #[must_use]
    pub fn gpus_held(&self, id: JobId) -> u64 {
        if self.holds_whole_nodes(id) {
            return self.devices_held(id).gpus;
        }
        let holdings = self.allocation_for_job(id).flat_map(|allocation| allocation.holdings());
        let mut gpus = holdings.map(|held| count_gpus(held.devices)).sum();
        // A script's node share is a part of its allocation.
        if !self.allocations.has_own(id)
            && let Some(live) = self.jobs.live(id)
        {
            gpus += live.node_shares.gpus();
        }
        gpus
    }

    /// A job's devices of all kinds that limits count. This is slower than [`Self::gpus_held`].
    pub fn devices_held(&self, id: JobId) -> HeldAmounts {
        let gpu_types = &self.queue_index.policy().limited_gpu_types;
        let mut amounts = HeldAmounts::NONE;
        let mut add = |devices: &[GresDevice]| amounts.add(&HeldAmounts::of_devices(devices, gpu_types));
        if self.allocations.has_any(id) {
            for held in self.allocation_for_job(id).flat_map(|allocation| allocation.holdings()) {
                add(held.devices);
            }
        } else if let Some(live) = self.jobs.live(id) {
            if self.holds_whole_nodes(id) {
                for size in live.node_shares.cores_by_node().keys().filter_map(|node| self.node_size(*node)) {
                    add(&size.devices);
                }
            } else if self.job_with_gres(id).is_some() {
                for (_, share) in live.node_shares.iter() {
                    if let Some(pool) = self.core_pool_for_job(id, share.node) {
                        add(&pool.device_pool.devices_of_cores(&share.held_cores()));
                    }
                }
            }
        }
        amounts
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shards_of_a_held_gpu_cost_nothing_more() {
        let gpu = |index| GresDevice { kind: GPU_KIND.into(), index, numa: None, model: String::new() };
        let devices: Vec<_> = (0..2).map(gpu).chain((0..8).map(|at| gpu(at / 4).shard(at % 4))).collect();
        let size = NodeSize { devices, ..NodeSize::default() };
        assert_eq!(gpus_milli(&size.devices, Some(&size)), 2000);
        assert_eq!(gpus_milli(&[gpu(0), gpu(1).shard(0)], Some(&size)), 1250);
    }
}
