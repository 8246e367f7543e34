//! A host's control groups: one in each hierarchy that dc uses, so that processes of two hosts on one machine
//! never share a group, and a whole host can be frozen at once.

use super::spec::HostCgroup;
use crate::process;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

const CGROUP_PREFIX: &str = "dc-host-";
const CONTROLLERS: [&str; 4] = ["freezer", "memory", "pids", "cpuset"];

/// Creates a host's cgroups below this process's own. Returns none if that is not permitted.
pub(super) fn create(name: &str) -> Vec<HostCgroup> {
    let own = std::process::id();
    let mut made = Vec::new();
    for parent in own_cgroups() {
        let dir = parent.dir.join(format!("{CGROUP_PREFIX}{own}-{name}"));
        if fs::create_dir(&dir).is_err() {
            continue;
        }
        // A cpuset accepts no process before it has CPUs and memory nodes.
        for file in ["cpuset.cpus", "cpuset.mems"] {
            if parent.controllers.split(',').any(|controller| controller == "cpuset")
                && let Ok(value) = fs::read(parent.dir.join(file))
            {
                let _ = fs::write(dir.join(file), value);
            }
        }
        made.push(HostCgroup { dir, ..parent });
    }
    made
}

/// Moves this process into the cgroups, and returns those that accepted it.
pub(super) fn enter(groups: &[HostCgroup]) -> Vec<HostCgroup> {
    let enters = |group: &&HostCgroup| fs::write(group.dir.join("cgroup.procs"), "0").is_ok();
    groups.iter().filter(enters).cloned().collect()
}

/// Removes the cgroups and their descendants, waiting a while for processes in them to die.
pub(super) fn remove(groups: &[HostCgroup]) {
    for group in groups {
        crate::wait::within(Duration::from_secs(10), || {
            remove_tree(&group.dir);
            (!group.dir.exists()).then_some(())
        });
    }
}

/// Removes cgroups whose holder was killed before it could remove them.
pub(super) fn remove_stale() {
    for parent in own_cgroups() {
        for entry in fs::read_dir(&parent.dir).into_iter().flatten().flatten() {
            let name = entry.file_name().to_string_lossy().into_owned();
            let Some(pid) =
                name.strip_prefix(CGROUP_PREFIX).and_then(|rest| rest.split_once('-')?.0.parse().ok())
            else {
                continue;
            };
            if !process::is_alive(pid) {
                remove_tree(&entry.path());
            }
        }
    }
}

/// Returns the version 2 cgroup that can freeze the whole host, if there is one.
pub(super) fn freezer(groups: &[HostCgroup]) -> Option<&HostCgroup> {
    groups.iter().find(|group| group.controllers.is_empty() && group.dir.join("cgroup.freeze").exists())
}

fn remove_tree(dir: &Path) {
    for entry in fs::read_dir(dir).into_iter().flatten().flatten() {
        if entry.file_type().is_ok_and(|kind| kind.is_dir()) {
            remove_tree(&entry.path());
        }
    }
    let _ = fs::remove_dir(dir);
}

/// Returns this process's own cgroup in each mounted hierarchy.
fn own_cgroups() -> Vec<HostCgroup> {
    let own = fs::read_to_string("/proc/self/cgroup").unwrap_or_default();
    let mounts = fs::read_to_string("/proc/self/mounts").unwrap_or_default();
    let mut found = Vec::new();
    for line in own.lines() {
        let mut fields = line.splitn(3, ':');
        let (Some(_), Some(controllers), Some(path)) = (fields.next(), fields.next(), fields.next()) else {
            continue;
        };
        let wanted = controllers.is_empty() || controllers.split(',').any(|name| CONTROLLERS.contains(&name));
        let mount_point = mounts.lines().find_map(|line| {
            let fields: Vec<_> = line.split(' ').collect();
            let is_it = match controllers {
                "" => fields[2] == "cgroup2",
                _ => {
                    fields[2] == "cgroup"
                        && controllers.split(',').all(|name| fields[3].split(',').any(|word| word == name))
                }
            };
            is_it.then(|| PathBuf::from(fields[1]))
        });
        if let (true, Some(mount_point)) = (wanted, mount_point) {
            let dir = mount_point.join(path.trim_start_matches('/'));
            found.push(HostCgroup { dir, mount_point, controllers: controllers.to_owned() });
        }
    }
    found
}
