//! The counted resources of a core pool. Devices are assigned together with cores, and become free when the last of
//! those cores is released.

use dc_model::GresDevice;
use dc_model::node::gres::remove_unavailable;

#[derive(Clone, Default, Debug)]
pub struct DevicePool {
    pub all: Vec<GresDevice>,
    /// Without the shards of a GPU that is in use, and without a GPU of which a shard is.
    pub free: Vec<GresDevice>,
    /// Groups of cores, each with the devices that are assigned with it.
    assignments: Vec<(Vec<u32>, Vec<GresDevice>)>,
}

impl DevicePool {
    pub fn new(all: Vec<GresDevice>) -> Self {
        Self { free: all.clone(), all, assignments: Vec::new() }
    }

    /// Replaces the device list with the one that the node has reported.
    pub fn set_devices(&mut self, all: &[GresDevice]) {
        self.all = all.to_vec();
        self.recompute_free();
    }

    fn recompute_free(&mut self) {
        let mut free = self.all.clone();
        remove_unavailable(&mut free, self.used_devices());
        self.free = free;
    }

    pub fn used_devices(&self) -> impl Iterator<Item = &GresDevice> {
        self.assignments.iter().flat_map(|(_, devices)| devices)
    }

    /// Marks these devices as in use until all of `cores`, which the caller is about to take, are released.
    pub fn assign_with_cores(&mut self, cores: &[u32], mut devices: Vec<GresDevice>) {
        if !cores.is_empty() && !devices.is_empty() {
            devices.sort();
            devices.dedup();
            self.assignments.push((cores.to_vec(), devices));
            self.recompute_free();
        }
    }

    pub fn devices_of_cores(&self, cores: &[u32]) -> Vec<GresDevice> {
        self.assignments
            .iter()
            .find(|(of, _)| of == cores)
            .map(|(_, devices)| devices.clone())
            .unwrap_or_default()
    }

    pub fn on_cores_released(&mut self, cores: &[u32]) {
        let before = self.assignments.len();
        self.assignments.retain_mut(|(of, _)| {
            of.retain(|core| !cores.contains(core));
            !of.is_empty()
        });
        if self.assignments.len() < before {
            self.recompute_free();
        }
    }
}
