//! Control groups that confine a rank to its CPUs, memory and GPUs. A group is reused by later ranks with the same
//! limits, because creating one costs more than a launch.

use super::group::Group;
use super::homes::{DEVICES, ENABLED, Home, locate};
use crate::abilities::{CPUSET, MEMORY};
use dc_model::{CpuSet, JobUuid};
use std::collections::VecDeque;
use std::ffi::CString;
use std::os::fd::AsFd;
use std::os::unix::ffi::OsStringExt;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::{fs, io};

/// The suffix of a rank group's name.
pub(super) const EXTENSION: &str = "rank";
/// The most idle groups kept for reuse.
const IDLE_MAX: usize = 256;
/// The lowest memory limit; with less, the exec itself may fail.
const MEMORY_BYTES_MIN: u64 = 8 << 20;

#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Limits {
    /// The allowed CPUs; empty means all.
    pub cpus: CpuSet,
    /// The memory limit; 0 means none.
    pub mem_bytes: u64,
    /// Character devices that cannot be opened, by major and minor number.
    pub denied: Vec<(u32, u32)>,
}

/// A rank's group in each hierarchy; removed when it is dropped.
#[derive(Default, Debug)]
pub struct RankGroup {
    limits: Limits,
    dirs: Vec<PathBuf>,
    /// The files to which a process writes 0 to enter.
    pub entrances: Vec<CString>,
    /// The files with the count of OOM kills, and with the memory in use.
    memory_files: Option<[PathBuf; 2]>,
    /// Why other GPUs could not be denied, though this process is root.
    pub devices_error: Option<nix::errno::Errno>,
}

/// The rank control groups of one starter.
#[derive(Debug)]
pub struct RankGroups {
    homes: Vec<Home>,
    /// The memory controller's group that contains all rank groups, if they have a joint limit.
    common: Option<Home>,
    prefix: String,
    made: u64,
    idle: VecDeque<RankGroup>,
}

impl RankGroups {
    /// `node_job_dir` is the job's directory on a node of a cluster.
    #[must_use]
    pub fn new(homes: Vec<Home>, job: JobUuid, served: Option<&Path>) -> Self {
        Self { homes, common: None, prefix: prefix(job, served), made: 0, idle: VecDeque::new() }
    }

    #[must_use]
    pub fn is_v2(&self) -> bool {
        self.homes.iter().any(|home| home.is_v2)
    }

    /// Limits the memory of all later groups together.
    pub fn limit_all(&mut self, mem_bytes: u64) -> io::Result<()> {
        let Some(home) = self.homes.iter().find(|home| home.controllers.contains(&MEMORY)) else {
            return Ok(());
        };
        let name = format!("{}{}", self.prefix, std::process::id());
        let (mut group, dir) = (RankGroup::default(), home.dir.join(&name));
        group.add(home, &name, &Limits { mem_bytes, ..Limits::default() })?;
        if home.is_v2 {
            home.controllers.iter().try_for_each(|name| fs::write(dir.join(ENABLED), format!("+{name}")))?;
        } else {
            // Always on from Linux 5.11, and fixed where a parent has it.
            let _ = fs::write(dir.join("memory.use_hierarchy"), "1");
        }
        // The joint group is removed by its prefix, after the groups in it.
        group.dirs.clear();
        self.common = Some(Home { dir, ..home.clone() });
        Ok(())
    }

    /// Returns an idle group with these limits, or creates one.
    pub fn take(&mut self, limits: Limits) -> io::Result<RankGroup> {
        let idle = self.idle.iter().rposition(|group| group.limits == limits);
        if let Some(group) = idle.and_then(|at| self.idle.remove(at)) {
            return Ok(group);
        }
        self.made += 1;
        let name = format!("{}{}-{}.{EXTENSION}", self.prefix, std::process::id(), self.made);
        let mut group = RankGroup::default();
        for home in &self.homes {
            let common = self.common.as_ref().filter(|common| common.controllers == home.controllers);
            group.add(common.unwrap_or(home), &name, &limits)?;
        }
        group.limits = limits;
        Ok(group)
    }

    /// Keeps a group for the next rank, unless the last one has left something that would count against it.
    pub fn give_back(&mut self, group: RankGroup) {
        if group.limits.mem_bytes > 0
            && (group.has_run_out() || group.used_bytes() > group.limits.mem_bytes / 16)
        {
            return;
        }
        if self.idle.len() == IDLE_MAX {
            self.idle.pop_front();
        }
        self.idle.push_back(group);
    }

    /// Removes all groups, and kills what still runs in them.
    pub fn remove(mut self) {
        self.idle.clear();
        let _ = kill_in(&self.homes, &self.prefix);
    }
}

