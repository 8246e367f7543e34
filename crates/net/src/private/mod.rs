//! The start of a private cluster: a scheduler and nodes that last as long as a Slurm allocation or one dcrun.
//!
//! The scheduler starts `dcd ephemeral` on each host through an agent (srun, ssh, PBS) and sends it a
//! [`NodeBootMessage`]. The node answers with a [`NodeBootReport`] only if something is wrong; otherwise the scheduler
//! sees it register.

mod boot;
mod dir;
pub mod discovery;
mod reach;
mod tunnel;

pub use boot::{
    NodeBootError, NodeBootIdentity, NodeBootMessage, NodeBootReport, NodeLaunchOrigin, SIGTERM_DRAIN_REASON,
    digest_of_variable,
};
pub use dir::{PrivateDaemonDir, PrivateDaemonDirError, write_secret};
pub use reach::{connect_to_any, host_name, local_host_addresses};
pub use tunnel::{AllowedTunnelPorts, StdioTunnel, TunnelSide};

use std::path::PathBuf;

/// Returns the path of one of dc's programs: the one beside this executable, else just its name, to be found on PATH.
#[must_use]
pub fn find_dc_program(name: &str) -> PathBuf {
    let beside = std::env::current_exe().map(|own| own.with_file_name(name));
    beside.ok().filter(|path| path.is_file()).unwrap_or_else(|| name.into())
}

/// Runs `work` in a thread that is never joined.
pub fn spawn_detached(name: &str, work: impl FnOnce() + Send + 'static) -> std::io::Result<()> {
    std::thread::Builder::new().name(name.to_owned()).spawn(work).map(drop)
}
