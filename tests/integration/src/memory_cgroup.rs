//! A control group with a small memory limit, created and removed by a test; needs root.

use std::fs;
use std::path::{Path, PathBuf};

const CGROUP_ROOTS: [(&str, &str, &str); 3] = [
    ("/sys/fs/cgroup", "memory.max", "memory.swap.max"),
    ("/sys/fs/cgroup/unified", "memory.max", "memory.swap.max"),
    ("/sys/fs/cgroup/memory", "memory.limit_in_bytes", "memory.memsw.limit_in_bytes"),
];

pub struct MemoryCgroup {
    path: PathBuf,
}

impl MemoryCgroup {
    /// Creates a cgroup with this memory limit. The error explains why that is impossible here.
    pub fn new(name: &str, bytes: u64) -> Result<Self, String> {
        if !nix::unistd::geteuid().is_root() {
            return Err("needs root, to make a control group".to_owned());
        }
        for (top, limit, swap) in CGROUP_ROOTS {
            let path = Path::new(top).join(format!("dc-test-{}-{name}", std::process::id()));
            if fs::create_dir(&path).is_err() {
                continue;
            }
            let group = Self { path };
            // On a system with both cgroup versions, the root may be a plain directory.
            if !group.path.join(limit).exists() {
                continue;
            }
            // Not every kernel accounts swap.
            let limited = fs::write(group.path.join(limit), bytes.to_string()).is_ok();
            let _ = fs::write(
                group.path.join(swap),
                if limit == "memory.max" { "0".to_owned() } else { bytes.to_string() },
            );
            if limited {
                return Ok(group);
            }
        }
        Err("no control group for memory can be made here".to_owned())
    }

    /// Path of `cgroup.procs`, to which a process writes its pid to enter the cgroup.
    #[must_use]
    pub fn procs_file(&self) -> PathBuf {
        self.path.join("cgroup.procs")
    }
}

impl Drop for MemoryCgroup {
    fn drop(&mut self) {
        crate::wait::within(crate::wait::DEADLINE, || fs::remove_dir(&self.path).ok());
    }
}
