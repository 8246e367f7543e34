//! Finds the directories in which this process can create control groups with limits.

use super::own::{Hierarchy, directory};
use crate::abilities::{CPUSET, MEMORY};
use dc_model::wire::Enforced;
use nix::unistd::{AccessFlags, Pid, access, getpid};
use std::fs;
use std::path::{Path, PathBuf};

/// This controller exists in version 1 only; version 2 restricts devices by programs.
pub const DEVICES: &str = "devices";
/// In version 2 a group with processes cannot limit its subgroups, so dc's own processes live in a subgroup of
/// this name, beside those of the ranks.
const LEAF: &str = "dc-main";
/// The cgroup v2 file that lists the controllers enabled for subgroups.
pub(super) const ENABLED: &str = "cgroup.subtree_control";

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Home {
    pub dir: PathBuf,
    pub is_v2: bool,
    pub controllers: Vec<&'static str>,
}

#[must_use]
pub fn controllers(wanted: Enforced) -> Vec<&'static str> {
    wanted
        .cores
        .then_some(CPUSET)
        .into_iter()
        .chain((wanted.memory || wanted.scripts).then_some(MEMORY))
        .collect()
}

/// The requested limits that these parent groups can enforce.
#[must_use]
pub fn enforced(homes: &[Home], wanted: Enforced) -> Enforced {
    let has = |controller| homes.iter().any(|home| home.controllers.contains(&controller));
    Enforced {
        cores: wanted.cores && has(CPUSET),
        memory: wanted.memory && has(MEMORY),
        scripts: wanted.scripts && has(MEMORY),
    }
}

/// The parent directory for a controller's groups.
pub(super) fn locate(controller: &'static str) -> Option<Home> {
    let controllers = vec![controller];
    if let Some((dir, _)) = directory(Hierarchy::V1(controller)) {
        return Some(Home { dir, is_v2: false, controllers });
    }
    let (mut dir, _) = directory(Hierarchy::V2)?;
    if dir.ends_with(LEAF) {
        dir.pop();
    }
    lists(&dir, "cgroup.controllers", controller).then_some(Home { dir, is_v2: true, controllers })
}

/// Prepares a parent group for each available controller. `companion` may be moved to the leaf group with this process.
#[must_use]
pub fn prepare(controllers: &[&'static str], companion: Option<Pid>) -> Vec<Home> {
    let mut homes: Vec<Home> = Vec::new();
    for controller in controllers {
        let Some(home) = locate(controller) else { continue };
        if access(&home.dir, AccessFlags::W_OK).is_err()
            || home.is_v2 && !enable(&home.dir, controller, companion)
        {
            continue;
        }
        match homes.iter_mut().find(|known| known.dir == home.dir) {
            Some(known) => known.controllers.push(controller),
            None => homes.push(home),
        }
    }
    homes
}

/// The limits that a node's starters can enforce. With dc-exec they have only the groups that it delegates to them.
#[must_use]
pub fn of_node(wanted: Enforced, has_exec: bool) -> Enforced {
    let mut controllers = controllers(wanted);
    if !has_exec {
        return enforced(&prepare(&controllers, None), wanted);
    }
    let config = fs::read(dc_exec::CONFIG_PATH).ok().and_then(|text| dc_exec::Config::parse(&text).ok());
    let Some(config) = config else { return Enforced::default() };
    let mut homes = Vec::new();
    for dir in config.cgroups_v1 {
        let files = [(CPUSET, "cpuset.cpus"), (MEMORY, "memory.limit_in_bytes")].into_iter();
        let controllers = files.filter(|(_, file)| dir.join(file).exists()).map(|(name, _)| name).collect();
        homes.push(Home { dir, is_v2: false, controllers });
    }
    if let Some(dir) = config.cgroup {
        controllers.retain(|name| lists(&dir, "cgroup.controllers", name) && enable(&dir, name, None));
        homes.push(Home { dir, is_v2: true, controllers });
    }
    enforced(&homes, wanted)
}

fn lists(dir: &Path, file: &str, controller: &str) -> bool {
    fs::read_to_string(dir.join(file))
        .is_ok_and(|text| text.split_whitespace().any(|word| word == controller))
}

/// Enables a controller of version 2 for the subgroups.
fn enable(dir: &Path, controller: &str, companion: Option<Pid>) -> bool {
    // The root of the hierarchy has no type, and may have processes.
    let is_root = !dir.join("cgroup.type").exists();
    (is_root || vacate(dir, companion))
        && (lists(dir, ENABLED, controller) || fs::write(dir.join(ENABLED), format!("+{controller}")).is_ok())
}

/// Moves the processes of a group to its leaf, if all are dc's own; returns whether none is left.
fn vacate(dir: &Path, companion: Option<Pid>) -> bool {
    let Ok(pids) = fs::read_to_string(dir.join("cgroup.procs")) else { return false };
    let is_own =
        |pid: &str| pid.parse().map(Pid::from_raw).is_ok_and(|pid| pid == getpid() || Some(pid) == companion);
    // systemd starts a service's next process in the same group, and an outer starter its next rank.
    let is_entered_again =
        dir.extension().is_some_and(|kind| kind == "service" || kind == super::ranks::EXTENSION);
    let leaf = dir.join(LEAF);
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
    fn a_group_of_version_2_is_divided_only_if_it_is_ours_alone() {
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
            assert_eq!(enable(&dir, MEMORY, None), is_enabled, "{name}");
            assert_eq!(lists(&dir, "cgroup.subtree_control", "+memory"), is_enabled, "{name}");
            assert_eq!(lists(&dir.join(LEAF), "cgroup.procs", &me), is_moved, "{name}");
        }
    }
}
