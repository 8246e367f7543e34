//! Finds the mounted directories of this process's own control groups.

use std::path::{Path, PathBuf};

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum CgroupVersion<'a> {
    V2,
    /// Version 1, with this controller.
    V1(&'a str),
}

/// Returns the directory of this process's control group in a hierarchy, and the hierarchy's mount point; `None` if it
/// is not mounted.
#[must_use]
pub fn own_cgroup_dir(hierarchy: CgroupVersion<'_>) -> Option<(PathBuf, PathBuf)> {
    let read = |name| std::fs::read_to_string(name).ok();
    find_cgroup_dir(&read("/proc/self/cgroup")?, &read("/proc/self/mountinfo")?, hierarchy)
}

fn find_cgroup_dir(groups: &str, mounts: &str, hierarchy: CgroupVersion<'_>) -> Option<(PathBuf, PathBuf)> {
    let path = groups.lines().find_map(|line| {
        let mut fields = line.splitn(3, ':');
        let (number, controllers, path) = (fields.next()?, fields.next()?, fields.next()?);
        let is_it = match hierarchy {
            CgroupVersion::V2 => number == "0" && controllers.is_empty(),
            CgroupVersion::V1(controller) => controllers.split(',').any(|name| name == controller),
        };
        is_it.then_some(path)
    })?;
    mounts.lines().find_map(|line| {
        let (before, after) = line.split_once(" - ")?;
        let mut after = after.split(' ');
        let (kind, _, options) = (after.next()?, after.next()?, after.next()?);
        let is_it = match hierarchy {
            CgroupVersion::V2 => kind == "cgroup2",
            CgroupVersion::V1(controller) => {
                kind == "cgroup" && options.split(',').any(|option| option == controller)
            }
        };
        let mut before = before.split(' ').skip(3);
        let (root, top) = (before.next()?, before.next()?);
        let below = Path::new(path).strip_prefix(root).ok().filter(|_| is_it)?;
        Some((Path::new(top).join(below), PathBuf::from(top)))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cgroup_dirs_are_resolved_from_mountinfo() {
        let groups = "4:memory:/box/7\n3:cpu,cpuacct:/\n1:name=systemd:/x\n0::/user.slice/a b\n";
        let mounts = "30 25 0:26 / /sys/fs/cgroup/unified rw shared:1 - cgroup2 cgroup2 rw\n\
                      31 25 0:27 /box /sys/fs/cgroup/memory rw - cgroup cgroup rw,memory\n\
                      32 25 0:28 / /sys/fs/cgroup/cpu rw - cgroup cgroup rw,cpu,cpuacct\n";
        let at = |path: &str, top: &str| Some((PathBuf::from(path), PathBuf::from(top)));
        let found = |hierarchy| find_cgroup_dir(groups, mounts, hierarchy);
        assert_eq!(
            found(CgroupVersion::V2),
            at("/sys/fs/cgroup/unified/user.slice/a b", "/sys/fs/cgroup/unified")
        );
        assert_eq!(
            found(CgroupVersion::V1("memory")),
            at("/sys/fs/cgroup/memory/7", "/sys/fs/cgroup/memory")
        );
        assert_eq!(found(CgroupVersion::V1("cpuacct")), at("/sys/fs/cgroup/cpu/", "/sys/fs/cgroup/cpu"));
        assert_eq!(found(CgroupVersion::V1("freezer")), None);
    }
}
