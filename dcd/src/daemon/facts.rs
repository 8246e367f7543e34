//! What a node reports about itself: cores and memory at registration, load and free memory with each
//! heartbeat.

use super::clock::boottime_ns;
use super::hardware::NodeHardware;
use super::settings::NodeSettings;
use super::state_dir::NodeStateDir;
use data_encoding::HEXLOWER_PERMISSIVE;
use dc_host::abilities::HostCapabilities;
use dc_host::cgroup::parents;
use dc_host::topology::DiscoveredTopology;
use dc_model::CpuSet;
use dc_model::cluster::node::{CgroupLimitSupport, NodeIncarnation, NodeRegisterMessage};
use dc_model::wire::EnforcedLimits;
use std::collections::BTreeSet;
use std::fs;

/// Properties of this node that do not change while dcd runs.
#[derive(Clone, Debug)]
pub struct NodeHostFacts {
    discovered: DiscoveredTopology,
    incarnation: NodeIncarnation,
    abilities: HostCapabilities,
    pub enforced: EnforcedLimits,
    /// `None` on a node without a reserve.
    pub memory: Option<super::memory::NodeMemory>,
}

/// The kernel's boot ID cannot be read.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("cannot read {BOOT_ID_PATH}: {0}; see that /proc is mounted")]
pub struct BootIdError(String);

pub(super) const BOOT_ID_PATH: &str = "/proc/sys/kernel/random/boot_id";

impl NodeHostFacts {
    /// Collects the facts of this host.
    pub fn collect(
        discovered: DiscoveredTopology,
        state: &NodeStateDir,
        settings: &NodeSettings,
    ) -> Result<Self, BootIdError> {
        Ok(Self {
            enforced: parents::enforceable_on_node(settings.enforce, settings.exec.is_some()),
            memory: super::memory::NodeMemory::new(
                discovered.topology.numa.iter().map(|numa| numa.memory_bytes).sum(),
                settings.memory_reserve,
            ),
            discovered,
            incarnation: NodeIncarnation {
                boot_id: boot_id()?,
                start_count: state.start_count(),
                state_dir_id: state.state_dir_id(),
            },
            abilities: HostCapabilities::detect(),
        })
    }

    /// CPUs that ranks may be bound to.
    #[must_use]
    pub fn allowed_cpus(&self) -> CpuSet {
        self.discovered.topology.cpus()
    }

    /// Identifies this run of dcd.
    #[must_use]
    pub fn incarnation(&self) -> NodeIncarnation {
        self.incarnation
    }

    /// Builds this node's registration message, the first message that it sends to a scheduler.
    #[must_use]
    pub fn registration_message(
        &self,
        settings: &NodeSettings,
        hardware: &NodeHardware,
        address: &str,
        state: &NodeStateDir,
    ) -> NodeRegisterMessage {
        let topology = self.discovered.topology.clone();
        let threads = topology.cores.iter().map(|core| core.cpus.len()).sum::<usize>();
        let hidden = self.discovered.unused_cpus.len();
        let threads_per_core = topology.cores.iter().map(|core| core.cpus.len()).max().unwrap_or(1).max(1);
        let packages: BTreeSet<u32> = topology.cores.iter().map(|core| core.package).collect();
        let number = |n: usize| u32::try_from(n).unwrap_or(u32::MAX);
        let enforced = self.enforced;
        NodeRegisterMessage {
            name: settings.name.clone(),
            incarnation: self.incarnation,
            up_ns: boottime_ns(),
            epoch_seen: state.epoch_seen(),
            position: state.journal_position(),
            address: address.to_owned(),
            total_threads: number(threads + hidden),
            // hwloc does not say which cores the hidden hardware threads belong to.
            total_cores: number(topology.cores.len() + hidden.div_ceil(threads_per_core)),
            packages: number(packages.len()),
            topology,
            synthetic: settings.synthetic,
            speed_permille: settings.speed_permille,
            memory_max_bytes: match (self.memory, settings.memory_max_bytes) {
                (None, configured) => configured,
                (Some(memory), 0) => memory.offered_bytes(),
                (Some(memory), configured) => memory.offered_bytes().min(configured),
            },
            // The kill mode's availability was checked at startup.
            kill: self.abilities.choose_kill_mode(settings.kill).unwrap_or(self.abilities.kill),
            limits: CgroupLimitSupport { memory: enforced.memory, pids: false, cpuset: enforced.cores },
            devices: hardware.inventory.devices.clone(),
            missing_hardware: hardware.missing(settings, &self.discovered.topology).unwrap_or_default(),
            load_centi: load_average_hundredths(),
            version: env!("CARGO_PKG_VERSION").to_owned(),
            keys_digest: [0; 32],
        }
    }
}

