//! Finds out a directory's file system, and whether files can be written there safely.

use super::{FileSystemSpace, SpoolDiskFacts};
use dc_sys::files::OpenDir;
use nix::sys::statfs::statfs;
use nix::sys::statvfs::statvfs;
use std::path::Path;
use std::process::Command;

/// File systems by their statfs(2) number: name, shared with other hosts, in memory.
const FILE_SYSTEMS: [(u32, &str, bool, bool); 18] = [
    (0xef53, "ext4", false, false),
    (0x5846_5342, "xfs", false, false),
    (0x9123_683e, "btrfs", false, false),
    (0x2fc1_2fc1, "zfs", false, false),
    (0xf2f5_2010, "f2fs", false, false),
    (0x794c_7630, "overlayfs", false, false),
    (0x0102_1994, "tmpfs", false, true),
    (0x8584_58f6, "ramfs", false, true),
    (0x6969, "nfs", true, false),
    (0xff53_4d42, "cifs", true, false),
    (0xfe53_4d42, "smb", true, false),
    (0x0bd0_0bd0, "lustre", true, false),
    (0x4750_4653, "gpfs", true, false),
    (0x00c3_6400, "ceph", true, false),
    (0x1983_0326, "beegfs", true, false),
    (0x5346_414f, "afs", true, false),
    (0x0102_1997, "9p", true, false),
    (0x6573_5546, "fuse", true, false),
];

/// Examines the file system of the spool directory, or of its nearest existing parent.
pub(super) fn probe_spool_disk(path: &Path, exec: Option<&Path>) -> SpoolDiskFacts {
    let probed_dir = path.ancestors().find(|dir| dir.is_dir()).unwrap_or(Path::new("/")).to_owned();
    let number = statfs(&probed_dir).ok().map(|stat| stat.filesystem_type().0 as u32);
    let known = number.and_then(|number| FILE_SYSTEMS.iter().find(|kind| kind.0 == number));
    let kind = match (known, number) {
        (Some((_, name, ..)), _) => (*name).to_owned(),
        (None, Some(number)) => format!("a file system of the kind {number:#x}"),
        (None, None) => "a file system that cannot be looked at".to_owned(),
    };
    SpoolDiskFacts {
        path: path.to_owned(),
        kind,
        is_network: known.is_some_and(|kind| kind.2),
        is_memory: known.is_some_and(|kind| kind.3),
        space: file_system_space(&probed_dir),
        write_test: exec.map_or_else(|| test_durable_write(&probed_dir), run_exec_check),
        exec: exec.map(Path::to_owned),
        probed_dir,
    }
}

/// Size and free space of a file system.
pub(super) fn file_system_space(path: &Path) -> Option<FileSystemSpace> {
    let stat = statvfs(path).ok()?;
    let bytes = |blocks: u64| blocks.saturating_mul(stat.fragment_size());
    Some(FileSystemSpace { total_bytes: bytes(stat.blocks()), free_bytes: bytes(stat.blocks_available()) })
}

/// Runs dc-exec's own check of its configuration, permissions and directories.
fn run_exec_check(exec: &Path) -> Result<(), String> {
    let ended = Command::new(exec).arg("check").output().map_err(|error| error.to_string())?;
    let stderr = String::from_utf8_lossy(&ended.stderr);
    if ended.status.success() { Ok(()) } else { Err(stderr.lines().last().unwrap_or("no answer").to_owned()) }
}

/// Writes, commits and removes a test file.
fn test_durable_write(dir: &Path) -> Result<(), String> {
    let name = format!("dc-doctor-{}", std::process::id());
    let steps = || {
        let dir = OpenDir::open(dir)?;
        let mut file = dir.new_file(0o600)?;
        file.append(b"dcd doctor\n")?;
        let committed = file.commit_noreplace(&name);
        let removed = dir.remove(&name);
        committed.and(removed.map(|_| ()))
    };
    steps().map_err(|error: dc_sys::files::FileError| error.to_string())
}
