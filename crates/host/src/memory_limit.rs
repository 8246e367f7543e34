//! The memory limit that control groups put on this process: the lowest of its own group's and all parent
//! groups' limits.

use std::fs::read_to_string;
use std::path::{Path, PathBuf};

/// Returns the memory limit that control groups put on this process, in bytes; `None` if there is none or it cannot be
/// read.
#[must_use]
pub fn own_memory_limit_bytes() -> Option<u64> {
    let read = |name: &str| read_to_string(Path::new("/proc/self").join(name)).unwrap_or_default();
    cgroup_memory_limit_bytes(&read("cgroup"), &read("mountinfo"), Path::new("/"))
}

/// Finds a process's cgroup memory limit from the texts of `/proc/self/cgroup` and `/proc/self/mountinfo`; mount points
/// are relative to `root`.
fn cgroup_memory_limit_bytes(cgroup: &str, mountinfo: &str, root: &Path) -> Option<u64> {
    let limits = cgroup.lines().filter_map(|line| {
        let (_, rest) = line.split_once(':')?;
        let (controllers, path) = rest.split_once(':')?;
        let (file, hierarchy) = if controllers.is_empty() {
            ("memory.max", CgroupHierarchy::Unified)
        } else if controllers.split(',').any(|name| name == "memory") {
            ("memory.limit_in_bytes", CgroupHierarchy::MemoryV1)
        } else {
            return None;
        };
        let (mount, group) = mountinfo.lines().find_map(|line| hierarchy.find_mount(line, path))?;
        let mount = root.join(mount.strip_prefix('/')?);
        lowest_memory_limit(&mount, &group, file)
    });
    limits.min()
}

/// The cgroup hierarchy that holds a memory limit: the single one of version 2, or the memory hierarchy of version 1.
#[derive(Clone, Copy)]
enum CgroupHierarchy {
    Unified,
    MemoryV1,
}

impl CgroupHierarchy {
    /// If this line of mountinfo mounts the hierarchy, returns its mount point and the path of the cgroup `path` below
    /// it.
    fn find_mount(self, line: &str, path: &str) -> Option<(String, PathBuf)> {
        let (fields, rest) = line.split_once(" - ")?;
        let mut fields = fields.split(' ').skip(3);
        let (root, point) = (fields.next()?, fields.next()?);
        let mut rest = rest.split(' ');
        let (kind, options) = (rest.next()?, rest.nth(1)?);
        let is_it = match self {
            Self::Unified => kind == "cgroup2",
            Self::MemoryV1 => kind == "cgroup" && options.split(',').any(|option| option == "memory"),
        };
        // In a container the group may have the host's path; the mounted directory is then the group itself.
        let below = Path::new(path).strip_prefix(root).map(Path::to_owned).unwrap_or_default();
        is_it.then(|| (point.to_owned(), below))
    }
}

/// Returns the lowest memory limit of a cgroup and its parents, up to the mount point.
fn lowest_memory_limit(mount: &Path, group: &Path, file: &str) -> Option<u64> {
    let limits = group.ancestors().filter_map(|group| {
        // `max` is not a number, and means no limit.
        read_to_string(mount.join(group).join(file)).ok()?.trim().parse().ok()
    });
    limits.min()
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs;

    const MOUNTS: &str = "24 30 0:22 / /proc rw - proc proc rw\n\
        31 24 0:27 / /sys/fs/cgroup ro,nosuid shared:9 - cgroup2 cgroup2 rw,nsdelegate\n\
        35 24 0:31 /docker/abc /sys/fs/cgroup/memory rw - cgroup cgroup rw,memory\n";

    fn limit_with_files(files: &[(&str, &str)], cgroup: &str) -> Option<u64> {
        let scratch = tempfile::tempdir().unwrap();
        for (path, text) in files {
            let path = scratch.path().join(path);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, text).unwrap();
        }
        cgroup_memory_limit_bytes(cgroup, MOUNTS, scratch.path())
    }

    #[test]
    fn lowest_limit_of_ancestor_cgroups_applies() {
        let files = [
            ("sys/fs/cgroup/a/b/memory.max", "max\n"),
            ("sys/fs/cgroup/a/memory.max", "4096\n"),
            ("sys/fs/cgroup/a/b/c/memory.max", "8192\n"),
        ];
        assert_eq!(limit_with_files(&files, "0::/a/b/c\n"), Some(4096));
        assert_eq!(limit_with_files(&files, "0::/a/b\n"), Some(4096));
        assert_eq!(limit_with_files(&files, "0::/\n"), None);
        assert_eq!(limit_with_files(&files, "0::/elsewhere\n"), None);
        assert_eq!(limit_with_files(&[], ""), None);
    }

    #[test]
    fn cgroup_v1_limit_is_found_with_host_paths() {
        let files = [
            ("sys/fs/cgroup/memory/memory.limit_in_bytes", "1000000\n"),
            ("sys/fs/cgroup/memory/job/memory.limit_in_bytes", "9223372036854771712\n"),
        ];
        let cgroup = "7:cpu,cpuacct:/x\n4:memory:/docker/abc/job\n0::/y\n";
        assert_eq!(limit_with_files(&files, cgroup), Some(1_000_000));
        assert_eq!(limit_with_files(&files, "4:memory:/other/name\n"), Some(1_000_000), "its own is mounted");
        assert_eq!(limit_with_files(&files, "4:cpu:/docker/abc\nnonsense\n"), None);
    }
}
