//! What a node reports about itself: cores and memory at registration, load and free memory with each
//! heartbeat.

use super::clock::boottime_ns;
use super::settings::Settings;
use super::state_dir::StateDir;
use dc_host::abilities::Abilities;
use dc_host::cgroup::homes;
use dc_host::devices::{self, Inventory};
use dc_host::topology::Found;
use dc_model::CpuSet;
use dc_model::cluster::node::{Incarnation, LimitModes, Register};
use std::collections::BTreeSet;
use std::fs;

/// Properties of this node that do not change while dcd runs.
#[derive(Clone, Debug)]
pub struct Facts {
    found: Found,
    incarnation: Incarnation,
    abilities: Abilities,
    pub inventory: Inventory,
}

/// The kernel's boot ID cannot be read.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("cannot read {BOOT_ID}: {0}; see that /proc is mounted")]
pub struct NoBootId(String);

const BOOT_ID: &str = "/proc/sys/kernel/random/boot_id";

impl Facts {
    /// Collects the facts of this host.
    pub fn look(found: Found, state: &StateDir, settings: &Settings) -> Result<Self, NoBootId> {
        let mut inventory = devices::find(&settings.resources);
        inventory.host.enforced = homes::of_node(settings.enforce, settings.exec.is_some());
        Ok(Self {
            inventory,
            found,
            incarnation: Incarnation { boot: boot_id()?, start: state.start(), home: state.home() },
            abilities: Abilities::detect(),
        })
    }

    /// CPUs that ranks may be bound to.
    #[must_use]
    pub fn allowed(&self) -> CpuSet {
        self.found.topology.cpus()
    }

    /// Identifies this run of dcd.
    #[must_use]
    pub fn incarnation(&self) -> Incarnation {
        self.incarnation
    }

    /// Builds the registration, the first message to a scheduler.
    #[must_use]
    pub fn register(&self, settings: &Settings, address: &str, state: &StateDir) -> Register {
        let topology = self.found.topology.clone();
        let threads = topology.cores.iter().map(|core| core.cpus.len()).sum::<usize>();
        let hidden = self.found.left_out.len();
        let threads_a_core = topology.cores.iter().map(|core| core.cpus.len()).max().unwrap_or(1).max(1);
        let packages: BTreeSet<u32> = topology.cores.iter().map(|core| core.package).collect();
        let number = |n: usize| u32::try_from(n).unwrap_or(u32::MAX);
        let enforced = self.inventory.host.enforced;
        Register {
            name: settings.name.clone(),
            incarnation: self.incarnation,
            up_ns: boottime_ns(),
            epoch_seen: state.epoch_seen(),
            position: state.position(),
            address: address.to_owned(),
            threads_all: number(threads + hidden),
            // hwloc does not say which cores the hidden hardware threads belong to.
            cores_all: number(topology.cores.len() + hidden.div_ceil(threads_a_core)),
            packages: number(packages.len()),
            topology,
            synthetic: settings.synthetic,
            speed_permille: settings.speed_permille,
            memory_max_bytes: settings.memory_max_bytes,
            // The kill mode's availability was checked at startup.
            kill: self.abilities.choose(settings.kill).unwrap_or(self.abilities.kill),
            limits: LimitModes {
                memory: enforced.memory,
                pids: false,
                cpuset: enforced.cores,
                scripts: enforced.scripts,
            },
            devices: self.inventory.devices.clone(),
            load_centi: load_centi(),
            version: env!("CARGO_PKG_VERSION").to_owned(),
            keys: [0; 32],
        }
    }
}

fn boot_id() -> Result<[u8; 16], NoBootId> {
    let text = fs::read_to_string(BOOT_ID).map_err(|error| NoBootId(error.to_string()))?;
    parse_uuid(&text).ok_or_else(|| NoBootId("it holds no number".to_owned()))
}

/// Parses 32 hexadecimal digits with hyphens.
pub fn parse_uuid(text: &str) -> Option<[u8; 16]> {
    let digits: Vec<u32> =
        text.trim_end().chars().filter(|c| *c != '-').map(|c| c.to_digit(16)).collect::<Option<_>>()?;
    if digits.len() != 32 {
        return None;
    }
    let mut id = [0; 16];
    for (byte, pair) in id.iter_mut().zip(digits.chunks_exact(2)) {
        *byte = u8::try_from(pair.iter().fold(0, |value, digit| value << 4 | digit)).ok()?;
    }
    Some(id)
}

/// The load average over a minute, in hundredths.
#[must_use]
pub fn load_centi() -> u32 {
    fs::read_to_string("/proc/loadavg").ok().and_then(|text| parse_load(&text)).unwrap_or(0)
}

fn parse_load(text: &str) -> Option<u32> {
    let (whole, part) = text.split_whitespace().next()?.split_once('.')?;
    let part: u32 = format!("{part:0<2}").get(..2)?.parse().ok()?;
    whole.parse::<u32>().ok()?.checked_mul(100)?.checked_add(part)
}

/// Memory available without swapping, in bytes.
#[must_use]
pub fn memory_free_bytes() -> u64 {
    fs::read_to_string("/proc/meminfo").ok().and_then(|text| parse_available(&text)).unwrap_or(0)
}

fn parse_available(text: &str) -> Option<u64> {
    let line = text.lines().find_map(|line| line.strip_prefix("MemAvailable:"))?;
    line.trim().strip_suffix("kB")?.trim().parse::<u64>().ok()?.checked_mul(1024)
}

/// Starts sampling how full a directory's disk is, in percent.
pub fn watch_disk(dir: std::path::PathBuf) -> dc_sys::files::Sampler<u8> {
    const INTERVAL: std::time::Duration = std::time::Duration::from_secs(5);
    dc_sys::files::Sampler::start(INTERVAL, move || dc_sys::files::used_percent(&dir))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_kernels_files_are_read() {
        let id = parse_uuid("00112233-4455-6677-8899-aabbccddeeff\n").unwrap();
        assert_eq!((id[0], id[1], id[15]), (0, 0x11, 0xff));
        assert_eq!(parse_uuid("0011"), None);
        assert_eq!(parse_uuid("zz112233-4455-6677-8899-aabbccddeeff"), None);
        assert_eq!(parse_load("12.34 0.1 0.2 1/2 3\n"), Some(1234));
        assert_eq!(parse_load("0.5"), Some(50));
        assert_eq!(parse_load("x"), None);
        assert_eq!(parse_available("MemTotal: 9 kB\nMemAvailable:   12 kB\n"), Some(12 * 1024));
        assert_eq!(parse_available("MemAvailable: 99999999999999999999 kB\n"), None);
        boot_id().unwrap();
        assert!(memory_free_bytes() > 0);
    }
}
