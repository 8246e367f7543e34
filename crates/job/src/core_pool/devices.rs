//! The counted resources of a node share. Every rank of a job takes the same number, near its cores.

use super::CorePool;
use dc_model::{GresCounts, GresDevice};

#[derive(Clone, Debug)]
pub(super) struct PoolDevices {
    /// The devices that each rank requests.
    per_rank: GresCounts,
    free: Vec<GresDevice>,
    /// How many ranks the devices suffice for.
    slots: u32,
}

impl CorePool {
    /// Sets the devices and each rank's request. Call before any allocation.
    #[must_use]
    pub fn with_devices(mut self, devices: &[GresDevice], per_rank: &GresCounts) -> Self {
        let devices = || PoolDevices {
            per_rank: per_rank.clone(),
            free: devices.to_vec(),
            slots: per_rank.times_fitting_in(devices),
        };
        self.devices = (!per_rank.is_empty()).then(|| Box::new(devices()));
        self
    }

    /// Whether enough devices are free for one more rank.
    #[must_use]
    pub fn has_free_devices(&self) -> bool {
        self.devices.as_ref().is_none_or(|devices| devices.per_rank.times_fitting_in(&devices.free) > 0)
    }

    pub(super) fn max_ranks_by_devices(&self) -> u32 {
        self.devices.as_ref().map_or(u32::MAX, |devices| devices.slots)
    }

    /// Returns all NUMA domains, those with the most free devices first; empty if no device belongs to a domain.
    pub(super) fn domains_by_devices(&self) -> Vec<u32> {
        let homes = self
            .devices
            .as_ref()
            .map_or_else(Vec::new, |devices| devices.per_rank.preferred_numa_nodes(&devices.free));
        if homes.is_empty() {
            return homes;
        }
        let mut domains: Vec<u32> = (0..self.domains.len() as u32).collect();
        let place =
            |domain: &u32| homes.iter().position(|home| *home == self.domains[*domain as usize].os_index);
        domains.sort_by_key(|domain| place(domain).unwrap_or(usize::MAX));
        domains
    }

    /// Allocates devices for a rank on these units.
    pub(super) fn take_devices(&mut self, units: &[u32]) -> Vec<GresDevice> {
        let Some(devices) = &mut self.devices else { return Vec::new() };
        let numa = |unit: &u32| Some(self.domains[self.units[*unit as usize].domain].os_index);
        devices
            .per_rank
            .take_devices(&mut devices.free, |device| units.iter().any(|unit| numa(unit) == device.numa))
    }

    pub(super) fn free_devices(&mut self, taken: &[GresDevice]) {
        self.devices.iter_mut().for_each(|devices| devices.free.extend_from_slice(taken));
    }
}
