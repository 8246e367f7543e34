//! The GPUs of this host, and the resources that are only declared.

mod nvidia;
mod scan;
pub mod usage;

pub use scan::{FoundGpu, GpuScanner};

use dc_model::node::gres::{GPU_KIND, SHARD_KIND, divide_into_shards, gres_request_matches, split_gres_name};
use dc_model::wire::StarterHost;
use dc_model::{GresCounts, GresDevice};

pub const INTEL_SELECTOR_VARIABLE: &str = "ZE_AFFINITY_MASK";
/// The environment variables by which GPU runtimes select devices. AMD's runtime obeys the first four, in this order.
pub const GPU_SELECTOR_VARIABLES: [&str; 5] = [
    "ROCR_VISIBLE_DEVICES",
    "HIP_VISIBLE_DEVICES",
    "CUDA_VISIBLE_DEVICES",
    "GPU_DEVICE_ORDINAL",
    INTEL_SELECTOR_VARIABLE,
];

/// A host's GPUs and other counted resources (GRES), as the scheduling core and the starters need them.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct DeviceInventory {
    pub devices: Vec<GresDevice>,
    pub host: StarterHost,
}

/// The environment variable by which the GPUs' runtime selects devices.
#[must_use]
pub fn gpu_selector_variable(are_amd: bool) -> &'static str {
    if are_amd { "ROCR_VISIBLE_DEVICES" } else { "CUDA_VISIBLE_DEVICES" }
}

/// Finds the GPUs that a job on one machine may use, and adds the declared resources.
#[must_use]
pub fn discover_devices(declared: &GresCounts) -> DeviceInventory {
    let mut gpus = GpuScanner::default()
        .scan()
        .unwrap_or_else(|| FoundGpu::numbered(declared.get(GPU_KIND).unwrap_or(0)));
    // A single type that matches none of the cards is the user's own name for them.
    if let [(name, _)] =
        declared.iter().filter(|it| split_gres_name(it.0).0 == GPU_KIND).collect::<Vec<_>>()[..]
        && !gpus.iter().any(|gpu| gres_request_matches(name, (GPU_KIND, &gpu.model)))
    {
        gpus.iter_mut().for_each(|gpu| gpu.model.clear());
    }
    DeviceInventory::new(declared, &gpus)
}

impl DeviceInventory {
    /// A GPU's index is its position in `gpus`, where a default value stands for one that has vanished.
    #[must_use]
    pub fn new(declared: &GresCounts, gpus: &[FoundGpu]) -> Self {
        let mut devices = select_gpus(declared, gpus);
        let shards = divide_into_shards(declared, &devices);
        let is_only_counted = |kind| kind != GPU_KIND && (kind != SHARD_KIND || shards.is_empty());
        devices.extend_from_slice(&shards);
        for (name, count) in declared.iter().filter(|(name, _)| is_only_counted(split_gres_name(name).0)) {
            let (kind, model) = split_gres_name(name);
            let first = devices.iter().filter(|device| device.kind == kind).count() as u32;
            devices.extend((first..first + count).map(|index| GresDevice {
                kind: kind.to_owned(),
                index,
                numa: None,
                model: model.to_owned(),
            }));
        }

        let host = StarterHost {
            gpus: gpus.iter().map(|it| it.gpu.clone()).collect(),
            gpu_details: gpus.iter().map(|it| it.details.clone()).collect(),
            are_gpus_amd: gpus.iter().any(|it| it.is_amd),
            hides_gpus: declared.get(GPU_KIND).is_some(),
            ..StarterHost::default()
        };
        Self { devices, host }
    }
}

/// The GPUs that are declared, or all if none is. Only GPUs of an unknown type get the declared one.
fn select_gpus(declared: &GresCounts, gpus: &[FoundGpu]) -> Vec<GresDevice> {
    let types = declared.of_kind(GPU_KIND).filter(|(model, _)| !model.is_empty());
    let mut types = types.flat_map(|(model, count)| std::iter::repeat_n(model, count as usize));
    let device = |(index, gpu): (u32, &FoundGpu)| {
        let model = if gpu.model.is_empty() { types.next().unwrap_or_default() } else { &gpu.model };
        GresDevice { kind: GPU_KIND.to_owned(), index, numa: gpu.numa, model: model.to_owned() }
    };
    let mut devices: Vec<_> = (0..).zip(gpus).filter(|(_, it)| !it.gpu.id.is_empty()).map(device).collect();
    if declared.get(GPU_KIND).is_some() {
        let mut names = declared.names_for(&devices).into_iter();
        devices.retain(|_| names.next().flatten().is_some());
    }
    devices
}
