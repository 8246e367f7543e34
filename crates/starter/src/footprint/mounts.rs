//! The writable file systems on which Linux does not count a process's writes.

use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt;
use std::path::PathBuf;

const IN_MEMORY_FS_TYPES: [&str; 2] = ["tmpfs", "ramfs"];
/// File systems that do not write through Linux's page cache, or not always.
const UNCACHED_FS_TYPES: [&str; 11] =
    ["gpfs", "beegfs", "wekafs", "panfs", "pvfs2", "dvs", "zfs", "9p", "virtiofs", "fuse", "fuseblk"];
/// System directories, in which jobs keep no results.
const SYSTEM_DIRS: [&str; 6] = ["/proc", "/sys", "/dev", "/run", "/var/lib/lxcfs", "/var/lib/kubelet"];
const SHARED_MEMORY_DIR: &str = "/dev/shm";

#[derive(PartialEq, Eq, Default, Debug)]
pub struct UncountedMounts {
    /// Mount points of in-memory file systems, which are small enough to be searched.
    pub in_memory: Vec<PathBuf>,
    /// Whether there are other file systems on which Linux does not count writes; they are too large to search.
    pub has_others: bool,
}

impl UncountedMounts {
    /// Parses the content of /proc/self/mounts.
    #[must_use]
    pub fn parse(table: &[u8]) -> Self {
        let mut mounts = Self::default();
        for line in table.split(|byte| *byte == b'\n') {
            let fields: Vec<_> = line.split(|byte| *byte == b' ').collect();
            let [_, mount_point, kind, options, ..] = fields[..] else { continue };
            let mount_point = unescape_mount_path(mount_point);
            let is_of_system = SYSTEM_DIRS.iter().any(|dir| mount_point.starts_with(dir))
                && !mount_point.starts_with(SHARED_MEMORY_DIR);
            if is_of_system || !options.starts_with(b"rw") {
                continue;
            }
            let kind = String::from_utf8_lossy(kind);
            mounts.has_others |= UNCACHED_FS_TYPES.contains(&kind.split('.').next().unwrap_or_default());
            if IN_MEMORY_FS_TYPES.contains(&&*kind) && !mounts.in_memory.contains(&mount_point) {
                mounts.in_memory.push(mount_point);
            }
        }
        mounts
    }
}

/// Decodes the octal escapes that the mount table uses for white space and backslashes.
fn unescape_mount_path(field: &[u8]) -> PathBuf {
    let mut pieces = field.split(|byte| *byte == b'\\');
    let mut path = pieces.next().unwrap_or_default().to_vec();
    for (digits, rest) in pieces.filter_map(|piece| piece.split_at_checked(3)) {
        path.extend(u8::from_str_radix(&String::from_utf8_lossy(digits), 8));
        path.extend(rest);
    }
    OsString::from_vec(path).into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn system_and_read_only_mounts_are_ignored() {
        let table = "a / ext4 rw 0 0\na /home nfs4 rw 0 0\na /run tmpfs rw 0 0\na /dev/shm tmpfs rw,nosuid 0 0\n\
                     a /ram\\040disk tmpfs rw 0 0\na /run/user/7/gvfs fuse.gvfsd rw 0 0\na /apps gpfs ro 0 0\n";
        let in_memory = vec!["/dev/shm".into(), "/ram disk".into()];
        assert_eq!(
            UncountedMounts::parse(table.as_bytes()),
            UncountedMounts { in_memory, has_others: false }
        );
        for line in ["a /scratch gpfs rw 0 0", "a /far fuse.sshfs rw 0 0"] {
            assert!(UncountedMounts::parse(line.as_bytes()).has_others, "{line}");
        }
    }
}
