//! The sockets, caches and cores of a rank, from which Open MPI learns what two ranks share. It only compares the lists
//! of two ranks, so that each object is named by the first of its CPUs.

use dc_model::CpuSet;
use std::path::Path;

pub const SYSFS_CPU_DIR: &str = "/sys/devices/system/cpu";

/// The levels of the hardware topology: Open MPI's name for each, and the sysfs file that lists the CPUs sharing a
/// socket, cache or core with a given CPU.
const TOPOLOGY_LEVELS: [(&str, &str); 5] = [
    ("SK", "topology/core_siblings_list"),
    ("L3", "cache/index3/shared_cpu_list"),
    ("L2", "cache/index2/shared_cpu_list"),
    ("L1", "cache/index0/shared_cpu_list"),
    ("CR", "topology/thread_siblings_list"),
];

/// Builds PMIx's locality string; `None` for an unbound rank. `root` is [`SYSFS_CPU_DIR`].
pub fn locality_string(root: &Path, cpus: &CpuSet) -> Option<String> {
    let directory = |cpu: u32| root.join(format!("cpu{cpu}"));
    let mut levels = Vec::new();
    for (name, file) in TOPOLOGY_LEVELS {
        let mut objects = CpuSet::new();
        let mut covered = CpuSet::new();
        for cpu in cpus.iter() {
            if !covered.contains(cpu)
                && let Ok(text) = std::fs::read_to_string(directory(cpu).join(file))
                && let Some(shared) = CpuSet::parse(text.trim())
            {
                objects.insert(shared.first().unwrap_or(cpu));
                covered = covered.union(&shared);
            }
        }
        levels.push((name, objects));
    }
    let mut domains = CpuSet::new();
    for entry in cpus.iter().filter_map(|cpu| directory(cpu).read_dir().ok()).flatten().flatten() {
        if let Some(domain) =
            entry.file_name().to_str().and_then(|name| name.strip_prefix("node")?.parse().ok())
        {
            domains.insert(domain);
        }
    }
    levels.extend([("HT", cpus.clone()), ("NM", domains)]);
    let known = levels.iter().filter(|(_, objects)| !objects.is_empty());
    let words: Vec<String> = known.map(|(name, objects)| format!("{name}{objects}")).collect();
    if words.is_empty() { None } else { Some(words.join(":")) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn locality_names_objects_by_first_cpu() {
        let root = tempfile::tempdir().unwrap();
        for cpu in 0..4 {
            let (directory, socket) = (root.path().join(format!("cpu{cpu}")), ["0-1", "2-3"][cpu / 2]);
            std::fs::create_dir_all(directory.join("topology")).unwrap();
            std::fs::create_dir(directory.join(format!("node{}", cpu / 2))).unwrap();
            std::fs::write(directory.join(TOPOLOGY_LEVELS[0].1), format!("{socket}\n")).unwrap();
            std::fs::write(directory.join(TOPOLOGY_LEVELS[4].1), format!("{cpu}\n")).unwrap();
        }
        let locality = |cpus: &str| locality_string(root.path(), &CpuSet::parse(cpus).unwrap()).unwrap();
        assert_eq!(locality("3"), "SK2:CR3:HT3:NM1");
        assert_eq!(locality("1-2"), "SK0,2:CR1,2:HT1,2:NM0,1");
        assert_eq!(locality_string(root.path(), &CpuSet::new()), None);
    }
}
