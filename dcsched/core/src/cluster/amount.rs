//! Cores, memory and counted resources of one node, as reservations count them.

use super::cores::Cores;
use dc_model::{Counts, Device};

#[derive(Clone, Default, Debug)]
pub(super) struct Amount {
    pub cores: u32,
    pub mem_bytes: u64,
    /// A count for each kind.
    devices: Vec<(String, u32)>,
}

impl Amount {
    pub fn new(cores: u32, mem_bytes: u64, devices: &Counts) -> Self {
        Self {
            cores,
            mem_bytes,
            devices: devices.iter().map(|(kind, count)| (kind.to_owned(), count)).collect(),
        }
    }

    pub fn of(cores: u32, mem_bytes: u64, devices: &[Device]) -> Self {
        Self::new(cores, mem_bytes, &Counts::of(devices))
    }

    /// All that an allocation holds in a pool.
    pub fn carved(pool: &Cores) -> Self {
        Self::of(pool.all_carved(), pool.memory_bytes(), &pool.stock.all)
    }

    pub fn has_devices(&self) -> bool {
        !self.devices.is_empty()
    }

    fn count(&self, kind: &str) -> u32 {
        self.devices.iter().find(|it| it.0 == kind).map_or(0, |it| it.1)
    }

    /// Stops at zero.
    pub fn subtract(&mut self, other: &Self) {
        self.cores = self.cores.saturating_sub(other.cores);
        self.mem_bytes = self.mem_bytes.saturating_sub(other.mem_bytes);
        for (kind, count) in &mut self.devices {
            *count = count.saturating_sub(other.count(kind));
        }
    }

    /// These cores, with its memory and devices once for each rank.
    pub fn for_ranks(&self, ranks: u32, cores: u32) -> Self {
        let devices = self.devices.iter().map(|(kind, count)| (kind.clone(), count.saturating_mul(ranks)));
        Self { cores, mem_bytes: self.mem_bytes.saturating_mul(ranks.into()), devices: devices.collect() }
    }

    /// How many times its memory and devices fit into `room`.
    pub fn times_in(&self, room: &Self) -> u32 {
        let by_memory = room.mem_bytes.checked_div(self.mem_bytes).and_then(|it| u32::try_from(it).ok());
        let by_devices = self.devices.iter().filter_map(|(kind, count)| room.count(kind).checked_div(*count));
        by_devices.chain(by_memory).min().unwrap_or(u32::MAX)
    }
}
