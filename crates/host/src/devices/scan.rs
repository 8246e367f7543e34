//! Finds GPUs in /proc and /sys, without a vendor's library.

use super::nvidia::{self, NvidiaSmi};
use super::{GPU_SELECTOR_VARIABLES, INTEL_SELECTOR_VARIABLE, gpu_selector_variable};
use dc_model::node::gres::normalize_device_type;
use dc_model::wire::{HostGpu, HostGpuDetails};
use nix::errno::Errno;
use nix::sys::stat::{major, minor};
use nix::unistd::{AccessFlags, access};
use std::fs;
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::{Path, PathBuf};

/// The environment variable that replaces `/` as the root of the proc, sys and dev directories in which GPUs are looked
/// for.
const GPU_ROOT_VARIABLE: &str = "DC_GPU_ROOT";
const AMD_PCI_VENDOR_ID: &str = "0x1002";
const NVIDIA_PCI_VENDOR_ID: &str = "0x10de";

/// A card, or a MIG instance of one.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct FoundGpu {
    /// The card's address, and after a slash the ids of an instance.
    pub location: String,
    pub gpu: HostGpu,
    pub details: HostGpuDetails,
    pub numa: Option<u32>,
    pub model: String,
    pub is_amd: bool,
}

impl FoundGpu {
    /// GPUs that no driver shows, numbered from 0.
    #[must_use]
    pub fn numbered(count: u32) -> Vec<Self> {
        (0..count).map(|index| Self::default().with_id(&index.to_string())).collect()
    }

    /// This GPU under an id that is passed on unchanged.
    fn with_id(self, id: &str) -> Self {
        let gpu = HostGpu { id: id.to_owned(), device_number: None };
        Self { location: id.to_owned(), gpu, details: HostGpuDetails::default(), ..self }
    }

    /// Describes a card by its device file and PCI directory. `count` counts the cards that a runtime would see: it
    /// leaves out those that a control group denies.
    pub(super) fn card(
        location: String,
        uuid: Option<String>,
        product: &str,
        (file, pci): (&Path, &Path),
        count: &mut u32,
    ) -> Self {
        let number = (access(file, AccessFlags::R_OK) != Err(Errno::EPERM)).then_some(*count);
        let id = uuid.unwrap_or_else(|| count.to_string());
        *count += u32::from(number.is_some());
        Self {
            location,
            gpu: HostGpu { id, device_number: device_number(file) },
            details: HostGpuDetails { number, capabilities: Vec::new() },
            numa: read_trimmed(&pci.join("numa_node")).parse().ok(),
            model: normalize_device_type(product),
            is_amd: false,
        }
    }
}

#[derive(Debug)]
pub struct GpuScanner {
    root: PathBuf,
    smi: NvidiaSmi,
}

impl Default for GpuScanner {
    fn default() -> Self {
        let root = std::env::var_os(GPU_ROOT_VARIABLE).unwrap_or_else(|| "/".into());
        Self { root: root.into(), smi: NvidiaSmi::default() }
    }
}

impl GpuScanner {
    /// The GPUs that this process may use; `None` if neither a driver nor an outer job tells. May wait for nvidia-smi.
    pub fn scan(&mut self) -> Option<Vec<FoundGpu>> {
        let nvidia = nvidia::find_gpus(&self.root, &mut self.smi);
        let cards = if nvidia.is_empty() { amd_cards(&self.root) } else { nvidia };
        let is_amd = cards.iter().any(|it| it.is_amd);
        let var = |name: &&str| std::env::var(name).ok();
        let selectors = if is_amd { &GPU_SELECTOR_VARIABLES[..4] } else { &[gpu_selector_variable(false)] };
        if let Some(visible) = selectors.iter().find_map(var) {
            let slurm_gpus = ["SLURM_STEP_GPUS", "SLURM_JOB_GPUS"].iter().find_map(var);
            // A dc batch script has these variables too, but their numbers need not follow the bus.
            let is_of_dc =
                var(&dc_model::slurm::DC_JOB_ID_VARIABLE).is_some_and(|id| Some(id) == var(&"SLURM_JOB_ID"));
            let slurm_gpus = slurm_gpus.filter(|_| !is_of_dc).unwrap_or_default();
            let cards = visible_cards(&cards, &visible, &slurm_gpus);
            return Some(cards.into_iter().map(|card| FoundGpu { is_amd, ..card }).collect());
        }
        if !cards.is_empty() {
            return Some(cards);
        }
        let mask = var(&INTEL_SELECTOR_VARIABLE).filter(|mask| !mask.is_empty())?;
        Some(FoundGpu::numbered(mask.split(',').count() as u32))
    }

