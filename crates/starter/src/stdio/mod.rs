//! The files and terminals to which the standard streams of ranks lead. `rank_io` carries the bytes.

pub(super) mod file_lock;
pub(super) mod files;
pub mod label;
pub mod long_lines;
pub mod old_output;
mod private_dirs;
pub mod pty;
pub(super) mod shared_file;
