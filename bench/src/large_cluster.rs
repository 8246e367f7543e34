//! A scheduler with hundreds of real dcd on this machine, each with one core.
//!
//! Starters detach from their dcd. While the cluster exists this process adopts them, so that it can count their
//! CPU time and end them all. Only one such cluster may exist at a time.

use crate::daemon::BenchCluster;
use crate::error::BenchError;
use crate::{BenchSettings, machine, usage};
use dc_host::process::children::children_of;
use nix::sys::prctl::set_child_subreaper;
use nix::sys::resource::{Resource, getrlimit};
use nix::sys::wait::{WaitPidFlag, WaitStatus, waitpid};
use nix::unistd::Pid;
use std::collections::BTreeSet;
use std::fs::{self, File};
use std::path::PathBuf;
use std::process::Stdio;
use std::time::{Duration, Instant};

pub const DEADLINE: Duration = Duration::from_secs(900);
/// Long enough for nodes that compete with a thousand MPI ranks for a few real cores.
const LEASE_S: u32 = 600;
const POLL_INTERVAL: Duration = Duration::from_millis(20);

// What a dcd, a starter and a small MPI rank need together.
const NODE_MB: u64 = 14;
const NODE_THREADS: u64 = 24;
/// The scheduler and dcrun each have a few connections for a node.
const NODE_DESCRIPTORS: u64 = 4;
const SCHEDULER_MB: u64 = 1000;
const SPARE_DESCRIPTORS: u64 = 256;

/// Fails if this machine is too small for so many nodes.
pub fn check_room(nodes: u32) -> Result<(), BenchError> {
    let count = u64::from(nodes);
    // The programs raise their soft limit themselves.
    let (_, descriptors) = getrlimit(Resource::RLIMIT_NOFILE).map_err(BenchError::os("getrlimit"))?;
    let needs = [
        ("MB of memory", count * NODE_MB + SCHEDULER_MB, machine::available_mb()?),
        ("open files (ulimit -Hn)", count * NODE_DESCRIPTORS + SPARE_DESCRIPTORS, descriptors),
        ("threads (ulimit -u, kernel.pid_max)", count * NODE_THREADS, machine::threads_max()?),
    ];
    for (what, needed, available) in needs {
        if needed > available {
            return Err(BenchError::NoRoom { nodes, what, needed, available });
        }
    }
    Ok(())
}

/// Polls until `is_done` returns true.
pub fn wait_until(
    what: &'static str,
    mut is_done: impl FnMut() -> Result<bool, BenchError>,
) -> Result<(), BenchError> {
    let started_at = Instant::now();
    while !is_done()? {
        if started_at.elapsed() > DEADLINE {
            return Err(BenchError::TimedOut { what, seconds: DEADLINE.as_secs() });
        }
        std::thread::sleep(POLL_INTERVAL);
    }
    Ok(())
}

fn own_children() -> Result<Vec<Pid>, BenchError> {
    children_of(Pid::this()).map_err(BenchError::io("read", "/proc".as_ref()))
}

/// Reaps a child if it has ended, and returns whether it has.
fn try_reap(child: Pid) -> Result<bool, BenchError> {
    let status = waitpid(child, Some(WaitPidFlag::WNOHANG)).map_err(BenchError::os("waitpid"))?;
    Ok(status != WaitStatus::StillAlive)
}

pub struct LargeCluster {
    /// The scheduler, the configuration and the commands.
    pub head: BenchCluster,
    nodes: BTreeSet<Pid>,
    /// Children of this process that are older than the cluster.
    unrelated: Vec<Pid>,
    /// The log that all dcd append to.
    log: PathBuf,
}

