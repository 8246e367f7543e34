//! Detects control groups: which hierarchies are mounted, and what this process may create and enable in
//! each.

use super::{CPUSET_CONTROLLER, FREEZER_CONTROLLER, MEMORY_CONTROLLER, PIDS_CONTROLLER};
use crate::cgroup::own::{CgroupVersion, own_cgroup_dir};
use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct CgroupProbe {
    /// The cgroup v2 hierarchy; `None` if it is not mounted, or this process is in none of its groups.
    pub v2: Option<CgroupV2Probe>,
    /// What this process may do in each mounted cgroup v1 controller.
    pub v1: Vec<CgroupV1Probe>,
}

/// What this process may do in its cgroup v2 group.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct CgroupV2Probe {
    pub dir: PathBuf,
    /// Whether subgroups can be created.
    pub can_create: bool,
    /// Whether subgroups have cgroup.kill (Linux 5.14).
    pub has_kill: bool,
    /// Controllers available to the group (cgroup.controllers).
    pub controllers: BTreeSet<String>,
    /// Controllers enabled for subgroups (cgroup.subtree_control).
    pub subtree_controllers: BTreeSet<String>,
    /// Whether more controllers can be enabled for subgroups.
    pub can_enable_controllers: bool,
}

/// What this process may do in its group of one cgroup v1 controller.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct CgroupV1Probe {
    pub controller: &'static str,
    pub dir: PathBuf,
    /// Whether subgroups can be created.
    pub can_create: bool,
}

impl CgroupV2Probe {
    /// Whether subgroups can be limited by this controller.
    #[must_use]
    pub fn can_limit(&self, controller: &str) -> bool {
        let has = self.controllers.contains(controller);
        self.can_create
            && has
            && (self.can_enable_controllers || self.subtree_controllers.contains(controller))
    }
}

impl CgroupProbe {
    /// Whether groups can be created for this controller of version 1.
    #[must_use]
    pub fn can_create_v1(&self, controller: &str) -> bool {
        self.v1.iter().any(|v1| v1.controller == controller && v1.can_create)
    }
}

/// Detects control groups by creating and removing a group in each hierarchy.
#[must_use]
pub fn probe_cgroups() -> CgroupProbe {
    let v1 = [MEMORY_CONTROLLER, PIDS_CONTROLLER, CPUSET_CONTROLLER, FREEZER_CONTROLLER]
        .into_iter()
        .filter_map(|controller| {
            let (dir, _) = own_cgroup_dir(CgroupVersion::V1(controller))?;
            Some(CgroupV1Probe { controller, can_create: try_create_subgroup(&dir).0, dir })
        });
    CgroupProbe {
        v2: own_cgroup_dir(CgroupVersion::V2).map(|(dir, _)| probe_cgroup_v2(dir)),
        v1: v1.collect(),
    }
}

fn probe_cgroup_v2(dir: PathBuf) -> CgroupV2Probe {
    let words = |file: &str| -> BTreeSet<String> {
        let text = fs::read_to_string(dir.join(file)).unwrap_or_default();
        text.split_whitespace().map(str::to_owned).collect()
    };
    let (can_create, has_kill) = try_create_subgroup(&dir);
    // Opened but not written: controllers are enabled only when needed.
    let can_enable_controllers =
        fs::File::options().write(true).open(dir.join("cgroup.subtree_control")).is_ok();
    CgroupV2Probe {
        can_create,
        has_kill,
        controllers: words("cgroup.controllers"),
        subtree_controllers: words("cgroup.subtree_control"),
        can_enable_controllers,
        dir,
    }
}

/// Creates and removes a test cgroup below `dir`. Returns whether that worked, and whether the group had `cgroup.kill`.
fn try_create_subgroup(dir: &Path) -> (bool, bool) {
    let inner = dir.join(format!("dc-probe-{}", std::process::id()));
    if fs::create_dir(&inner).is_err() {
        return (false, false);
    }
    let has_kill = inner.join("cgroup.kill").exists();
    // The group is empty, so this works.
    let _ = fs::remove_dir(&inner);
    (true, has_kill)
}
