//! Shards: shares of one GPU. A GPU is given whole or in shards, and the shards of a request are of one GPU.

use super::{DEVICE_COUNT_MAX, GPU_KIND, GresCounts, GresDevice, join_gres_name};
use std::collections::BTreeMap;

pub const SHARD_KIND: &str = "shard";

impl GresDevice {
    /// A shard of this GPU. Its index holds the GPU's; a shard with a small index is of no GPU, and is only counted.
    #[must_use]
    pub fn shard(&self, number: u32) -> Self {
        Self {
            kind: SHARD_KIND.to_owned(),
            index: (self.index + 1) * DEVICE_COUNT_MAX + number,
            ..self.clone()
        }
    }

    /// The index of the GPU that this device is, or is a shard of.
    #[must_use]
    pub fn gpu_index(&self) -> Option<u32> {
        match &*self.kind {
            GPU_KIND => Some(self.index),
            SHARD_KIND => (self.index / DEVICE_COUNT_MAX).checked_sub(1),
            _ => None,
        }
    }
}

/// Spreads a node's declared shards evenly over its GPUs. Shards without a type are of the GPUs that no type names.
#[must_use]
pub fn divide_into_shards(declared: &GresCounts, gpus: &[GresDevice]) -> Vec<GresDevice> {
    let (mut shards, mut undivided) = (Vec::new(), gpus.to_vec());
    for (model, count) in declared.of_kind(SHARD_KIND).collect::<Vec<_>>().into_iter().rev() {
        let name = join_gres_name(GPU_KIND, model);
        let own: Vec<_> = undivided.extract_if(.., |gpu| gpu.matches(&name)).collect();
        shards.extend((0..count).zip(own.iter().cycle()).map(|(at, gpu)| gpu.shard(at / own.len() as u32)));
    }
    shards.sort();
    shards
}

/// The GPUs that the holder of these devices may use, in ascending order.
#[must_use]
pub fn gpu_indices(devices: &[GresDevice]) -> Vec<u32> {
    let mut indices: Vec<u32> = devices.iter().filter_map(GresDevice::gpu_index).collect();
    indices.sort_unstable();
    indices.dedup();
    indices
}

/// Removes from `free` the devices in use, the shards of the GPUs among them, and the GPUs of the shards. A device is
/// known by kind and index, so it stays in use when its node reports another type for it.
pub fn remove_unavailable<'a>(free: &mut Vec<GresDevice>, used: impl IntoIterator<Item = &'a GresDevice>) {
    let mut keys = Vec::new();
    for device in used {
        keys.push((&*device.kind, device.index));
        keys.extend(device.gpu_index().filter(|_| device.kind == SHARD_KIND).map(|gpu| (SHARED_GPU, gpu)));
    }
    keys.sort_unstable();
    let is_used = |kind: &str, index| keys.binary_search(&(kind, index)).is_ok();
    free.retain(|device| {
        let other_use = if device.kind == GPU_KIND { SHARED_GPU } else { GPU_KIND };
        !is_used(&device.kind, device.index) && !device.gpu_index().is_some_and(|gpu| is_used(other_use, gpu))
    });
}

/// In place of a kind, marks a GPU of which a shard is in use.
const SHARED_GPU: &str = "";

/// Counts without allocating if the devices are sorted, as those of a node are.
pub(super) fn times_fitting_in(name: &str, count: u32, devices: &[GresDevice]) -> u32 {
    let shards = devices.iter().filter(|device| device.matches(name));
    if !shards.clone().map(GresDevice::gpu_index).is_sorted() {
        return by_gpu(name, devices).values().map(|shards| shards.len() as u32 / count).sum();
    }
    let (mut times, mut gpu, mut found) = (0, None, 0);
    for shard in shards {
        found = if shard.gpu_index() == gpu { found + 1 } else { 1 };
        gpu = shard.gpu_index();
        times += u32::from(found % count == 0);
    }
    times
}

/// Chooses shards of one GPU, so that whole GPUs stay free: of a shared one if possible, and of the fullest.
pub(super) fn choose(
    name: &str,
    count: u32,
    free: &[GresDevice],
    is_near: impl Fn(&GresDevice) -> bool,
) -> Vec<GresDevice> {
    let is_whole = |gpu| free.iter().any(|device| device.kind == GPU_KIND && Some(device.index) == gpu);
    let with_room = by_gpu(name, free).into_iter().filter(|(_, shards)| shards.len() >= count as usize);
    let best = with_room.min_by_key(|(gpu, shards)| (is_whole(*gpu), !is_near(shards[0]), shards.len()));
    best.into_iter().flat_map(|(_, shards)| shards).take(count as usize).cloned().collect()
}

fn by_gpu<'a>(name: &str, devices: &'a [GresDevice]) -> BTreeMap<Option<u32>, Vec<&'a GresDevice>> {
    let mut gpus: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for shard in devices.iter().filter(|device| device.matches(name)) {
        gpus.entry(shard.gpu_index()).or_default().push(shard);
    }
    gpus
}