impl LargeCluster {
    /// Starts all nodes at once. Returns the cluster, and the time until the last node had registered.
    pub fn start(settings: &BenchSettings, nodes: u32) -> Result<(Self, Duration), BenchError> {
        check_room(nodes)?;
        let unrelated = own_children()?;
        let head = BenchCluster::start(settings, 0, 1, LEASE_S)?;
        let log = head.dir().join("nodes.log");
        let mut this = Self { head, nodes: BTreeSet::new(), unrelated, log };
        set_child_subreaper(true).map_err(BenchError::os("prctl"))?;

        let started_at = Instant::now();
        for number in 0..nodes {
            this.spawn_node(number)?;
        }
        this.wait_for_registrations()?;
        Ok((this, started_at.elapsed()))
    }

    fn spawn_node(&mut self, number: u32) -> Result<(), BenchError> {
        let log = File::options().create(true).append(true).open(&self.log);
        let log = log.map_err(BenchError::io("open", &self.log))?;
        let mut command = self.head.daemon_command("dcd")?;
        command.args(["run", "--name", &format!("n{number}")]);
        command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(log);
        let child = command.spawn().map_err(BenchError::io("start", "dcd".as_ref()))?;
        self.nodes.insert(Pid::from_raw(child.id() as i32));
        Ok(())
    }

    pub fn node_count(&self) -> usize {
        self.nodes.len()
    }

    /// Reads the nodes' log, because queries would slow the scheduler down.
    fn wait_for_registrations(&self) -> Result<(), BenchError> {
        wait_until("the registration of all nodes", || {
            let log = fs::read_to_string(&self.log).map_err(BenchError::io("read", &self.log))?;
            for node in &self.nodes {
                if try_reap(*node)? {
                    let words = log.lines().rfind(|line| !line.contains(" INFO ")).unwrap_or("none");
                    return Err(BenchError::Failed {
                        program: "dcd".to_owned(),
                        how: "has ended".to_owned(),
                        words: words.to_owned(),
                    });
                }
            }
            // A node that registers twice repeats its line, apart from the time.
            let lines = log.lines().filter_map(|line| line.split_once(" registered epoch="));
            let registered: BTreeSet<&str> = lines.map(|(_, details)| details).collect();
            Ok(registered.len() >= self.nodes.len())
        })
    }

    /// Kills and starts the scheduler. Returns the times until it listens, and until all nodes are back.
    pub fn restart_scheduler(&mut self) -> Result<(Duration, Duration), BenchError> {
        fs::write(&self.log, "").map_err(BenchError::io("empty", &self.log))?;
        let killed_at = Instant::now();
        self.head.start_scheduler()?;
        let until_listening = killed_at.elapsed();
        self.wait_for_registrations()?;
        Ok((until_listening, killed_at.elapsed()))
    }

    /// Waits for the end of all starters, which adds their CPU time to that of this process's children.
    pub fn reap_starters(&self) -> Result<(), BenchError> {
        let others = self.children_outside_nodes();
        wait_until("the end of all starters", || {
            let mut starters = own_children()?;
            starters.retain(|child| !self.nodes.contains(child) && !others.contains(child));
            for starter in &starters {
                try_reap(*starter)?;
            }
            Ok(starters.is_empty())
        })
    }

    pub fn scheduler_cpu(&self) -> Result<Duration, BenchError> {
        self.head.scheduler_pid().into_iter().map(usage::cpu_with_children).sum()
    }

    /// The CPU time of all dcd, without their starters.
    pub fn dcd_cpu(&self) -> Result<Duration, BenchError> {
        self.nodes.iter().copied().map(usage::cpu_with_children).sum()
    }

    fn children_outside_nodes(&self) -> Vec<Pid> {
        let mut children = self.unrelated.clone();
        children.extend(self.head.scheduler_pid());
        children
    }
}

impl Drop for LargeCluster {
    fn drop(&mut self) {
        if let Err(error) = dc_host::sweep::kill_descendants(&self.children_outside_nodes()) {
            eprintln!("dc-bench: cannot end all processes of the nodes: {error}");
        }
        let _ = set_child_subreaper(false);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn too_many_nodes_are_refused() {
        assert!(matches!(check_room(u32::MAX), Err(BenchError::NoRoom { .. })));
    }
}
