//! Finds the GPUs of this host in /proc and /sys, without a vendor's library, and adds the resources that are
//! only declared.

use dc_model::node::gres::{
    GPU_KIND, SHARD_KIND, divide_into_shards, normalize_device_type, split_gres_name,
};
use dc_model::wire::{HostGpu, StarterHost};
use dc_model::{GresCounts, GresDevice};
use nix::sys::stat::{major, minor};
use std::fs;
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::{Path, PathBuf};

/// The environment variable that replaces `/` as the root of the proc, sys and dev directories in which GPUs are looked
/// for.
const GPU_ROOT_VARIABLE: &str = "DC_GPU_ROOT";
pub const INTEL_SELECTOR_VARIABLE: &str = "ZE_AFFINITY_MASK";
/// The environment variables by which GPU runtimes select devices. AMD's runtime obeys the first four, in this order.
pub const GPU_SELECTOR_VARIABLES: [&str; 5] = [
    "ROCR_VISIBLE_DEVICES",
    "HIP_VISIBLE_DEVICES",
    "CUDA_VISIBLE_DEVICES",
    "GPU_DEVICE_ORDINAL",
    INTEL_SELECTOR_VARIABLE,
];
const AMD_PCI_VENDOR_ID: &str = "0x1002";

/// A host's GPUs and other counted resources (GRES), as the scheduling core and the starters need them.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct DeviceInventory {
    pub devices: Vec<GresDevice>,
    pub host: StarterHost,
}

#[derive(Clone, Default)]
struct GpuCard {
    gpu: HostGpu,
    numa: Option<u32>,
    model: String,
}

/// The environment variable by which the GPUs' runtime selects devices.
#[must_use]
pub fn gpu_selector_variable(are_amd: bool) -> &'static str {
    if are_amd { "ROCR_VISIBLE_DEVICES" } else { "CUDA_VISIBLE_DEVICES" }
}

/// Finds the GPUs that this process may use, and adds the declared resources.
#[must_use]
pub fn discover_devices(declared: &GresCounts) -> DeviceInventory {
    let root = PathBuf::from(std::env::var_os(GPU_ROOT_VARIABLE).unwrap_or_else(|| "/".into()));
    let (nvidia, amd) = (nvidia_cards(&root), amd_cards(&root));
    let are_gpus_amd = nvidia.is_empty() && !amd.is_empty();
    let mut cards = if are_gpus_amd { amd } else { nvidia };
    let var = |name: &&str| std::env::var(name).ok();
    let selectors = if are_gpus_amd { &GPU_SELECTOR_VARIABLES[..4] } else { &[gpu_selector_variable(false)] };
    if let Some(visible) = selectors.iter().find_map(var) {
        let slurm_gpus = ["SLURM_STEP_GPUS", "SLURM_JOB_GPUS"].iter().find_map(var);
        // A dc batch script has these variables too, but its devices are not renumbered.
        let is_of_dc =
            var(&dc_model::slurm::DC_JOB_ID_VARIABLE).is_some_and(|id| Some(id) == var(&"SLURM_JOB_ID"));
        let slurm_gpus = slurm_gpus.filter(|_| !is_of_dc).unwrap_or_default();
        cards = visible_cards(&cards, &visible, &slurm_gpus);
    } else if let Some(mask) =
        var(&INTEL_SELECTOR_VARIABLE).filter(|mask| cards.is_empty() && !mask.is_empty())
    {
        cards.extend((0..mask.split(',').count()).map(|index| undetected_card(&index.to_string())));
    } else if cards.is_empty() {
        cards.extend(
            (0..declared.get(GPU_KIND).unwrap_or(0)).map(|index| undetected_card(&index.to_string())),
        );
    }
    let used = (0..declared.get(GPU_KIND).unwrap_or(u32::MAX)).zip(&cards);
    let named = declared
        .iter()
        .map(|(name, _)| split_gres_name(name))
        .find(|(kind, model)| *kind == GPU_KIND && !model.is_empty());
    let mut devices = Vec::new();
    for (index, card) in used {
        let model = named.map_or(&*card.model, |(_, model)| model).to_owned();
        devices.push(GresDevice { kind: GPU_KIND.to_owned(), index, numa: card.numa, model });
    }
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
    let gpus = cards.into_iter().map(|card| card.gpu).collect();
    DeviceInventory {
        devices,
        host: StarterHost {
            gpus,
            are_gpus_amd,
            hides_gpus: declared.get(GPU_KIND).is_some(),
            ..StarterHost::default()
        },
    }
}

fn undetected_card(id: &str) -> GpuCard {
    GpuCard { gpu: HostGpu { id: id.to_owned(), device_number: None }, ..GpuCard::default() }
}

