//! How the GPUs and the shards of a resource amount depend on each other: a GPU takes its shards with it, and the
//! first shard takes the GPU.

use dc_model::GresDevice;
use dc_model::node::gres::{GPU_KIND, SHARD_KIND, gres_request_matches, split_gres_name};

#[derive(Clone, Debug)]
struct ShardedGpu {
    index: u32,
    model: String,
    shards: u32,
}

/// Empty for a request, which names no particular GPU.
#[derive(Clone, Default, Debug)]
pub struct ShardedGpus {
    gpus: Vec<ShardedGpu>,
    /// A bit for each whole GPU, with or without shards.
    whole: u128,
    shards_per_gpu: u32,
    /// Whether whole GPUs were subtracted without saying which.
    pub has_promised_gpus: bool,
}

fn bit(index: u32) -> u128 {
    1u128.checked_shl(index).unwrap_or(0)
}

impl ShardedGpu {
    fn name(&self, kind: &str) -> String {
        if self.model.is_empty() { kind.to_owned() } else { format!("{kind}:{}", self.model) }
    }
}

impl ShardedGpus {
    pub fn from_devices(devices: &[GresDevice]) -> Self {
        let mut all = Self::default();
        for (index, device) in devices.iter().filter_map(|it| Some((it.gpu_index()?, it))) {
            if device.kind == GPU_KIND {
                all.whole |= bit(index);
            } else if let Some(gpu) = all.gpus.iter_mut().rfind(|gpu| gpu.index == index) {
                gpu.shards += 1;
            } else {
                all.gpus.push(ShardedGpu { index, model: device.model.clone(), shards: 1 });
            }
        }
        Self { shards_per_gpu: all.gpus.iter().map(|gpu| gpu.shards).max().unwrap_or(0), ..all }
    }

    /// Subtracts an amount with these counts. Returns the counts that are lost besides.
    pub fn subtract(&mut self, other: &Self, counts: &[(String, u32)]) -> Vec<(String, u32)> {
        if other.whole == 0 && other.gpus.is_empty() {
            return counts.iter().filter_map(|(name, count)| self.subtract_request(name, *count)).collect();
        }
        let mut lost = Vec::new();
        for gpu in &mut self.gpus {
            let taken = other.gpus.iter().find(|it| it.index == gpu.index).map_or(0, |it| it.shards);
            gpu.shards = gpu.shards.saturating_sub(taken);
            if other.whole & bit(gpu.index) != 0 {
                lost.push((gpu.name(SHARD_KIND), std::mem::take(&mut gpu.shards)));
            } else if taken > 0 && self.whole & bit(gpu.index) != 0 {
                lost.push((gpu.name(GPU_KIND), 1));
                self.whole &= !bit(gpu.index);
            }
        }
        self.whole &= !other.whole;
        lost
    }

    fn subtract_request(&mut self, name: &str, count: u32) -> Option<(String, u32)> {
        let kind = split_gres_name(name).0;
        let matching = || self.gpus.iter().filter(|gpu| gres_request_matches(name, (kind, &gpu.model)));
        let is_whole = |gpu: &ShardedGpu| self.whole & bit(gpu.index) != 0;
        let (any, whole) = (matching().next()?, matching().find(|gpu| is_whole(gpu)));
        match kind {
            GPU_KIND => {
                let lost = whole.map(|gpu| (gpu.name(SHARD_KIND), count.saturating_mul(gpu.shards)));
                self.has_promised_gpus = true;
                lost
            }
            // The request waits for a GPU to empty, which new shards could prevent for ever.
            SHARD_KIND if self.fit_count(name, count) == 0 => Some((any.name(SHARD_KIND), u32::MAX)),
            SHARD_KIND if matching().all(|gpu| is_whole(gpu) || gpu.shards < count) => {
                whole.map(|gpu| (gpu.name(GPU_KIND), count.div_ceil(gpu.shards.max(1))))
            }
            _ => None,
        }
    }

    /// How often `count` shards fit on single GPUs. Unlimited for other kinds, and for the sum of several ranks' shards.
    pub fn fit_count(&self, name: &str, count: u32) -> u32 {
        if !(1..=self.shards_per_gpu).contains(&count) || split_gres_name(name).0 != SHARD_KIND {
            return u32::MAX;
        }
        let matching = self.gpus.iter().filter(|gpu| gres_request_matches(name, (SHARD_KIND, &gpu.model)));
        matching.map(|gpu| gpu.shards / count).sum()
    }
}
