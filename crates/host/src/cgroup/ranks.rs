//! Control groups that confine a rank to its CPUs, memory and GPUs. A group is reused by later ranks with the same
//! limits, because creating one costs more than a launch.

use super::group::JobCgroup;
use super::parents::{CgroupParent, DEVICES_CONTROLLER, SUBTREE_CONTROL_FILE, locate_parent_cgroup};
use crate::abilities::{CPUSET_CONTROLLER, MEMORY_CONTROLLER};
use dc_model::{CpuSet, JobUuid};
use std::collections::VecDeque;
use std::ffi::CString;
use std::os::fd::AsFd;
use std::os::unix::ffi::OsStringExt;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::{fs, io};

/// The suffix of the name of a rank's control group.
pub(super) const RANK_GROUP_EXTENSION: &str = "rank";
/// The maximum number of idle rank control groups kept for reuse.
const IDLE_GROUPS_MAX: usize = 256;
/// The lowest memory limit set on a rank's control group; with less, the exec itself may fail.
const MEMORY_LIMIT_BYTES_MIN: u64 = 8 << 20;

#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct RankCgroupLimits {
    /// The allowed CPUs; empty means all.
    pub cpus: CpuSet,
    /// The memory limit; 0 means none.
    pub mem_bytes: u64,
    /// Character devices that cannot be opened, by major and minor number.
    pub denied_devices: Vec<(u32, u32)>,
}

/// The control group that confines one rank, with a directory in each hierarchy; removed when dropped.
#[derive(Default, Debug)]
pub struct RankCgroup {
    limits: RankCgroupLimits,
    dirs: Vec<PathBuf>,
    /// The files to which a process writes `0` to join the group.
    pub join_files: Vec<CString>,
    /// The files with the count of OOM kills, and with the memory in use.
    memory_files: Option<[PathBuf; 2]>,
    /// The error that prevented denying the rank access to other GPUs, though this process is root.
    pub devices_error: Option<nix::errno::Errno>,
}

/// The rank control groups of one starter.
#[derive(Debug)]
pub struct RankCgroupPool {
    parents: Vec<CgroupParent>,
    /// The memory controller's group that contains all rank groups, if they have a joint limit.
    common: Option<CgroupParent>,
    prefix: String,
    created_count: u64,
    idle: VecDeque<RankCgroup>,
}

impl RankCgroupPool {
    /// Creates an empty pool of a job's rank control groups below `parents`. `node_job_dir` is the job's directory on a
    /// node of a cluster.
    #[must_use]
    pub fn new(parents: Vec<CgroupParent>, job: JobUuid, node_job_dir: Option<&Path>) -> Self {
        Self {
            parents,
            common: None,
            prefix: rank_cgroup_name_prefix(job, node_job_dir),
            created_count: 0,
            idle: VecDeque::new(),
        }
    }

    #[must_use]
    pub fn is_v2(&self) -> bool {
        self.parents.iter().any(|parent| parent.is_v2)
    }

    /// Sets one memory limit for the sum of all rank control groups created later.
    pub fn set_joint_memory_limit(&mut self, mem_bytes: u64) -> io::Result<()> {
        let Some(parent) = self.parents.iter().find(|parent| parent.controllers.contains(&MEMORY_CONTROLLER))
        else {
            return Ok(());
        };
        let name = format!("{}{}", self.prefix, std::process::id());
        let (mut group, dir) = (RankCgroup::default(), parent.dir.join(&name));
        group.create_in_hierarchy(
            parent,
            &name,
            &RankCgroupLimits { mem_bytes, ..RankCgroupLimits::default() },
        )?;
        if parent.is_v2 {
            parent
                .controllers
                .iter()
                .try_for_each(|name| fs::write(dir.join(SUBTREE_CONTROL_FILE), format!("+{name}")))?;
        } else {
            // Always on from Linux 5.11, and fixed where a parent has it.
            let _ = fs::write(dir.join("memory.use_hierarchy"), "1");
        }
        // The joint group is removed by its prefix, after the groups in it.
        group.dirs.clear();
        self.common = Some(CgroupParent { dir, ..parent.clone() });
        Ok(())
    }