/// Returns the GPUs that an outer job lets this process see: those listed in `visible`, up to its first invalid entry.
/// Numbers are passed on unchanged, because the runtime may count in another order than the bus. If Slurm confines the
/// job, they count from 0 among its cards, and `slurm_gpus` has the host's numbers.
fn visible_cards(cards: &[GpuCard], visible: &str, slurm_gpus: &str) -> Vec<GpuCard> {
    let numbers =
        |list: &str| list.split(',').filter_map(|id| id.trim().parse().ok()).collect::<Vec<usize>>();
    let slurm_gpus = numbers(slurm_gpus);
    let is_renumbered = numbers(visible).iter().any(|index| !slurm_gpus.contains(index));
    let on_host = |index: usize| slurm_gpus.get(index).copied().filter(|_| is_renumbered).unwrap_or(index);
    let card = |id: &str| match id.parse::<usize>() {
        Ok(index) => Some(GpuCard {
            gpu: undetected_card(id).gpu,
            ..cards.get(on_host(index)).cloned().unwrap_or_default()
        }),
        Err(_) if id.starts_with("GPU-") || id.starts_with("MIG-") => Some(
            cards
                .iter()
                .find(|card| card.gpu.id.starts_with(id))
                .cloned()
                .unwrap_or_else(|| undetected_card(id)),
        ),
        Err(_) => None,
    };
    visible.split(',').map(str::trim).map_while(card).collect()
}

fn nvidia_cards(root: &Path) -> Vec<GpuCard> {
    let mut cards = Vec::new();
    let driver = root.join("proc/driver/nvidia/gpus");
    for address in sorted_entry_names(&driver) {
        let information = read_trimmed(&driver.join(&address).join("information"));
        let field = |name| information.lines().find_map(|line| line.strip_prefix(name)).map(str::trim);
        let Some(number) = field("Device Minor:").filter(|_| field("GPU Excluded:") != Some("Yes")) else {
            continue;
        };
        // The UUID has question marks until the driver has initialised the card.
        let uuid = field("GPU UUID:").filter(|uuid| !uuid.contains('?')).map(str::to_owned);
        let (file, pci) =
            (root.join(format!("dev/nvidia{number}")), root.join("sys/bus/pci/devices").join(address));
        // A container has the control file, and the files of its own cards. A host may have none before their first use.
        if file.exists() || !root.join("dev/nvidiactl").exists() {
            cards.push(detected_card(uuid, field("Model:").unwrap_or_default(), cards.len(), &file, &pci));
        }
    }
    cards
}

fn amd_cards(root: &Path) -> Vec<GpuCard> {
    let mut cards = Vec::new();
    let drm = root.join("sys/class/drm");
    for name in sorted_entry_names(&drm).into_iter().filter(|name| name.starts_with("renderD")) {
        let (file, pci) = (root.join("dev/dri").join(&name), drm.join(&name).join("device"));
        if read_trimmed(&pci.join("vendor")) == AMD_PCI_VENDOR_ID && file.exists() {
            let uuid = Some(read_trimmed(&pci.join("unique_id"))).filter(|id| !id.is_empty());
            cards.push(detected_card(
                uuid.map(|id| format!("GPU-{id}")),
                &read_trimmed(&pci.join("product_name")),
                cards.len(),
                &file,
                &pci,
            ));
        }
    }
    cards
}

/// Describes a detected GPU from its device file and PCI directory. A card without a UUID gets no device number:
/// denying access to it would change the numbers of the others.
fn detected_card(
    uuid: Option<String>,
    product: &str,
    index: usize,
    device_number: &Path,
    pci: &Path,
) -> GpuCard {
    let device_number = fs::metadata(device_number)
        .ok()
        .filter(|device_number| device_number.file_type().is_char_device() && uuid.is_some());
    let device_number = device_number
        .map(|device_number| (major(device_number.rdev()) as u32, minor(device_number.rdev()) as u32));
    GpuCard {
        gpu: HostGpu { id: uuid.unwrap_or_else(|| index.to_string()), device_number },
        numa: read_trimmed(&pci.join("numa_node")).parse().ok(),
        model: normalize_device_type(product),
    }
}

fn sorted_entry_names(dir: &Path) -> Vec<String> {
    let entries = fs::read_dir(dir).into_iter().flatten().flatten();
    let mut sorted_entry_names: Vec<_> =
        entries.filter_map(|entry| entry.file_name().into_string().ok()).collect();
    sorted_entry_names.sort();
    sorted_entry_names
}

fn read_trimmed(file: &Path) -> String {
    fs::read_to_string(file).unwrap_or_default().trim().to_owned()
}
