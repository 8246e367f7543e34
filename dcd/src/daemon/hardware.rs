//! The node's devices, which are looked for at intervals, and the hardware that it lacks.

use super::settings::NodeSettings;
use dc_config::GpuIdSetting;
use dc_host::devices::{DeviceInventory, FoundGpu, GpuScanner};
use dc_model::node::gres::{GPU_KIND, split_gres_name};
use dc_model::{CpuSet, GresCounts, Topology};
use dc_spool::layout::FILE_MODE;
use dc_sys::files::{FileError, OpenDir};

/// The file in the state directory with a line for each GPU's location.
const GPU_LOCATIONS_FILE: &str = "gpus";
const SCAN_INTERVAL_MS_MAX: u64 = 5000;
/// The share of the configured memory that must be there. Firmware and kernel keep some of what is installed.
const MEMORY_PERCENT_MIN: u64 = 95;

#[derive(Default, Debug)]
pub struct NodeHardware {
    pub inventory: DeviceInventory,
    /// A GPU keeps its index in this list when others come and go, because running jobs hold indices.
    locations: Vec<String>,
    found: Vec<FoundGpu>,
    /// The next scan and its time; `None` while one runs.
    next_scan: Option<(Box<GpuScan>, u64)>,
}

/// A search for GPUs, which may block, and its result.
#[derive(Debug)]
pub struct GpuScan {
    scanner: GpuScanner,
    declared: u32,
    /// Whether declared GPUs count without any sign of hardware.
    trusts_declaration: bool,
    found: Vec<FoundGpu>,
}

impl GpuScan {
    pub fn run(mut self: Box<Self>) -> Box<Self> {
        let (declared, scanner) = (self.declared, &mut self.scanner);
        let found = scanner.scan();
        if found.is_some() {
            // Cards that vanish are not replaced by numbers.
            self.declared = 0;
        }
        self.found = found.unwrap_or_else(|| {
            let is_believed = declared > 0
                && (self.trusts_declaration || scanner.has_any_accelerator())
                && !scanner.expects_cards();
            let mut gpus = FoundGpu::numbered(if is_believed { declared } else { 0 });
            (0..).zip(&mut gpus).for_each(|(number, gpu)| gpu.details.number = Some(number));
            gpus
        });
        self
    }
}

impl NodeHardware {
    /// Makes the first scan. A node without jobs forgets the GPUs that an earlier dcd has seen.
    pub fn discover(settings: &NodeSettings, has_jobs: bool, now: u64) -> Self {
        let file = settings.state_dir.join(GPU_LOCATIONS_FILE);
        if !has_jobs {
            let _ = std::fs::remove_file(&file);
        }
        let locations =
            std::fs::read_to_string(file).unwrap_or_default().lines().map(str::to_owned).collect();
        let scan = Box::new(GpuScan {
            scanner: GpuScanner::default(),
            declared: match settings.resources.get(GPU_KIND) {
                Some(count) => count + settings.gpus_excluded.len() as u32,
                None => 0,
            },
            trusts_declaration: settings.synthetic || settings.is_ephemeral,
            found: Vec::new(),
        });
        let mut hardware = Self { locations, ..Self::default() };
        hardware.on_scanned(scan.run(), settings, now);
        hardware
    }

    pub fn scan_due_ns(&self) -> Option<u64> {
        self.next_scan.as_ref().map(|(_, due)| *due)
    }

    pub fn scan_at_once(&mut self) {
        self.next_scan.iter_mut().for_each(|(_, due)| *due = 0);
    }

    pub fn take_due_scan(&mut self, now: u64) -> Option<Box<GpuScan>> {
        self.next_scan.take_if(|(_, due)| *due <= now).map(|(scan, _)| scan)
    }

