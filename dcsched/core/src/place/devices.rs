//! The counted resources of a node share. Every rank of a job takes the same number, near its cores.

use super::CorePool;
use dc_model::{Counts, Device};

#[derive(Clone, Debug)]
pub(super) struct Devices {
    /// The request of each rank.
    each: Counts,
    free: Vec<Device>,
    /// How many ranks the devices suffice for.
    slots: u32,
}

impl CorePool {
    /// Sets the devices and each rank's request. Call before any allocation.
    #[must_use]
    pub fn with_devices(mut self, devices: &[Device], each: &Counts) -> Self {
        let devices =
            || Devices { each: each.clone(), free: devices.to_vec(), slots: each.times_in(devices) };
        self.devices = (!each.is_empty()).then(|| Box::new(devices()));
        self
    }

    /// Whether enough devices are free for one more rank.
    #[must_use]
    pub fn has_devices(&self) -> bool {
        self.devices.as_ref().is_none_or(|devices| devices.each.times_in(&devices.free) > 0)
    }

    pub(super) fn device_slots(&self) -> u32 {
        self.devices.as_ref().map_or(u32::MAX, |devices| devices.slots)
    }

    /// All domains, those with the most free devices first; none if no device has a domain.
    pub(super) fn domains_by_devices(&self) -> Vec<u32> {
        let homes = self.devices.as_ref().map_or_else(Vec::new, |devices| devices.each.homes(&devices.free));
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
    pub(super) fn take_devices(&mut self, units: &[u32]) -> Vec<Device> {
        let Some(devices) = &mut self.devices else { return Vec::new() };
        let numa = |unit: &u32| Some(self.domains[self.units[*unit as usize].domain].os_index);
        devices.each.take(&mut devices.free, |device| units.iter().any(|unit| numa(unit) == device.numa))
    }

    pub(super) fn give_back_devices(&mut self, taken: &[Device]) {
        self.devices.iter_mut().for_each(|devices| devices.free.extend_from_slice(taken));
    }
}
