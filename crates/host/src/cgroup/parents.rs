//! Finds the directories in which this process can create control groups with limits.

use super::own::{CgroupVersion, own_cgroup_dir};
use crate::abilities::{CPUSET_CONTROLLER, MEMORY_CONTROLLER, PIDS_CONTROLLER};
use dc_exec::MAIN_LEAF_CGROUP_NAME;
use dc_model::wire::EnforcedLimits;
use nix::unistd::{AccessFlags, Pid, access, getpid};
use std::fs;
use std::path::{Path, PathBuf};

/// The name of the devices controller. It exists in cgroup v1 only; v2 restricts devices by eBPF programs.
pub const DEVICES_CONTROLLER: &str = "devices";
/// The cgroup v2 file that lists the controllers enabled for subgroups.
pub(super) const SUBTREE_CONTROL_FILE: &str = "cgroup.subtree_control";

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct CgroupParent {
    pub dir: PathBuf,
    pub is_v2: bool,
    pub controllers: Vec<&'static str>,
}

#[must_use]
pub fn controllers_for_limits(wanted: EnforcedLimits) -> Vec<&'static str> {
    wanted
        .cores
        .then_some(CPUSET_CONTROLLER)
        .into_iter()
        .chain(wanted.memory.then_some(MEMORY_CONTROLLER))
        .collect()
}

/// Returns those of the `wanted` limits that control groups below these parents can enforce.
#[must_use]
pub fn enforceable_limits(parents: &[CgroupParent], wanted: EnforcedLimits) -> EnforcedLimits {
    let has = |controller| parents.iter().any(|parent| parent.controllers.contains(&controller));
    EnforcedLimits {
        cores: wanted.cores && has(CPUSET_CONTROLLER),
        memory: wanted.memory && has(MEMORY_CONTROLLER),
    }
}

/// Finds the cgroup directory below which this process would create groups for `controller`.
pub(super) fn locate_parent_cgroup(controller: &'static str) -> Option<CgroupParent> {
    let controllers = vec![controller];
    if let Some((dir, _)) = own_cgroup_dir(CgroupVersion::V1(controller)) {
        return Some(CgroupParent { dir, is_v2: false, controllers });
    }
    let (mut dir, _) = own_cgroup_dir(CgroupVersion::V2)?;
    if dir.ends_with(MAIN_LEAF_CGROUP_NAME) {
        dir.pop();
    }
    lists_controller(&dir, "cgroup.controllers", controller).then_some(CgroupParent {
        dir,
        is_v2: true,
        controllers,
    })
}

