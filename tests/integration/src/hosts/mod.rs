//! Virtual hosts on one machine. Each has its own network, host name, mounts, processes, shared memory and cgroups, and
//! is connected to a network that can be partitioned. Needs root on a plain Debian. The machine's own namespaces are
//! not changed.
//!
//! A host is a process tree: the *holder*, a child of the test outside of all namespaces; *init*, process 1
//! inside; and the test's commands, started by init. The holder ends the host when the test is gone, however
//! it ended.

mod cgroups;
mod command;
pub mod delay;
pub mod echo;
mod holder;
mod host;
mod init;
mod inspect;
pub mod lossy_proxy;
mod mounts;
mod net;
pub mod remote_shell;
mod reports;
mod spec;

pub use command::{HostCommand, HostOutput, HostProcess};
pub use holder::run_holder;
pub use host::{HostOptions, VirtualHost};
pub use init::init;
pub use inspect::{cpu_affinity, find_cpu_overlap};
pub use net::VirtualNetwork;
pub use spec::HostSpec;

/// Returns the reason why virtual hosts cannot be created here, or `None` if they can.
#[must_use]
pub fn missing_prerequisite() -> Option<String> {
    if !nix::unistd::geteuid().is_root() {
        return Some("needs root, to make hosts in namespaces".to_owned());
    }
    let is_installed = |name: &str| {
        std::env::var_os("PATH")
            .is_some_and(|path| std::env::split_paths(&path).any(|dir| dir.join(name).exists()))
    };
    for (name, package) in [("ip", "iproute2"), ("nsenter", "util-linux"), ("unshare", "util-linux")] {
        if !is_installed(name) {
            return Some(format!("needs {name} (Debian package {package})"));
        }
    }
    let tried = std::process::Command::new("unshare").args(["-npmiuf", "--mount-proc", "true"]).output();
    match tried {
        Ok(output) if output.status.success() => None,
        Ok(output) => {
            let stderr = String::from_utf8_lossy(&output.stderr).trim().to_owned();
            Some(format!("may not make namespaces: {stderr}"))
        }
        Err(error) => Some(format!("unshare: {error}")),
    }
}