    /// Returns an idle group with these limits, or creates one.
    pub fn acquire(&mut self, limits: RankCgroupLimits) -> io::Result<RankCgroup> {
        let idle = self.idle.iter().rposition(|group| group.limits == limits);
        if let Some(group) = idle.and_then(|at| self.idle.remove(at)) {
            return Ok(group);
        }
        self.created_count += 1;
        let name =
            format!("{}{}-{}.{RANK_GROUP_EXTENSION}", self.prefix, std::process::id(), self.created_count);
        let mut group = RankCgroup::default();
        for parent in &self.parents {
            let common = self.common.as_ref().filter(|common| common.controllers == parent.controllers);
            group.create_in_hierarchy(common.unwrap_or(parent), &name, &limits)?;
        }
        group.limits = limits;
        Ok(group)
    }

    /// Keeps a rank's control group for reuse, unless the rank left an OOM kill or memory in use there, which would
    /// count against the next rank.
    pub fn release(&mut self, group: RankCgroup) {
        if group.limits.mem_bytes > 0
            && (group.was_oom_killed() || group.used_bytes() > group.limits.mem_bytes / 16)
        {
            return;
        }
        if self.idle.len() == IDLE_GROUPS_MAX {
            self.idle.pop_front();
        }
        self.idle.push_back(group);
    }

    /// Removes all groups, and kills what still runs in them.
    pub fn remove(mut self) {
        self.idle.clear();
        let _ = kill_groups_with_prefix(&self.parents, &self.prefix);
    }
}

impl RankCgroup {
    fn create_in_hierarchy(
        &mut self,
        parent: &CgroupParent,
        name: &str,
        limits: &RankCgroupLimits,
    ) -> io::Result<()> {
        let has = |controller| parent.controllers.contains(&controller);
        let cpus = has(CPUSET_CONTROLLER) && !limits.cpus.is_empty();
        let memory = has(MEMORY_CONTROLLER) && limits.mem_bytes > 0;
        let devices = has(DEVICES_CONTROLLER) && !limits.denied_devices.is_empty();
        // In version 2 the group also finds what is left of a rank.
        if !(cpus || memory || devices || parent.is_v2) {
            return Ok(());
        }
        let dir = parent.dir.join(name);
        fs::create_dir(&dir)?;
        self.dirs.push(dir.clone());
        let set = |file: &str, value: &str| fs::write(dir.join(file), value);
        // A new cpuset of version 1 is empty, also where it is only mounted together with another controller.
        if !parent.is_v2
            && let Ok(nodes) = fs::read_to_string(parent.dir.join("cpuset.mems"))
        {
            set("cpuset.mems", &nodes)?;
            if !cpus {
                set("cpuset.cpus", &fs::read_to_string(parent.dir.join("cpuset.cpus"))?)?;
            }
        }
        if cpus {
            set("cpuset.cpus", &limits.cpus.to_string())?;
        }
        if memory {
            let bytes = limits.mem_bytes.max(MEMORY_LIMIT_BYTES_MIN).to_string();
            set(if parent.is_v2 { "memory.max" } else { "memory.limit_in_bytes" }, &bytes)?;
            // Not every kernel accounts swap.
            let _ = if parent.is_v2 {
                set("memory.swap.max", "0")
            } else {
                set("memory.memsw.limit_in_bytes", &bytes)
            };
        }
        if has(MEMORY_CONTROLLER) {
            let files = if parent.is_v2 {
                ["memory.events", "memory.current"]
            } else {
                ["memory.oom_control", "memory.usage_in_bytes"]
            };
            self.memory_files = Some(files.map(|file| dir.join(file)));
        }
        for (major, minor) in limits.denied_devices.iter().filter(|_| devices) {
            set("devices.deny", &format!("c {major}:{minor} rwm"))?;
        }
        if parent.is_v2 && !limits.denied_devices.is_empty() && nix::unistd::geteuid().is_root() {
            self.devices_error =
                dc_exec::deny_devices(fs::File::open(&dir)?.as_fd(), &limits.denied_devices).err();
        }
        // A thread that moves itself by `tasks` does not stop the forks of the whole system.
        let entrance = dir.join(if parent.is_v2 { "cgroup.procs" } else { "tasks" });
        self.join_files.push(CString::new(entrance.into_os_string().into_vec())?);
        Ok(())
    }

    /// Whether the kernel has killed one of the group's processes for lack of memory.
    #[must_use]
    pub fn was_oom_killed(&self) -> bool {
        self.memory_files
            .as_ref()
            .and_then(|[kills, _]| read_oom_kill_count(kills))
            .is_some_and(|count| count > 0)
    }