    /// Returns whether the GPUs have changed.
    pub fn on_scanned(&mut self, mut scan: Box<GpuScan>, settings: &NodeSettings, now: u64) -> bool {
        let has_changed = self.found != scan.found;
        self.found = std::mem::take(&mut scan.found);
        let interval_ms = settings.hooks.health_interval_ms.clamp(100, SCAN_INTERVAL_MS_MAX);
        self.next_scan = (!settings.is_ephemeral).then_some((scan, now + interval_ms * 1_000_000));
        let new = self.found.iter().map(|it| it.location.clone()).filter(|it| !self.locations.contains(it));
        let new: Vec<_> = new.collect();
        if !new.is_empty() {
            self.locations.extend(new);
            if let Err(error) = self.save_locations(settings) {
                tracing::warn!("the GPUs may get other numbers when dcd restarts: {error}");
            }
        }
        let gpu_at = |location: &String| self.found.iter().find(|it| it.location == *location).cloned();
        let gpus: Vec<_> = self.locations.iter().map(|it| gpu_at(it).unwrap_or_default()).collect();
        // The starters know excluded cards too, so that they can keep jobs from them.
        self.inventory = DeviceInventory::new(&settings.resources, &gpus);
        self.inventory.devices = DeviceInventory::new(&settings.resources, &self.offered(settings)).devices;
        self.inventory.host.hides_gpus |= !settings.is_ephemeral && !gpus.is_empty();
        self.inventory.host.prefers_gpu_uuids = settings.gpu_ids == GpuIdSetting::Uuid;
        has_changed
    }

    /// The GPUs by their numbers. A default value stands for one that has vanished or is excluded.
    fn offered(&self, settings: &NodeSettings) -> Vec<FoundGpu> {
        let mut gpus = Vec::new();
        for (number, location) in (0..).zip(&self.locations) {
            let found = self.found.iter().find(|gpu| gpu.location == *location);
            gpus.push(
                found.filter(|_| !settings.gpus_excluded.contains(&number)).cloned().unwrap_or_default(),
            );
        }
        gpus
    }

    /// The file is not synced: a crash of the host that loses it also ends the jobs.
    fn save_locations(&self, settings: &NodeSettings) -> Result<(), FileError> {
        let dir = OpenDir::open(&settings.state_dir)?;
        let mut file = dir.new_file(FILE_MODE)?;
        file.append((self.locations.join("\n") + "\n").as_bytes())?;
        file.commit_unsynced(GPU_LOCATIONS_FILE)
    }

    /// The reason to drain the node, if it lacks something.
    pub fn missing(&self, settings: &NodeSettings, topology: &Topology) -> Option<String> {
        if settings.is_ephemeral {
            return None;
        }
        self.missing_gpus(settings).or_else(|| missing_cpus_or_memory(settings, topology))
    }

    fn missing_gpus(&self, settings: &NodeSettings) -> Option<String> {
        let declared = &settings.resources;
        if declared.get(GPU_KIND).is_none() {
            let is_gone =
                |card: &&str| self.found.iter().all(|it| it.location.split('/').next() != Some(card));
            let wanted =
                (0..).zip(&self.locations).filter(|(number, _)| !settings.gpus_excluded.contains(number));
            let card = wanted.filter_map(|(_, location)| location.split('/').next()).find(is_gone)?;
            return Some(format!(
                "the GPU at {card} has vanished; repair it, or restart dcd when no job runs"
            ));
        }
        let names = declared.names_for(&self.inventory.devices);
        let (name, count) = declared
            .iter()
            .filter(|(name, _)| split_gres_name(name).0 == GPU_KIND)
            .find(|(name, count)| names.iter().filter(|it| **it == Some(name)).count() < *count as usize)?;
        let offered = DeviceInventory::new(&GresCounts::NONE, &self.offered(settings));
        let found = GresCounts::from_devices(&offered.devices);
        let besides = if settings.gpus_excluded.is_empty() { "" } else { " besides gpus_excluded" };
        Some(format!(
            "{name}:{count} is configured, {found} found{besides}; check the driver, or correct node.resources"
        ))
    }
}

fn missing_cpus_or_memory(settings: &NodeSettings, topology: &Topology) -> Option<String> {
    let usable = topology.cpus();
    let cpus: CpuSet = settings.cpus.iter().filter(|cpu| !usable.contains(*cpu)).collect();
    if !cpus.is_empty() {
        return Some(format!("CPUs {cpus} are configured, and not found; check node.cpus, and restart dcd"));
    }
    let found = topology.numa.iter().map(|it| it.memory_bytes).sum::<u64>() >> 20;
    let configured = settings.memory_max_bytes >> 20;
    (1..configured * MEMORY_PERCENT_MIN / 100).contains(&found).then(|| {
        format!("{configured}M of memory are configured, {found}M found; repair it, or correct node.memory")
    })
}
