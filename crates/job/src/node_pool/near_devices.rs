//! Picks cores of a pool together with devices, such as GPUs, in the same NUMA nodes.

use super::NodeCorePool;
use dc_model::node::gres::GPU_KIND;
use dc_model::{GresCounts, GresDevice};
use std::collections::BTreeSet;

impl NodeCorePool {
    /// Picks `count` free cores, and devices for this many ranks, each rank's cores near its devices.
    pub fn pick_with_devices(
        &self,
        count: u32,
        each: &GresCounts,
        ranks: u32,
    ) -> (Vec<u32>, Vec<GresDevice>) {
        if each.is_empty() {
            return (self.pick_free_cores(count), Vec::new());
        }
        let (mut free_cores, mut free) =
            (self.pick_free_cores(self.free_count()), self.device_pool.free.clone());
        let (mut cores, mut devices) = (Vec::new(), Vec::new());
        for left in (1..=ranks as usize).rev() {
            let wanted = ((count as usize - cores.len()) / left).min(free_cores.len());
            let has_room = |home: &u32| {
                free_cores.iter().filter(|core| self.numa_node_of(**core) == Some(*home)).count() >= wanted
            };
            let home = each.preferred_numa_nodes(&free).into_iter().find(has_room);
            let taken = each.take_devices(&mut free, |device| device.numa == home);
            free_cores.sort_by_key(|core| {
                (taken.iter().all(|device| device.numa != self.numa_node_of(*core)), *core)
            });
            cores.extend(free_cores.drain(..wanted));
            devices.extend(taken);
        }
        cores.sort_unstable();
        (cores, devices)
    }

    /// The NUMA nodes that have a free GPU for this request, each with its number of free cores, the most first. `None`
    /// if the place of such a GPU is unknown.
    pub fn domains_near(&self, request: &GresCounts) -> Option<Vec<(u32, u32)>> {
        let gpus =
            self.device_pool.free.iter().filter(|it| it.kind == GPU_KIND && request.accepts_device(it));
        let homes: BTreeSet<u32> = gpus.map(|it| it.numa).collect::<Option<_>>()?;
        let free = self.pick_free_cores(self.free_count());
        let near =
            |home| (home, free.iter().filter(|core| self.numa_node_of(**core) == Some(home)).count() as u32);
        let mut domains: Vec<_> = homes.into_iter().map(near).collect();
        domains.sort_by_key(|it| std::cmp::Reverse(it.1));
        Some(domains)
    }

    /// Picks devices for a request, and `count` free cores from the NUMA nodes of its GPUs alone.
    pub fn pick_bound_to_devices(&self, count: u32, request: &GresCounts) -> (Vec<u32>, Vec<GresDevice>) {
        let Some(domains) = self.domains_near(request).filter(|domains| !domains.is_empty()) else {
            return self.pick_with_devices(count, request, 1);
        };
        let (mut cores, mut first_gpus) = (Vec::new(), Vec::new());
        let all = self.pick_free_cores(self.free_count());
        for (home, _) in domains {
            if cores.len() < count as usize {
                cores.extend(all.iter().filter(|core| self.numa_node_of(**core) == Some(home)));
                let is_there = |it: &&GresDevice| {
                    it.kind == GPU_KIND && it.numa == Some(home) && request.accepts_device(it)
                };
                first_gpus.extend(self.device_pool.free.iter().find(is_there));
            }
        }
        cores.truncate(count as usize);
        cores.sort_unstable();
        // One GPU from each of these NUMA nodes; with only one node, all that it has.
        let is_near = |it: &GresDevice| match first_gpus[..] {
            [only] => it.numa == only.numa,
            _ => first_gpus.contains(&it),
        };
        (cores, request.take_devices(&mut self.device_pool.free.clone(), is_near))
    }
}