impl RankGroup {
    fn add(&mut self, home: &Home, name: &str, limits: &Limits) -> io::Result<()> {
        let has = |controller| home.controllers.contains(&controller);
        let cpus = has(CPUSET) && !limits.cpus.is_empty();
        let memory = has(MEMORY) && limits.mem_bytes > 0;
        let devices = has(DEVICES) && !limits.denied.is_empty();
        // In version 2 the group also finds what is left of a rank.
        if !(cpus || memory || devices || home.is_v2) {
            return Ok(());
        }
        let dir = home.dir.join(name);
        fs::create_dir(&dir)?;
        self.dirs.push(dir.clone());
        let set = |file: &str, value: &str| fs::write(dir.join(file), value);
        // A new cpuset of version 1 is empty, also where it is only mounted together with another controller.
        if !home.is_v2
            && let Ok(nodes) = fs::read_to_string(home.dir.join("cpuset.mems"))
        {
            set("cpuset.mems", &nodes)?;
            if !cpus {
                set("cpuset.cpus", &fs::read_to_string(home.dir.join("cpuset.cpus"))?)?;
            }
        }
        if cpus {
            set("cpuset.cpus", &limits.cpus.to_string())?;
        }
        if memory {
            let bytes = limits.mem_bytes.max(MEMORY_BYTES_MIN).to_string();
            set(if home.is_v2 { "memory.max" } else { "memory.limit_in_bytes" }, &bytes)?;
            // Not every kernel accounts swap.
            let _ = if home.is_v2 {
                set("memory.swap.max", "0")
            } else {
                set("memory.memsw.limit_in_bytes", &bytes)
            };
        }
        if has(MEMORY) {
            let files = if home.is_v2 {
                ["memory.events", "memory.current"]
            } else {
                ["memory.oom_control", "memory.usage_in_bytes"]
            };
            self.memory_files = Some(files.map(|file| dir.join(file)));
        }
        for (major, minor) in limits.denied.iter().filter(|_| devices) {
            set("devices.deny", &format!("c {major}:{minor} rwm"))?;
        }
        if home.is_v2 && !limits.denied.is_empty() && nix::unistd::geteuid().is_root() {
            self.devices_error = dc_exec::deny_devices(fs::File::open(&dir)?.as_fd(), &limits.denied).err();
        }
        // A thread that moves itself by `tasks` does not stop the forks of the whole system.
        let entrance = dir.join(if home.is_v2 { "cgroup.procs" } else { "tasks" });
        self.entrances.push(CString::new(entrance.into_os_string().into_vec())?);
        Ok(())
    }

    /// Whether the kernel has killed one of the group's processes for lack of memory.
    #[must_use]
    pub fn has_run_out(&self) -> bool {
        self.memory_files.as_ref().and_then(|[kills, _]| oom_kills(kills)).is_some_and(|count| count > 0)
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

impl Drop for RankGroup {
    fn drop(&mut self) {
        // A group whose processes are still dying is removed at the starter's end.
        self.dirs.iter().for_each(|dir| drop(fs::remove_dir(dir)));
    }
}

/// Reads the line `oom_kill N` of a file.
#[must_use]
pub fn oom_kills(path: &Path) -> Option<u64> {
    let text = fs::read_to_string(path).ok()?;
    text.lines().find_map(|line| line.strip_prefix("oom_kill ")?.trim().parse().ok())
}

/// The name prefix of a starter's groups. Two nodes on one host differ by the inode of the job's directory.
fn prefix(job: JobUuid, served: Option<&Path>) -> String {
    format!("dc-{job}-{}-", served.and_then(|dir| fs::metadata(dir).ok()).map_or(0, |dir| dir.ino()))
}

/// Kills and removes the groups of a dead starter; returns how many processes were seen.
pub fn kill_left(job: JobUuid, served: Option<&Path>) -> io::Result<usize> {
    let homes: Vec<Home> = [CPUSET, MEMORY, DEVICES].into_iter().filter_map(locate).collect();
    kill_in(&homes, &prefix(job, served))
}

fn kill_in(homes: &[Home], prefix: &str) -> io::Result<usize> {
    let entries = homes.iter().flat_map(|home| fs::read_dir(&home.dir)).flatten().flatten();
    let own = entries.filter(|entry| entry.file_name().to_string_lossy().starts_with(prefix));
    own.map(|entry| kill_tree(entry.path())).sum()
}

/// Kills a group and its subgroups, which a dcrun inside a rank may have left.
fn kill_tree(dir: PathBuf) -> io::Result<usize> {
    let entries = fs::read_dir(&dir).into_iter().flatten().flatten();
    let below = entries.filter(|entry| entry.file_type().is_ok_and(|kind| kind.is_dir()));
    Ok(below.map(|entry| kill_tree(entry.path())).sum::<io::Result<usize>>()? + Group::at(dir).kill()?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_group_of_version_2_is_used_again_while_it_is_clean() {
        let top = tempfile::tempdir().unwrap();
        let home = Home { dir: top.path().to_owned(), is_v2: true, controllers: vec![CPUSET, MEMORY] };
        let mut groups = RankGroups::new(vec![home], JobUuid([1; 16]), None);
        let limits = Limits { cpus: CpuSet::from_iter(2..5), mem_bytes: 1 << 30, denied: Vec::new() };
        for (file, text, is_kept) in [
            ("memory.current", "4096\n", true),
            ("memory.current", "500000000\n", false),
            ("memory.events", "oom 1\noom_kill 1\n", false),
        ] {
            let group = groups.take(limits.clone()).unwrap();
            let dir = group.dirs[0].clone();
            let set = ["cpuset.cpus", "memory.max", "memory.swap.max"]
                .map(|file| fs::read_to_string(dir.join(file)).unwrap());
            assert_eq!(set, ["2-4", "1073741824", "0"]);
            fs::write(dir.join(file), text).unwrap();
            groups.give_back(group);
            assert_ne!(groups.take(Limits::default()).unwrap().dirs[0], dir);
            assert_eq!(groups.take(limits.clone()).unwrap().dirs[0] == dir, is_kept, "{text}");
        }
    }
}
