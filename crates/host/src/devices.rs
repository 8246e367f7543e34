//! Finds the GPUs of this host in /proc and /sys, without a vendor's library, and adds the resources that are
//! only declared.

use dc_model::resources::{GPU, model, split};
use dc_model::wire::{Gpu, Host};
use dc_model::{Counts, Device};
use nix::sys::stat::{major, minor};
use std::fs;
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::{Path, PathBuf};

/// The environment variable that replaces / as the root for proc, sys and dev.
const ROOT_VARIABLE: &str = "DC_GPU_ROOT";
pub const INTEL_SELECTOR: &str = "ZE_AFFINITY_MASK";
/// The variables by which runtimes select GPUs. AMD's obeys the first four, in this order.
pub const SELECTORS: [&str; 5] = [
    "ROCR_VISIBLE_DEVICES",
    "HIP_VISIBLE_DEVICES",
    "CUDA_VISIBLE_DEVICES",
    "GPU_DEVICE_ORDINAL",
    INTEL_SELECTOR,
];
const AMD_VENDOR: &str = "0x1002";

/// The resources of a host, for the core and for starters.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Inventory {
    pub devices: Vec<Device>,
    pub host: Host,
}

#[derive(Clone, Default)]
struct Card {
    gpu: Gpu,
    numa: Option<u32>,
    model: String,
}

/// The environment variable by which the GPUs' runtime selects devices.
#[must_use]
pub fn selector(are_amd: bool) -> &'static str {
    if are_amd { "ROCR_VISIBLE_DEVICES" } else { "CUDA_VISIBLE_DEVICES" }
}

/// Finds the GPUs that this process may use, and adds the declared resources.
#[must_use]
pub fn find(declared: &Counts) -> Inventory {
    let root = PathBuf::from(std::env::var_os(ROOT_VARIABLE).unwrap_or_else(|| "/".into()));
    let (nvidia, amd) = (nvidia(&root), amd(&root));
    let are_gpus_amd = nvidia.is_empty() && !amd.is_empty();
    let mut cards = if are_gpus_amd { amd } else { nvidia };
    let var = |name: &&str| std::env::var(name).ok();
    let selectors = if are_gpus_amd { &SELECTORS[..4] } else { &[selector(false)] };
    if let Some(visible) = selectors.iter().find_map(var) {
        let of_slurm = ["SLURM_STEP_GPUS", "SLURM_JOB_GPUS"].iter().find_map(var);
        // A dc batch script has these variables too, but its devices are not renumbered.
        let is_of_dc = var(&dc_model::slurm::OWN_JOB).is_some_and(|id| Some(id) == var(&"SLURM_JOB_ID"));
        let of_slurm = of_slurm.filter(|_| !is_of_dc).unwrap_or_default();
        cards = selected(&cards, &visible, &of_slurm);
    } else if let Some(mask) = var(&INTEL_SELECTOR).filter(|mask| cards.is_empty() && !mask.is_empty()) {
        cards.extend((0..mask.split(',').count()).map(|index| unseen(&index.to_string())));
    } else if cards.is_empty() {
        cards.extend((0..declared.get(GPU).unwrap_or(0)).map(|index| unseen(&index.to_string())));
    }
    let used = (0..declared.get(GPU).unwrap_or(u32::MAX)).zip(&cards);
    let named =
        declared.iter().map(|(name, _)| split(name)).find(|(kind, model)| *kind == GPU && !model.is_empty());
    let mut devices = Vec::new();
    for (index, card) in used {
        let model = named.map_or(&*card.model, |(_, model)| model).to_owned();
        devices.push(Device { kind: GPU.to_owned(), index, numa: card.numa, model });
    }
    for (name, count) in declared.iter().filter(|(name, _)| split(name).0 != GPU) {
        let (kind, model) = split(name);
        devices.extend((0..count).map(|index| Device {
            kind: kind.to_owned(),
            index,
            numa: None,
            model: model.to_owned(),
        }));
    }
    let gpus = cards.into_iter().map(|card| card.gpu).collect();
    Inventory {
        devices,
        host: Host { gpus, are_gpus_amd, hides_gpus: declared.get(GPU).is_some(), ..Host::default() },
    }
}

fn unseen(id: &str) -> Card {
    Card { gpu: Gpu { id: id.to_owned(), file: None }, ..Card::default() }
}

/// The cards that an outer job has left to this process, up to the first invalid entry. Numbers are passed on
/// unchanged, because the runtime may count in another order than the bus. If Slurm confines the job, they count from 0
/// among its cards, and `slurm_gpus` has the host's numbers.
fn selected(cards: &[Card], visible: &str, of_slurm: &str) -> Vec<Card> {
    let numbers =
        |list: &str| list.split(',').filter_map(|id| id.trim().parse().ok()).collect::<Vec<usize>>();
    let of_slurm = numbers(of_slurm);
    let is_renumbered = numbers(visible).iter().any(|index| !of_slurm.contains(index));
    let on_host = |index: usize| of_slurm.get(index).copied().filter(|_| is_renumbered).unwrap_or(index);
    let card = |id: &str| match id.parse::<usize>() {
        Ok(index) => {
            Some(Card { gpu: unseen(id).gpu, ..cards.get(on_host(index)).cloned().unwrap_or_default() })
        }
        Err(_) if id.starts_with("GPU-") || id.starts_with("MIG-") => {
            Some(cards.iter().find(|card| card.gpu.id.starts_with(id)).cloned().unwrap_or_else(|| unseen(id)))
        }
        Err(_) => None,
    };
    visible.split(',').map(str::trim).map_while(card).collect()
}

fn nvidia(root: &Path) -> Vec<Card> {
    let mut cards = Vec::new();
    let driver = root.join("proc/driver/nvidia/gpus");
    for address in names(&driver) {
        let information = text(&driver.join(&address).join("information"));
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
            cards.push(card(uuid, field("Model:").unwrap_or_default(), cards.len(), &file, &pci));
        }
    }
    cards
}

fn amd(root: &Path) -> Vec<Card> {
    let mut cards = Vec::new();
    let drm = root.join("sys/class/drm");
    for name in names(&drm).into_iter().filter(|name| name.starts_with("renderD")) {
        let (file, pci) = (root.join("dev/dri").join(&name), drm.join(&name).join("device"));
        if text(&pci.join("vendor")) == AMD_VENDOR && file.exists() {
            let uuid = Some(text(&pci.join("unique_id"))).filter(|id| !id.is_empty());
            cards.push(card(
                uuid.map(|id| format!("GPU-{id}")),
                &text(&pci.join("product_name")),
                cards.len(),
                &file,
                &pci,
            ));
        }
    }
    cards
}

/// A card without a UUID keeps no device file: denying one would change the numbers of the others.
fn card(uuid: Option<String>, product: &str, index: usize, file: &Path, pci: &Path) -> Card {
    let file = fs::metadata(file).ok().filter(|file| file.file_type().is_char_device() && uuid.is_some());
    let file = file.map(|file| (major(file.rdev()) as u32, minor(file.rdev()) as u32));
    Card {
        gpu: Gpu { id: uuid.unwrap_or_else(|| index.to_string()), file },
        numa: text(&pci.join("numa_node")).parse().ok(),
        model: model(product),
    }
}

fn names(dir: &Path) -> Vec<String> {
    let entries = fs::read_dir(dir).into_iter().flatten().flatten();
    let mut names: Vec<_> = entries.filter_map(|entry| entry.file_name().into_string().ok()).collect();
    names.sort();
    names
}

fn text(file: &Path) -> String {
    fs::read_to_string(file).unwrap_or_default().trim().to_owned()
}
