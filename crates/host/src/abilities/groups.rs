//! Detects control groups: which hierarchies are mounted, and what this process may create and enable in
//! each.

use super::{CPUSET, FREEZER, MEMORY, PIDS};
use crate::cgroup::own::{Hierarchy, directory};
use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct GroupFacts {
    /// The cgroup v2 hierarchy; `None` if it is not mounted, or this process is in none of its groups.
    pub v2: Option<V2>,
    /// Mounted controllers of version 1.
    pub v1: Vec<V1>,
}

/// What this process may do in its cgroup v2 group.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct V2 {
    pub dir: PathBuf,
    /// Whether subgroups can be created.
    pub can_make: bool,
    /// Whether subgroups have cgroup.kill (Linux 5.14).
    pub has_kill: bool,
    /// Controllers available to the group (cgroup.controllers).
    pub controllers: BTreeSet<String>,
    /// Controllers enabled for subgroups (cgroup.subtree_control).
    pub handed_on: BTreeSet<String>,
    /// Whether more controllers can be enabled for subgroups.
    pub can_hand_on: bool,
}

/// What this process may do in its group of one cgroup v1 controller.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct V1 {
    pub controller: &'static str,
    pub dir: PathBuf,
    /// Whether subgroups can be created.
    pub can_make: bool,
}

impl V2 {
    /// Whether subgroups can be limited by this controller.
    #[must_use]
    pub fn limits(&self, controller: &str) -> bool {
        let has = self.controllers.contains(controller);
        self.can_make && has && (self.can_hand_on || self.handed_on.contains(controller))
    }
}

impl GroupFacts {
    /// Whether groups can be created for this controller of version 1.
    #[must_use]
    pub fn can_make_v1(&self, controller: &str) -> bool {
        self.v1.iter().any(|v1| v1.controller == controller && v1.can_make)
    }
}

/// Detects control groups by creating and removing a group in each hierarchy.
#[must_use]
pub fn probe() -> GroupFacts {
    let v1 = [MEMORY, PIDS, CPUSET, FREEZER].into_iter().filter_map(|controller| {
        let (dir, _) = directory(Hierarchy::V1(controller))?;
        Some(V1 { controller, can_make: try_make(&dir).0, dir })
    });
    GroupFacts { v2: directory(Hierarchy::V2).map(|(dir, _)| probe_v2(dir)), v1: v1.collect() }
}

fn probe_v2(dir: PathBuf) -> V2 {
    let words = |file: &str| -> BTreeSet<String> {
        let text = fs::read_to_string(dir.join(file)).unwrap_or_default();
        text.split_whitespace().map(str::to_owned).collect()
    };
    let (can_make, has_kill) = try_make(&dir);
    // Opened but not written: controllers are enabled only when needed.
    let can_hand_on = fs::File::options().write(true).open(dir.join("cgroup.subtree_control")).is_ok();
    V2 {
        can_make,
        has_kill,
        controllers: words("cgroup.controllers"),
        handed_on: words("cgroup.subtree_control"),
        can_hand_on,
        dir,
    }
}

/// Whether a subgroup can be created, and whether it has cgroup.kill.
fn try_make(dir: &Path) -> (bool, bool) {
    let inner = dir.join(format!("dc-probe-{}", std::process::id()));
    if fs::create_dir(&inner).is_err() {
        return (false, false);
    }
    let has_kill = inner.join("cgroup.kill").exists();
    // The group is empty, so this works.
    let _ = fs::remove_dir(&inner);
    (true, has_kill)
}
