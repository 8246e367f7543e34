//! Describes a lock on a whole file to fcntl(2).

use nix::libc;

#[must_use]
pub fn whole_file_lock(kind: libc::c_int) -> libc::flock {
    libc::flock { l_type: kind as i16, l_whence: libc::SEEK_SET as i16, l_start: 0, l_len: 0, l_pid: 0 }
}
