//! The resources of a rank besides its CPUs, and the limits that its host enforces.

use crate::{CpuSet, GresDevice, JobUuid};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The resources of one launch.
#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub struct LaunchResources {
    /// The CPUs that a rank without a binding may use; empty: all.
    pub allowed_cpus: CpuSet,
    /// Requested memory; 0 if none was requested.
    pub mem_bytes: u64,
    pub time_limit_s: Option<u32>,
    pub devices: Vec<GresDevice>,
}

/// The resource limits enforced through control groups.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub struct EnforcedLimits {
    pub cores: bool,
    pub memory: bool,
}

#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub struct HostGpu {
    /// The GPU's id in the variable that selects GPUs: a UUID, else a number. Empty for a GPU that has vanished.
    pub id: String,
    /// Major and minor number of the GPU's device file.
    pub device_number: Option<(u32, u32)>,
}

/// Further properties of a GPU.
#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub struct HostGpuDetails {
    /// The card's position on the bus; `None` if an outer job has numbered it.
    pub number: Option<u32>,
    /// Major and minor numbers of the files that a MIG instance needs besides its card's.
    pub capabilities: Vec<(u32, u32)>,
}

/// The memory that a script, or a task of an array, shares with its steps on one node.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ScriptMemory {
    pub script: JobUuid,
    /// For an array's task, see [`ScriptMemory::task_key`].
    pub task_key: Option<u32>,
    /// 0: no limit.
    pub bytes: u64,
}

impl ScriptMemory {
    /// Tells an array's running tasks on a node apart: the first CPU that a task is bound to there, so that later tasks
    /// reuse its control group, or else its index.
    #[must_use]
    pub fn task_key(index: u32, bound_cpus: &crate::CpuSet) -> u32 {
        bound_cpus.iter().next().unwrap_or(index)
    }
}

impl HostGpu {
    #[must_use]
    pub fn is_known_by_number(&self) -> bool {
        self.id.parse::<u32>().is_ok()
    }
}

/// Properties of a starter's host, as detected by dcd or dcrun.
#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub struct StarterHost {
    pub enforced: EnforcedLimits,
    /// For a step of a script, the memory of all its ranks on this host together; 0: no limit.
    pub step_bytes: u64,
    /// Indexed by [`GresDevice::index`].
    pub gpus: Vec<HostGpu>,
    pub are_gpus_amd: bool,
    /// Whether a rank that was given no GPU sees none.
    pub hides_gpus: bool,
    /// The job is a batch script or an array.
    pub is_script: bool,
    /// How long processes that a rank leaves behind may keep running, if that is longer than the grace period.
    pub linger_ms: u64,
    /// Set for a step of a script that has a limit.
    pub script_memory: Option<ScriptMemory>,
    /// Indexed like `gpus`, or empty.
    pub gpu_details: Vec<HostGpuDetails>,
    /// Whether jobs of sbatch and srun get UUIDs instead of numbers.
    pub prefers_gpu_uuids: bool,
    /// Whether the scheduler reads [`super::FromStarter::Usage`].
    pub reports_usage: bool,
    /// The number of tasks of an array with a throttle; else 0.
    pub throttled_tasks: u32,
    /// The node's `container` in dc.toml; empty: any runtime that it has.
    #[serde(with = "serde_bytes")]
    pub container_runtime: Vec<u8>,
    /// How often the starter looks for signs of life; 0 if nobody reads [`super::FromStarter::Silences`].
    pub silence_look_ms: u32,
    /// The script in which the job runs.
    pub outer_job: Option<crate::JobUuid>,
}

impl StarterHost {
    /// For each device file of the GPUs, whether the holder of the GPUs `own` may open it. Empty if one is unknown.
    #[must_use]
    pub fn gpu_file_access(&self, own: &[u32]) -> BTreeMap<(u32, u32), bool> {
        let mut access = BTreeMap::new();
        for (index, gpu) in (0..).zip(&self.gpus).filter(|(_, gpu)| !gpu.id.is_empty()) {
            let Some(card) = &gpu.device_number else { return BTreeMap::new() };
            let details = self.gpu_details.get(index as usize);
            for file in details.into_iter().flat_map(|it| &it.capabilities).chain([card]) {
                *access.entry(*file).or_default() |=
                    own.contains(&index) || own.is_empty() && !self.hides_gpus;
            }
        }
        access
    }

    /// Replaces what is known about GPUs.
    pub fn copy_gpus_from(&mut self, other: &Self) {
        (self.gpus, self.gpu_details) = (other.gpus.clone(), other.gpu_details.clone());
        (self.are_gpus_amd, self.hides_gpus) = (other.are_gpus_amd, other.hides_gpus);
    }
}

impl EnforcedLimits {
    pub const ALL: Self = Self { cores: true, memory: true };
    /// The keywords of the setting that chooses which limits are enforced.
    pub const KEYWORDS: [(&str, Self); 5] = [
        ("all", Self::ALL),
        // `dcsched import` has written this word into the dc.toml of sites.
        ("batch", Self::ALL),
        ("cores", Self { cores: true, memory: false }),
        ("memory", Self { cores: false, memory: true }),
        ("none", Self { cores: false, memory: false }),
    ];

    #[must_use]
    pub fn keyword(self) -> &'static str {
        Self::KEYWORDS.iter().find(|(_, it)| *it == self).map_or("none", |(word, _)| word)
    }
}
