//! Reads a piece of a job's output file, in the same way for a node's dcd and for a command that sees the file itself.

use dc_model::cluster::data::{CHUNK_BYTES_MAX, FilePiece, SharedFileId};
use dc_sys::hash::hash64;
use nix::sys::statfs::{self, FsType, fstatfs};
use std::fs::File;
use std::io;
use std::os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt};
use std::path::Path;

const ZFS_MAGIC: FsType = FsType(0x2fc1_2fc1);
const XFS_MAGIC: FsType = FsType(0x5846_5342);
/// File systems that only one host mounts, though it may export them.
const HOST_FILE_SYSTEMS: [FsType; 7] = [
    statfs::BTRFS_SUPER_MAGIC,
    statfs::EXT4_SUPER_MAGIC,
    statfs::F2FS_SUPER_MAGIC,
    statfs::OVERLAYFS_SUPER_MAGIC,
    statfs::TMPFS_MAGIC,
    XFS_MAGIC,
    ZFS_MAGIC,
];

/// Opens a regular file for reading. A named pipe or a device is never opened, since that affects its other users.
pub fn open_regular(path: &Path) -> io::Result<File> {
    if !path.metadata()?.is_file() {
        return Err(io::Error::other("it is not a regular file"));
    }
    dc_sys::files::open_after_lease(|| {
        File::options().read(true).custom_flags(nix::libc::O_NONBLOCK | nix::libc::O_NOCTTY).open(path)
    })
}

/// Reads at most `limit` bytes, and at most [`CHUNK_BYTES_MAX`], from `offset`.
pub fn read_piece(file: &File, offset: u64, limit: u32) -> io::Result<FilePiece> {
    let stat = file.metadata()?;
    let wanted = stat.len().saturating_sub(offset).min(limit.into()).min(CHUNK_BYTES_MAX as u64);
    let mut bytes = vec![0; wanted as usize];
    if wanted > 0 {
        let count = file.read_at(&mut bytes, offset)?;
        bytes.truncate(count);
    }
    let mut disk = 0;
    if HOST_FILE_SYSTEMS.contains(&fstatfs(file)?.filesystem_type()) {
        // The file's time of birth tells equal hosts apart, and unlike the id of the boot is the same in containers.
        let boot = || std::fs::read_to_string("/proc/sys/kernel/random/boot_id").unwrap_or_default();
        let mark = stat.created().map_or_else(|_| boot(), |born| format!("{born:?}"));
        disk = hash64(format!("{} {mark}", stat.dev()).as_bytes()) | 1;
    }
    Ok(FilePiece { file: SharedFileId { inode: stat.ino(), disk }, file_bytes: stat.len(), bytes })
}

/// When a file was last written, in milliseconds since 1970.
pub fn change_time_ms(file: &File) -> io::Result<u64> {
    let since = file.metadata()?.modified()?.duration_since(std::time::UNIX_EPOCH).unwrap_or_default();
    Ok(u64::try_from(since.as_millis()).unwrap_or(u64::MAX))
}
