//! Suspends all descendants of the starter: by the freezer of cgroup v2, which they cannot notice, else by SIGSTOP.
//! The freezer of cgroup v1 is not used, because its processes do not die of SIGKILL.

use crate::attempt::signals::signal_descendant;
use dc_host::process::{activity, children};
use nix::libc::{SIGCONT, SIGSTOP};
use nix::unistd::{Pid, getpid};
use std::collections::HashSet;
use std::path::{Path, PathBuf};

/// Maximum number of passes over the process tree to stop processes that were forked meanwhile.
const STOP_PASSES_MAX: usize = 64;

#[derive(Debug, Default)]
pub struct RankFreezer {
    groups: Vec<PathBuf>,
    /// The processes that this freezer stopped. Those that were stopped before are left out, and stay stopped.
    stopped: HashSet<Pid>,
}

impl RankFreezer {
    /// Freezes a cgroup, which must not contain this process; returns whether that worked.
    pub fn freeze(&mut self, group: &Path) -> bool {
        let file = group.join("cgroup.freeze");
        std::fs::write(&file, "1").map(|()| self.groups.push(file)).is_ok()
    }

    /// Stops all descendants. Parents are stopped first and continued last, so that shells do not see their children
    /// stop.
    pub fn stop_descendants(&mut self) {
        self.stop_descendants_except(|_| false);
    }

    /// Stops the descendants from another thread than the event loop's. Those that run the starter's own program are
    /// spared, such as a rank before its exec: the loop may be waiting for them, and only the loop continues them.
    pub fn stop_other_programs(&mut self) {
        let program_of = |pid: Pid| std::fs::read_link(format!("/proc/{pid}/exe")).ok();
        let own_program = program_of(getpid());
        self.stop_descendants_except(|pid| own_program.is_some() && program_of(pid) == own_program);
    }

    fn stop_descendants_except(&mut self, is_spared: impl Fn(Pid) -> bool) {
        for _ in 0..STOP_PASSES_MAX {
            let count = self.stopped.len();
            for pid in children::descendants(getpid()) {
                if !activity::is_stopped(pid) && !is_spared(pid) && signal_descendant(pid, SIGSTOP) {
                    self.stopped.insert(pid);
                }
            }
            if self.stopped.len() == count {
                return;
            }
        }
    }

    pub fn thaw(&mut self) {
        for file in self.groups.drain(..) {
            // Fails if the group is gone.
            let _ = std::fs::write(file, "0");
        }
        let stopped = std::mem::take(&mut self.stopped);
        if !stopped.is_empty() {
            for pid in children::descendants(getpid()).into_iter().rev().filter(|pid| stopped.contains(pid)) {
                signal_descendant(pid, SIGCONT);
            }
        }
    }
}
