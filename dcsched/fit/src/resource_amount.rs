//! Cores, memory and counted resources of one node, as backfill and preemption count them.

use crate::sharded_gpus::ShardedGpus;
use dc_job::node_pool::NodeCorePool;
use dc_model::node::gres::{GPU_KIND, SHARD_KIND, gres_request_matches, split_gres_name};
use dc_model::{GresCounts, GresDevice};

#[derive(Clone, Default, Debug)]
pub struct ResourceAmount {
    pub cores: u32,
    pub mem_bytes: u64,
    /// Device names and counts.
    devices: Vec<(String, u32)>,
    sharded: ShardedGpus,
}

impl ResourceAmount {
    pub fn new(cores: u32, mem_bytes: u64, devices: &GresCounts) -> Self {
        Self {
            cores,
            mem_bytes,
            devices: devices.iter().map(|(kind, count)| (kind.to_owned(), count)).collect(),
            sharded: ShardedGpus::default(),
        }
    }

    pub fn from_devices(cores: u32, mem_bytes: u64, devices: &[GresDevice]) -> Self {
        let sharded = ShardedGpus::from_devices(devices);
        Self { sharded, ..Self::new(cores, mem_bytes, &GresCounts::from_devices(devices)) }
    }

    /// All resources of an allocation's pool.
    pub fn from_carved_pool(pool: &NodeCorePool) -> Self {
        Self::from_devices(pool.carved_core_count(), pool.memory_bytes(), &pool.device_pool.all)
    }

    pub fn gpus(&self) -> u64 {
        self.matching_device_counts(GPU_KIND).map(u64::from).sum()
    }

    /// The most of these devices that can have a name such as `gpu:a100`, on a node with these devices.
    pub fn most_devices_named(&self, name: &str, of_node: &[GresDevice]) -> u64 {
        let mut sum = 0;
        for (asked, count) in &self.devices {
            if gres_request_matches(name, split_gres_name(asked)) {
                sum += u64::from(*count);
                continue;
            }
            let is_both = |device: &&GresDevice| {
                [name, asked].iter().all(|name| gres_request_matches(name, (&device.kind, &device.model)))
            };
            sum += u64::from(*count).min(of_node.iter().filter(is_both).count() as u64);
        }
        sum
    }

    /// The count of each device type that a request accepts.
    fn matching_device_counts(&self, request: &str) -> impl Iterator<Item = u32> {
        self.devices
            .iter()
            .filter(move |it| gres_request_matches(request, split_gres_name(&it.0)))
            .map(|it| it.1)
    }

    /// Subtracts `other`, saturating at zero.
    pub fn subtract(&mut self, other: &Self) {
        self.cores = self.cores.saturating_sub(other.cores);
        self.mem_bytes = self.mem_bytes.saturating_sub(other.mem_bytes);
        let lost = self.sharded.subtract(&other.sharded, &other.devices);
        for (name, count) in other.devices.iter().chain(&lost) {
            let mut left = *count;
            for is_exact in [true, false] {
                let fitting = self.devices.iter_mut().filter(|it| {
                    (it.0 == *name) == is_exact && gres_request_matches(name, split_gres_name(&it.0))
                });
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
        Self {
            cores,
            mem_bytes: self.mem_bytes.saturating_mul(ranks.into()),
            devices: devices.collect(),
            ..Self::default()
        }
    }

    /// How many times this amount's memory and devices fit into `available`. Cores are not considered.
    pub fn fit_count(&self, available: &Self) -> u32 {
        self.fit_count_by(available, |name| available.matching_device_counts(name).sum())
    }

    /// Like [`Self::fit_count`], but the count is guaranteed whichever device type is picked on a node with several
    /// types.
    pub fn guaranteed_fit_count(&self, available: &Self) -> u32 {
        let fewest = |name: &str| available.matching_device_counts(name).min().unwrap_or(0);
        // Shards may be picked on a GPU that was to become whole, so another must be there to replace it.
        let may_spoil =
            available.sharded.has_promised_gpus && self.matching_device_counts(SHARD_KIND).next().is_some();
        self.fit_count_by(available, fewest).min(if may_spoil { fewest(GPU_KIND) } else { u32::MAX })
    }

    fn fit_count_by(&self, available: &Self, there: impl Fn(&str) -> u32) -> u32 {
        let by_memory = available.mem_bytes.checked_div(self.mem_bytes).and_then(|it| u32::try_from(it).ok());
        let by_devices = self.devices.iter().filter_map(|(kind, count)| {
            Some(there(kind).checked_div(*count)?.min(available.sharded.fit_count(kind, *count)))
        });
        by_devices.chain(by_memory).min().unwrap_or(u32::MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn gpus_and_their_shards_are_counted_once() {
        let gpu = |index| GresDevice { kind: "gpu".into(), index, numa: None, model: "t4".into() };
        let asked = |text| ResourceAmount::new(0, 0, &GresCounts::parse(text).unwrap());
        let held = |devices: &[GresDevice]| ResourceAmount::from_devices(0, 0, devices);
        let all: Vec<_> = (0..2).map(gpu).chain((0..8).map(|at| gpu(at / 4).shard(at % 4))).collect();
        let room = |taken: &[ResourceAmount]| {
            let spare = taken.iter().fold(held(&all), |spare, it| spare.without(it));
            ["gpu:1", "shard:1", "shard:4"].map(|it| asked(it).guaranteed_fit_count(&spare))
        };
        let shard = |index, number| held(&[gpu(index).shard(number)]);
        assert_eq!(room(&[held(&[gpu(0)])]), [1, 4, 1]);
        assert_eq!(room(&[shard(0, 0), shard(0, 1)]), [1, 6, 1]);
        assert_eq!(room(&[shard(0, 0), shard(1, 0)]), [0, 6, 0]);
        assert_eq!(room(&[asked("shard:3")]), [1, 5, 1]);
        assert_eq!(room(&[asked("gpu:1")]), [1, 1, 1]);
        assert_eq!(room(&[shard(0, 0), asked("gpu:1")]), [0, 0, 0]);
        for waiting in ["gpu:1", "shard:4"] {
            assert_eq!(room(&[shard(0, 0), shard(1, 0), asked(waiting)]), [0, 0, 0], "{waiting}");
        }
    }

    #[test]
    fn a_reserved_type_is_safe_from_requests_for_any_type() {
        let gpu = |model: &str| GresDevice { kind: "gpu".into(), index: 0, numa: None, model: model.into() };
        let asked = |text| ResourceAmount::new(0, 0, &GresCounts::parse(text).unwrap());
        let mut spare = ResourceAmount::from_devices(8, 0, &["nvidia_a100", "t4", "t4"].map(gpu));
        assert_eq!(asked("gpu:1").fit_count(&spare), 3);
        spare.subtract(&asked("gpu:a100:1"));
        assert_eq!(
            ["gpu:1", "gpu:a100:1", "gpu:t4:1"].map(|it| asked(it).guaranteed_fit_count(&spare)),
            [0, 0, 2]
        );
        spare.subtract(&asked("gpu:1"));
        assert_eq!(asked("gpu:1").fit_count(&spare), 1);
    }
}
