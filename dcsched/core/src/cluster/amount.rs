//! Cores, memory and counted resources of one node, as backfill and preemption count them.

use super::cores::Cores;
use dc_model::resources::{GPU, accepts, split};
use dc_model::{Counts, Device};

#[derive(Clone, Default, Debug)]
pub(super) struct Amount {
    pub cores: u32,
    pub mem_bytes: u64,
    /// Device names and counts.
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

    /// All resources of an allocation's pool.
    pub fn carved(pool: &Cores) -> Self {
        Self::of(pool.all_carved(), pool.memory_bytes(), &pool.stock.all)
    }

    pub fn gpus(&self) -> u64 {
        self.counts(GPU).map(u64::from).sum()
    }

    pub fn has_devices(&self) -> bool {
        !self.devices.is_empty()
    }

    /// The count of each device type that a request accepts.
    fn counts(&self, request: &str) -> impl Iterator<Item = u32> {
        self.devices.iter().filter(move |it| accepts(request, split(&it.0))).map(|it| it.1)
    }

    /// Subtracts `other`, saturating at zero.
    pub fn subtract(&mut self, other: &Self) {
        self.cores = self.cores.saturating_sub(other.cores);
        self.mem_bytes = self.mem_bytes.saturating_sub(other.mem_bytes);
        for (name, count) in &other.devices {
            let mut left = *count;
            for is_exact in [true, false] {
                let fitting = self
                    .devices
                    .iter_mut()
                    .filter(|it| (it.0 == *name) == is_exact && accepts(name, split(&it.0)));
                for (_, has) in fitting {
                    (*has, left) = (has.saturating_sub(left), left.saturating_sub(*has));
                }
            }
        }
    }

    pub fn without(&self, other: &Self) -> Self {
        let mut rest = self.clone();
        rest.subtract(other);
        rest
    }

    /// An amount with `cores` cores, and this amount's memory and devices once for each rank.
    pub fn for_ranks(&self, ranks: u32, cores: u32) -> Self {
        let devices = self.devices.iter().map(|(kind, count)| (kind.clone(), count.saturating_mul(ranks)));
        Self { cores, mem_bytes: self.mem_bytes.saturating_mul(ranks.into()), devices: devices.collect() }
    }

    /// How many times this amount's memory and devices fit into `available`.
    pub fn times_in(&self, room: &Self) -> u32 {
        self.times(room, |name| room.counts(name).sum())
    }

    /// Like [`Self::fit_count`], but holds whichever device type is picked on a node with several types.
    pub fn times_surely_in(&self, room: &Self) -> u32 {
        self.times(room, |name| room.counts(name).min().unwrap_or(0))
    }

    fn times(&self, room: &Self, there: impl Fn(&str) -> u32) -> u32 {
        let by_memory = room.mem_bytes.checked_div(self.mem_bytes).and_then(|it| u32::try_from(it).ok());
        let by_devices = self.devices.iter().filter_map(|(kind, count)| there(kind).checked_div(*count));
        by_devices.chain(by_memory).min().unwrap_or(u32::MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reserved_type_is_safe_from_requests_for_any_type() {
        let gpu = |model: &str| Device { kind: "gpu".into(), index: 0, numa: None, model: model.into() };
        let asked = |text| Amount::new(0, 0, &Counts::parse(text).unwrap());
        let mut spare = Amount::of(8, 0, &["nvidia_a100", "t4", "t4"].map(gpu));
        assert_eq!(asked("gpu:1").times_in(&spare), 3);
        spare.subtract(&asked("gpu:a100:1"));
        assert_eq!(
            ["gpu:1", "gpu:a100:1", "gpu:t4:1"].map(|it| asked(it).times_surely_in(&spare)),
            [0, 0, 2]
        );
        spare.subtract(&asked("gpu:1"));
        assert_eq!(asked("gpu:1").times_in(&spare), 1);
    }
}
