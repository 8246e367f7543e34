//! The resources of a rank besides its CPUs, and the limits that its host enforces.

use crate::{CpuSet, GresDevice};

/// The resources of one launch.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct LaunchResources {
    /// The CPUs that a rank without a binding may use; empty: all.
    pub allowed_cpus: CpuSet,
    /// Requested memory; 0 if none was requested.
    pub mem_bytes: u64,
    pub time_limit_s: Option<u32>,
    pub devices: Vec<GresDevice>,
}

/// The resource limits enforced through control groups.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct EnforcedLimits {
    pub cores: bool,
    /// Whether the `--mem` of every job is enforced.
    pub memory: bool,
    /// Whether the `--mem` of batch scripts is enforced, for them and their steps.
    pub scripts: bool,
}

#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct HostGpu {
    /// The GPU's id in the variable that selects GPUs: a UUID, else a number.
    pub id: String,
    /// Major and minor number of the GPU's device file.
    pub device_number: Option<(u32, u32)>,
}

/// Properties of a starter's host, as detected by dcd or dcrun.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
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
}

impl EnforcedLimits {
    pub const ALL: Self = Self { cores: true, memory: true, scripts: true };
    pub const BATCH: Self = Self { memory: false, ..Self::ALL };
    /// The keywords of the setting that chooses which limits are enforced.
    pub const KEYWORDS: [(&str, Self); 5] = [
        ("all", Self::ALL),
        ("batch", Self::BATCH),
        ("cores", Self { scripts: false, ..Self::BATCH }),
        ("memory", Self { cores: false, ..Self::ALL }),
        ("none", Self { cores: false, memory: false, scripts: false }),
    ];

    #[must_use]
    pub fn keyword(self) -> &'static str {
        // The one combination without a setting: "batch" on a host that cannot enforce cores.
        Self::KEYWORDS.iter().find(|(_, it)| *it == self).map_or("batch-memory", |(word, _)| word)
    }
}
