//! Detects what this host permits dcd: how it can kill all of a job's ranks, and which limits it can set. Detected once
//! at start-up and reported at registration.

mod cgroup_probe;

pub use cgroup_probe::{CgroupProbe, CgroupV1Probe, CgroupV2Probe, probe_cgroups};

use dc_config::KillSetting;
use dc_model::cluster::node::{CgroupLimitSupport, KillMode};
use thiserror::Error;

/// The `kill` setting in dc.toml names a mode that this host does not support.
#[derive(PartialEq, Eq, Debug, Error)]
#[error("kill = \"{wanted}\" is not available here, only \"{found}\": dcd doctor says what is missing")]
pub struct KillModeError {
    wanted: &'static str,
    found: &'static str,
}

/// The name of the memory cgroup controller. It and the next two set limits, and have the same names in cgroup v1 and
/// v2.
pub const MEMORY_CONTROLLER: &str = "memory";
pub const PIDS_CONTROLLER: &str = "pids";
pub const CPUSET_CONTROLLER: &str = "cpuset";
/// The name of the cgroup v1 controller that freezes a group while it is being killed.
pub const FREEZER_CONTROLLER: &str = "freezer";

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct HostCapabilities {
    pub kill: KillMode,
    pub limits: CgroupLimitSupport,
}

impl HostCapabilities {
    /// Detects how this process can kill and limit a job's ranks, by creating and removing a control group in each
    /// hierarchy.
    #[must_use]
    pub fn detect() -> Self {
        Self::from_probe(&probe_cgroups())
    }

    /// Derives the capabilities from the control group probe.
    #[must_use]
    pub fn from_probe(groups: &CgroupProbe) -> Self {
        let kill = match &groups.v2 {
            Some(v2) if v2.can_create && v2.has_kill => KillMode::Cgroup2,
            // Without cgroup.kill, processes are frozen and then killed one by one, as in version 1.
            Some(v2) if v2.can_create => KillMode::Cgroup1,
            _ if groups.can_create_v1(FREEZER_CONTROLLER) => KillMode::Cgroup1,
            _ => KillMode::Subreaper,
        };
        let limits = |controller: &str| {
            groups.v2.as_ref().is_some_and(|v2| v2.can_limit(controller)) || groups.can_create_v1(controller)
        };
        Self {
            kill,
            limits: CgroupLimitSupport {
                memory: limits(MEMORY_CONTROLLER),
                pids: limits(PIDS_CONTROLLER),
                cpuset: limits(CPUSET_CONTROLLER),
            },
        }
    }

    /// Chooses how ranks are killed, by the `kill` setting in dc.toml: the best available mode, or the named one.
    pub fn choose_kill_mode(&self, wanted: KillSetting) -> Result<KillMode, KillModeError> {
        let (named, word) = match wanted {
            KillSetting::Auto => return Ok(self.kill),
            KillSetting::Subreaper => (KillMode::Subreaper, "subreaper"),
            KillSetting::Cgroup1 => (KillMode::Cgroup1, "cgroup1"),
            KillSetting::Cgroup2 => (KillMode::Cgroup2, "cgroup2"),
        };
        // The subreaper mode always works; the two cgroup modes cannot replace each other.
        if named == self.kill || named == KillMode::Subreaper {
            return Ok(named);
        }
        let found = match self.kill {
            KillMode::Subreaper => "subreaper",
            KillMode::Cgroup1 => "cgroup1",
            KillMode::Cgroup2 => "cgroup2",
        };
        Err(KillModeError { wanted: word, found })
    }
}

#[cfg(test)]
#[path = "abilities_tests.rs"]
mod tests;
