//! The counted resources of a core pool. Devices are assigned together with cores, and become free when the last of
//! those cores is released.

use dc_model::Device;

#[derive(Clone, Default, Debug)]
pub(super) struct Stock {
    pub all: Vec<Device>,
    pub free: Vec<Device>,
    /// Groups of cores, each with the devices that are assigned with it.
    ties: Vec<(Vec<u32>, Vec<Device>)>,
}

impl Stock {
    pub fn new(all: Vec<Device>) -> Self {
        Self { free: all.clone(), all, ties: Vec::new() }
    }

    /// Replaces the device list with the one that the node has reported.
    pub fn set_all(&mut self, all: &[Device]) {
        self.all = all.to_vec();
        self.count_free();
    }

    fn count_free(&mut self) {
        // A device stays in use when its node reports another type for it.
        let mut used: Vec<_> = self.used().map(|device| (&device.kind, device.index)).collect();
        used.sort_unstable();
        self.free = self
            .all
            .iter()
            .filter(|device| used.binary_search(&(&device.kind, device.index)).is_err())
            .cloned()
            .collect();
    }

    pub fn used(&self) -> impl Iterator<Item = &Device> {
        self.ties.iter().flat_map(|(_, devices)| devices)
    }

    /// Takes these devices along with cores that are about to be taken.
    pub fn tie(&mut self, cores: &[u32], mut devices: Vec<Device>) {
        if !cores.is_empty() && !devices.is_empty() {
            devices.sort();
            devices.dedup();
            self.ties.push((cores.to_vec(), devices));
            self.count_free();
        }
    }

    pub fn tied_to(&self, cores: &[u32]) -> Vec<Device> {
        self.ties.iter().find(|(of, _)| of == cores).map(|(_, devices)| devices.clone()).unwrap_or_default()
    }

    pub fn on_given_back(&mut self, cores: &[u32]) {
        let before = self.ties.len();
        self.ties.retain_mut(|(of, _)| {
            of.retain(|core| !cores.contains(core));
            !of.is_empty()
        });
        if self.ties.len() < before {
            self.count_free();
        }
    }
}