    /// Whether the host has a driver or a card of a kind that a scan finds once it is ready.
    #[must_use]
    pub fn expects_cards(&self) -> bool {
        let bus = self.root.join("sys/bus/pci/devices");
        let is_card = |address: &String| {
            let read = |name| read_trimmed(&bus.join(address).join(name));
            // Display controllers and accelerators.
            [NVIDIA_PCI_VENDOR_ID, AMD_PCI_VENDOR_ID].contains(&&*read("vendor"))
                && ["0x03", "0x12"].iter().any(|class| read("class").starts_with(class))
        };
        self.root.join(nvidia::DRIVER_DIR).exists() || sorted_entry_names(&bus).iter().any(is_card)
    }

    /// Whether a GPU or accelerator of any vendor has a driver.
    #[must_use]
    pub fn has_any_accelerator(&self) -> bool {
        [("sys/class/drm", "renderD"), ("sys/class/accel", "accel"), ("sys/class/misc", "dxg")].iter().any(
            |(dir, prefix)| {
                sorted_entry_names(&self.root.join(dir)).iter().any(|name| name.starts_with(prefix))
            },
        )
    }
}

/// Returns the GPUs that an outer job lets this process see: those listed in `visible`, up to its first invalid entry.
/// Numbers are passed on unchanged, because the runtime may count in another order than the bus. If Slurm confines the
/// job, they count from 0 among its cards, and `slurm_gpus` has the host's numbers.
fn visible_cards(cards: &[FoundGpu], visible: &str, slurm_gpus: &str) -> Vec<FoundGpu> {
    let numbers =
        |list: &str| list.split(',').filter_map(|id| id.trim().parse().ok()).collect::<Vec<usize>>();
    let slurm_gpus = numbers(slurm_gpus);
    let is_renumbered = numbers(visible).iter().any(|index| !slurm_gpus.contains(index));
    let by_number = |number: usize| match slurm_gpus.get(number).filter(|_| is_renumbered) {
        Some(on_host) => cards.get(*on_host),
        None => cards.iter().find(|card| card.details.number == Some(number as u32)),
    };
    let card = |id: &str| match id.parse::<usize>() {
        Ok(number) => Some(by_number(number).cloned().unwrap_or_default().with_id(id)),
        Err(_) if id.starts_with("GPU-") || id.starts_with("MIG-") => {
            let found = cards.iter().find(|card| card.gpu.id.starts_with(id));
            Some(found.cloned().unwrap_or_else(|| FoundGpu::default().with_id(id)))
        }
        Err(_) => None,
    };
    visible.split(',').map(str::trim).map_while(card).collect()
}

fn amd_cards(root: &Path) -> Vec<FoundGpu> {
    let (mut cards, mut count) = (Vec::new(), 0);
    let drm = root.join("sys/class/drm");
    for name in sorted_entry_names(&drm).into_iter().filter(|name| name.starts_with("renderD")) {
        let (file, pci) = (root.join("dev/dri").join(&name), drm.join(&name).join("device"));
        if read_trimmed(&pci.join("vendor")) == AMD_PCI_VENDOR_ID && file.exists() {
            let uuid = Some(read_trimmed(&pci.join("unique_id"))).filter(|id| !id.is_empty());
            let product = read_trimmed(&pci.join("product_name"));
            let card =
                FoundGpu::card(name, uuid.map(|id| format!("GPU-{id}")), &product, (&file, &pci), &mut count);
            cards.push(FoundGpu { is_amd: true, ..card });
        }
    }
    cards
}

/// The major and minor number of a character device.
pub(super) fn device_number(file: &Path) -> Option<(u32, u32)> {
    let device = fs::metadata(file).ok().filter(|it| it.file_type().is_char_device())?.rdev();
    Some((major(device) as u32, minor(device) as u32))
}

pub(super) fn sorted_entry_names(dir: &Path) -> Vec<String> {
    let entries = fs::read_dir(dir).into_iter().flatten().flatten();
    let mut sorted_entry_names: Vec<_> =
        entries.filter_map(|entry| entry.file_name().into_string().ok()).collect();
    sorted_entry_names.sort();
    sorted_entry_names
}

pub(super) fn read_trimmed(file: &Path) -> String {
    fs::read_to_string(file).unwrap_or_default().trim().to_owned()
}
