//! Standard input, output and error of ranks.

mod copy;
pub(super) mod drains;
pub(super) mod file_lock;
pub(super) mod files;
pub mod label;
pub(super) mod lines;
pub mod long_lines;
pub mod old_output;
pub(super) mod output_socket;
pub(super) mod pipes;
mod private_dirs;
pub mod pty;
pub(super) mod rank_io;
pub(super) mod setup;
pub(super) mod shared_file;
pub(super) mod stdin_feeds;