/// Prepares a parent cgroup for each of these controllers that is available. In cgroup v2 this process, and the process
/// `companion`, may be moved to a leaf group.
#[must_use]
pub fn prepare_parent_cgroups(controllers: &[&'static str], companion: Option<Pid>) -> Vec<CgroupParent> {
    let mut parents: Vec<CgroupParent> = Vec::new();
    for controller in controllers {
        let Some(parent) = locate_parent_cgroup(controller) else { continue };
        if access(&parent.dir, AccessFlags::W_OK).is_err()
            || parent.is_v2 && !enable_controller(&parent.dir, controller, companion)
        {
            continue;
        }
        match parents.iter_mut().find(|known| known.dir == parent.dir) {
            Some(known) => known.controllers.push(controller),
            None => parents.push(parent),
        }
    }
    parents
}

/// The limit on processes that dc-exec has set for this process's job, if any.
#[must_use]
pub fn dc_exec_processes_max(job: dc_model::JobUuid) -> Option<u64> {
    let parent = locate_parent_cgroup(PIDS_CONTROLLER)?;
    if !parent.dir.ends_with(format!("dc-{job}")) {
        return None;
    }
    let limit = fs::read_to_string(parent.dir.join("pids.max")).ok()?;
    limit.trim().parse().ok()
}

/// The groups in which dc-exec restricts this job's devices, in hierarchies that `known` lacks.
#[must_use]
pub fn dc_exec_device_parents(job: dc_model::JobUuid, known: &[CgroupParent]) -> Vec<CgroupParent> {
    let parent = |version| {
        let (dir, _) = own_cgroup_dir(version)?;
        let is_wanted = dir.ends_with(format!("dc-{job}")) && known.iter().all(|it| it.dir != dir);
        is_wanted.then(|| CgroupParent { dir, is_v2: version == CgroupVersion::V2, controllers: Vec::new() })
    };
    [CgroupVersion::V1(DEVICES_CONTROLLER), CgroupVersion::V2].into_iter().filter_map(parent).collect()
}

/// Returns those of the `wanted` limits that a node's starters can enforce. With dc-exec they can use only the control
/// groups that it delegates to them.
#[must_use]
pub fn enforceable_on_node(wanted: EnforcedLimits, has_exec: bool) -> EnforcedLimits {
    let mut controllers = controllers_for_limits(wanted);
    if !has_exec {
        return enforceable_limits(&prepare_parent_cgroups(&controllers, None), wanted);
    }
    let Some(config) = dc_exec::DcExecConfig::installed() else { return EnforcedLimits::default() };
    let mut parents = Vec::new();
    for dir in config.cgroups_v1 {
        let files =
            [(CPUSET_CONTROLLER, "cpuset.cpus"), (MEMORY_CONTROLLER, "memory.limit_in_bytes")].into_iter();
        let controllers = files.filter(|(_, file)| dir.join(file).exists()).map(|(name, _)| name).collect();
        parents.push(CgroupParent { dir, is_v2: false, controllers });
    }
    if let Some(dir) = config.cgroup {
        controllers.retain(|name| {
            lists_controller(&dir, "cgroup.controllers", name) && enable_controller(&dir, name, None)
        });
        parents.push(CgroupParent { dir, is_v2: true, controllers });
    }
    enforceable_limits(&parents, wanted)
}

fn lists_controller(dir: &Path, file: &str, controller: &str) -> bool {
    fs::read_to_string(dir.join(file))
        .is_ok_and(|text| text.split_whitespace().any(|word| word == controller))
}

/// Enables a controller of version 2 for the subgroups.
fn enable_controller(dir: &Path, controller: &str, companion: Option<Pid>) -> bool {
    // The root of the hierarchy has no type, and may have processes.
    let is_root = !dir.join("cgroup.type").exists();
    (is_root || move_processes_to_leaf(dir, companion))
        && (lists_controller(dir, SUBTREE_CONTROL_FILE, controller)
            || fs::write(dir.join(SUBTREE_CONTROL_FILE), format!("+{controller}")).is_ok())
}

/// Moves the processes of a cgroup v2 group to its leaf subgroup, if all are dc's own. Returns whether the group is
/// left without processes.
fn move_processes_to_leaf(dir: &Path, companion: Option<Pid>) -> bool {
    let Ok(pids) = fs::read_to_string(dir.join("cgroup.procs")) else { return false };
    let is_own =
        |pid: &str| pid.parse().map(Pid::from_raw).is_ok_and(|pid| pid == getpid() || Some(pid) == companion);
    // systemd starts a service's next process in the same group, and an outer starter its next rank.
    let is_entered_again =
        dir.extension().is_some_and(|kind| kind == "service" || kind == super::ranks::RANK_GROUP_EXTENSION);
    let leaf = dir.join(MAIN_LEAF_CGROUP_NAME);
    pids.is_empty()
        || !is_entered_again
            && pids.lines().all(is_own)
            && fs::create_dir_all(&leaf).is_ok()
            && pids.lines().all(|pid| fs::write(leaf.join("cgroup.procs"), pid).is_ok())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn v2_group_is_subdivided_only_if_all_processes_are_ours() {
        let top = tempfile::tempdir().unwrap();
        let me = getpid().to_string();
        for (name, pids, is_enabled, is_moved) in [
            ("own.scope", me.as_str(), true, true),
            ("shared.scope", &format!("{me}\n0"), false, false),
            ("old.service", &me, false, false),
            ("empty.service", "", true, false),
        ] {
            let dir = top.path().join(name);
            fs::create_dir(&dir).unwrap();
            fs::write(dir.join("cgroup.type"), "domain").unwrap();
            fs::write(dir.join("cgroup.procs"), pids).unwrap();
            assert_eq!(enable_controller(&dir, MEMORY_CONTROLLER, None), is_enabled, "{name}");
            assert_eq!(lists_controller(&dir, "cgroup.subtree_control", "+memory"), is_enabled, "{name}");
            assert_eq!(
                lists_controller(&dir.join(MAIN_LEAF_CGROUP_NAME), "cgroup.procs", &me),
                is_moved,
                "{name}"
            );
        }
    }
}