fn boot_id() -> Result<[u8; 16], BootIdError> {
    let text = fs::read_to_string(BOOT_ID_PATH).map_err(|error| BootIdError(error.to_string()))?;
    parse_uuid(&text).ok_or_else(|| BootIdError("it holds no number".to_owned()))
}

/// Parses a UUID: 32 hexadecimal digits with hyphens.
pub fn parse_uuid(text: &str) -> Option<[u8; 16]> {
    HEXLOWER_PERMISSIVE.decode(text.trim_end().replace('-', "").as_bytes()).ok()?.try_into().ok()
}

/// The load average over a minute, in hundredths.
#[must_use]
pub fn load_average_hundredths() -> u32 {
    fs::read_to_string("/proc/loadavg").ok().and_then(|text| parse_loadavg(&text)).unwrap_or(0)
}

fn parse_loadavg(text: &str) -> Option<u32> {
    let (whole, part) = text.split_whitespace().next()?.split_once('.')?;
    let part: u32 = format!("{part:0<2}").get(..2)?.parse().ok()?;
    whole.parse::<u32>().ok()?.checked_mul(100)?.checked_add(part)
}

/// Memory available without swapping, in bytes.
#[must_use]
pub fn memory_free_bytes() -> u64 {
    fs::read_to_string("/proc/meminfo").ok().and_then(|text| parse_mem_available(&text)).unwrap_or(0)
}

fn parse_mem_available(text: &str) -> Option<u64> {
    let line = text.lines().find_map(|line| line.strip_prefix("MemAvailable:"))?;
    line.trim().strip_suffix("kB")?.trim().parse::<u64>().ok()?.checked_mul(1024)
}

/// Starts sampling how full a directory's disk is, in percent.
pub fn start_disk_usage_sampler(dir: std::path::PathBuf) -> dc_sys::files::BackgroundSampler<u8> {
    const INTERVAL: std::time::Duration = std::time::Duration::from_secs(5);
    dc_sys::files::BackgroundSampler::start(INTERVAL, move || dc_sys::files::disk_used_percent(&dir))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn proc_files_are_parsed() {
        let id = parse_uuid("00112233-4455-6677-8899-aabbccddeeff\n").unwrap();
        assert_eq!((id[0], id[1], id[15]), (0, 0x11, 0xff));
        assert_eq!(parse_uuid("0011"), None);
        assert_eq!(parse_uuid("zz112233-4455-6677-8899-aabbccddeeff"), None);
        assert_eq!(parse_loadavg("12.34 0.1 0.2 1/2 3\n"), Some(1234));
        assert_eq!(parse_loadavg("0.5"), Some(50));
        assert_eq!(parse_loadavg("x"), None);
        assert_eq!(parse_mem_available("MemTotal: 9 kB\nMemAvailable:   12 kB\n"), Some(12 * 1024));
        assert_eq!(parse_mem_available("MemAvailable: 99999999999999999999 kB\n"), None);
        boot_id().unwrap();
        assert!(memory_free_bytes() > 0);
    }
}