    #[must_use]
    pub fn dirs(&self) -> &[PathBuf] {
        &self.dirs
    }

    fn used_bytes(&self) -> u64 {
        let text = self.memory_files.as_ref().and_then(|[_, used]| fs::read_to_string(used).ok());
        text.and_then(|text| text.trim().parse().ok()).unwrap_or(0)
    }
}

impl Drop for RankCgroup {
    fn drop(&mut self) {
        // A group whose processes are still dying is removed at the starter's end.
        self.dirs.iter().for_each(|dir| drop(fs::remove_dir(dir)));
    }
}

/// Reads the number of OOM kills from the line `oom_kill N` of a cgroup's memory file.
#[must_use]
pub fn read_oom_kill_count(path: &Path) -> Option<u64> {
    let text = fs::read_to_string(path).ok()?;
    text.lines().find_map(|line| line.strip_prefix("oom_kill ")?.trim().parse().ok())
}

/// Returns the name prefix of a starter's rank control groups. Two nodes on one host differ by the inode of the job's
/// directory.
fn rank_cgroup_name_prefix(job: JobUuid, node_job_dir: Option<&Path>) -> String {
    format!("dc-{job}-{}-", node_job_dir.and_then(|dir| fs::metadata(dir).ok()).map_or(0, |dir| dir.ino()))
}

/// Kills and removes the rank control groups that a dead starter left; returns how many processes were seen.
pub fn kill_leftover_cgroups(job: JobUuid, node_job_dir: Option<&Path>) -> io::Result<usize> {
    let parents: Vec<CgroupParent> = [CPUSET_CONTROLLER, MEMORY_CONTROLLER, DEVICES_CONTROLLER]
        .into_iter()
        .filter_map(locate_parent_cgroup)
        .collect();
    kill_groups_with_prefix(&parents, &rank_cgroup_name_prefix(job, node_job_dir))
}

fn kill_groups_with_prefix(parents: &[CgroupParent], prefix: &str) -> io::Result<usize> {
    let entries = parents.iter().flat_map(|parent| fs::read_dir(&parent.dir)).flatten().flatten();
    let own = entries.filter(|entry| entry.file_name().to_string_lossy().starts_with(prefix));
    own.map(|entry| kill_cgroup_tree(entry.path())).sum()
}

/// Kills a group and its subgroups, which a dcrun inside a rank may have left.
fn kill_cgroup_tree(dir: PathBuf) -> io::Result<usize> {
    let entries = fs::read_dir(&dir).into_iter().flatten().flatten();
    let below = entries.filter(|entry| entry.file_type().is_ok_and(|kind| kind.is_dir()));
    Ok(below.map(|entry| kill_cgroup_tree(entry.path())).sum::<io::Result<usize>>()?
        + JobCgroup::from_dir(dir).kill()?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn v2_rank_group_is_reused_while_clean() {
        let top = tempfile::tempdir().unwrap();
        let parent = CgroupParent {
            dir: top.path().to_owned(),
            is_v2: true,
            controllers: vec![CPUSET_CONTROLLER, MEMORY_CONTROLLER],
        };
        let mut groups = RankCgroupPool::new(vec![parent], JobUuid([1; 16]), None);
        let limits = RankCgroupLimits {
            cpus: CpuSet::from_iter(2..5),
            mem_bytes: 1 << 30,
            denied_devices: Vec::new(),
        };
        for (file, text, is_kept) in [
            ("memory.current", "4096\n", true),
            ("memory.current", "500000000\n", false),
            ("memory.events", "oom 1\noom_kill 1\n", false),
        ] {
            let group = groups.acquire(limits.clone()).unwrap();
            let dir = group.dirs[0].clone();
            let set = ["cpuset.cpus", "memory.max", "memory.swap.max"]
                .map(|file| fs::read_to_string(dir.join(file)).unwrap());
            assert_eq!(set, ["2-4", "1073741824", "0"]);
            fs::write(dir.join(file), text).unwrap();
            groups.release(group);
            assert_ne!(groups.acquire(RankCgroupLimits::default()).unwrap().dirs[0], dir);
            assert_eq!(groups.acquire(limits.clone()).unwrap().dirs[0] == dir, is_kept, "{text}");
        }
    }
}
