//! Control groups that confine a rank to its CPUs, memory and GPUs. A group is reused by later ranks with the same
//! limits, because creating one costs more than a launch.

use super::group::JobCgroup;
use super::parents::{CgroupParent, DEVICES_CONTROLLER, SUBTREE_CONTROL_FILE, locate_parent_cgroup};
use super::script::{ScriptCgroup, subgroups};
use crate::abilities::{CPUSET_CONTROLLER, MEMORY_CONTROLLER, PIDS_CONTROLLER};
use dc_exec::{SCRIPT_CGROUP_SUFFIX, set_memory_limit};
use dc_model::{CpuSet, JobUuid};
use dc_sys::oom::read_oom_kill_count;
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
/// How often a script's group is created at most, while other starters remove it for being empty.
const SCRIPT_GROUP_TRIES_MAX: usize = 8;

#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct RankCgroupLimits {
    /// The allowed CPUs; empty means all.
    pub cpus: CpuSet,
    /// The memory limit; 0 means none.
    pub mem_bytes: u64,
    /// The limit on processes and threads; 0 means none.
    pub processes: u64,
    /// Character devices that cannot be opened, by major and minor number.
    pub denied_devices: Vec<(u32, u32)>,
    pub has_gpus: bool,
    /// For a script, the group around its own.
    pub script: Option<ScriptCgroup>,
}

/// The control group that confines one rank, with a directory in each hierarchy; removed when dropped.
#[derive(Default, Debug)]
pub struct RankCgroup {
    limits: RankCgroupLimits,
    dirs: Vec<PathBuf>,
    /// Those of `dirs` that are in a script's group.
    dirs_in_script: Vec<PathBuf>,
    /// Whether the denied devices cannot be opened.
    pub denies_devices: bool,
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
    /// The name prefix of the scripts' groups that may contain groups of this pool.
    script_prefix: String,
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

            script_prefix: format!("dc-{job}."),
            prefix: rank_cgroup_name_prefix(job, node_job_dir),
            created_count: 0,
            idle: VecDeque::new(),
        }
    }

    #[must_use]
    pub fn is_v2(&self) -> bool {
        self.parents.iter().any(|parent| parent.is_v2)
    }

    /// Sets one memory limit for the sum of all rank control groups created later, within that of their script.
    pub fn set_joint_memory_limit(
        &mut self,
        mem_bytes: u64,
        script: Option<&ScriptCgroup>,
    ) -> io::Result<()> {
        let Some(parent) = self.parents.iter().find(|parent| parent.controllers.contains(&MEMORY_CONTROLLER))
        else {
            return Ok(());
        };
        let name = format!("{}{}", self.prefix, std::process::id());
        let create = |parent: &CgroupParent| create_inner_group(parent, &name, mem_bytes);
        // dc-exec starts a step's starter in the script's group already.
        let is_inside =
            |script: &ScriptCgroup| parent.dir.parent().is_some_and(|dir| dir.ends_with(&script.name));
        self.common = Some(match script.filter(|it| !is_inside(it)) {
            Some(script) => {
                self.script_prefix.clone_from(&script.name);
                create_in_script_group(parent, script, create)?
            }
            None => create(parent)?,
        });
        Ok(())
    }

    /// Returns an idle group with these limits, or creates one.
    pub fn acquire(&mut self, mut limits: RankCgroupLimits) -> io::Result<RankCgroup> {
        limits.script.take_if(|script| !self.parents.iter().any(|parent| script.is_needed_in(parent)));
        let idle = self.idle.iter().rposition(|group| group.limits == limits);
        if let Some(group) = idle.and_then(|at| self.idle.remove(at)) {
            // Another task may have had the script's group in between, with another limit.
            for (parent, script) in self.parents.iter().filter_map(|it| Some((it, limits.script.as_ref()?))) {
                if script.is_needed_in(parent) {
                    create_inner_group(parent, &script.name, script.mem_bytes)?;
                }
            }
            return Ok(group);
        }
        self.created_count += 1;
        let name =
            format!("{}{}-{}.{RANK_GROUP_EXTENSION}", self.prefix, std::process::id(), self.created_count);
        let mut group = RankCgroup::default();
        for parent in &self.parents {
            let common = self.common.as_ref().filter(|common| common.controllers == parent.controllers);
            match limits.script.as_ref().filter(|it| it.is_needed_in(parent)) {
                Some(script) => {
                    group.dirs_in_script.push(parent.dir.join(&script.name).join(&name));
                    create_in_script_group(parent, script, |it| {
                        group.create_in_hierarchy(it, &name, &limits)
                    })?;
                }
                None => group.create_in_hierarchy(common.unwrap_or(parent), &name, &limits)?,
            }
        }
        group.limits = limits;
        Ok(group)
    }

    /// Keeps a rank's control group for reuse, unless the rank left an OOM kill or memory in use there, which would
    /// count against the next rank. A group in a script's is not kept if the task had GPUs: the next may have others.
    pub fn release(&mut self, group: RankCgroup) {
        if !group.dirs_in_script.is_empty() && group.limits.has_gpus
            || group.limits.mem_bytes > 0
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
        let _ = kill_groups_with_prefix(&self.parents, &self.prefix, &self.script_prefix);
    }
}

/// Creates a group for further groups, unless it exists, and limits its memory unless `mem_bytes` is 0.
fn create_inner_group(parent: &CgroupParent, name: &str, mem_bytes: u64) -> io::Result<CgroupParent> {
    let dir = parent.dir.join(name);
    match fs::create_dir(&dir) {
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {}
        created => created.and_then(|()| inherit_cpuset(parent, &dir))?,
    }
    if mem_bytes > 0 && parent.controllers.contains(&MEMORY_CONTROLLER) {
        set_memory_limit(parent.is_v2, mem_bytes, |file, value| fs::write(dir.join(file), value))?;
    }
    if parent.is_v2 {
        parent
            .controllers
            .iter()
            .try_for_each(|name| fs::write(dir.join(SUBTREE_CONTROL_FILE), format!("+{name}")))?;
    } else {
        // Always on from Linux 5.11, and fixed where a parent has it.
        let _ = fs::write(dir.join("memory.use_hierarchy"), "1");
    }
    Ok(CgroupParent { dir, ..parent.clone() })
}

fn create_in_script_group<T>(
    parent: &CgroupParent,
    script: &ScriptCgroup,
    mut create: impl FnMut(&CgroupParent) -> io::Result<T>,
) -> io::Result<T> {
    let mut attempt = || create(&create_inner_group(parent, &script.name, script.mem_bytes)?);
    let first = attempt();
    first.or_else(|error| (1..SCRIPT_GROUP_TRIES_MAX).find_map(|_| attempt().ok()).ok_or(error))
}

/// A new cpuset of version 1 is empty, also where it is only mounted together with another controller.
fn inherit_cpuset(parent: &CgroupParent, dir: &Path) -> io::Result<()> {
    for file in ["cpuset.mems", "cpuset.cpus"].into_iter().filter(|_| !parent.is_v2) {
        let Ok(all) = fs::read(parent.dir.join(file)) else { break };
        fs::write(dir.join(file), all)?;
    }
    Ok(())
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
        let processes = has(PIDS_CONTROLLER) && limits.processes > 0;
        let dir = parent.dir.join(name);
        // In version 2 the group also finds what is left of a rank.
        if !(cpus || memory || devices || processes || parent.is_v2 || self.dirs_in_script.contains(&dir)) {
            return Ok(());
        }
        fs::create_dir(&dir)?;
        self.dirs.push(dir.clone());
        let set = |file: &str, value: &str| fs::write(dir.join(file), value);
        inherit_cpuset(parent, &dir)?;
        if cpus {
            set("cpuset.cpus", &limits.cpus.to_string())?;
        }
        if memory {
            set_memory_limit(parent.is_v2, limits.mem_bytes, set)?;
        }
        if processes {
            // The script's group also holds its steps.
            let file = if self.dirs_in_script.contains(&dir) { "../pids.max" } else { "pids.max" };
            set(file, &limits.processes.to_string())?;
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
            self.denies_devices = true;
        }
        if parent.is_v2 && !limits.denied_devices.is_empty() && nix::unistd::geteuid().is_root() {
            self.devices_error =
                dc_exec::deny_devices(fs::File::open(&dir)?.as_fd(), &limits.denied_devices).err();
            self.denies_devices |= self.devices_error.is_none();
        }
        // A thread that moves itself by `tasks` does not stop the forks of the whole system.
        let entrance = dir.join(if parent.is_v2 { "cgroup.procs" } else { "tasks" });
        self.join_files.push(CString::new(entrance.into_os_string().into_vec())?);
        Ok(())
    }

    /// Whether the kernel has killed one of the group's processes for lack of memory.
    #[must_use]
    pub fn was_oom_killed(&self) -> bool {
        self.oom_kills_file().and_then(read_oom_kill_count).is_some_and(|count| count > 0)
    }

    #[must_use]
    pub fn oom_kills_file(&self) -> Option<&Path> {
        self.memory_files.as_ref().map(|[kills, _]| kills.as_path())
    }

    /// The file with the group's memory by kind, if the group has the memory controller.
    #[must_use]
    pub fn memory_stat_file(&self) -> Option<PathBuf> {
        self.memory_files.as_ref().map(|[file, _]| file.with_file_name("memory.stat"))
    }

    #[must_use]
    pub fn dirs(&self) -> &[PathBuf] {
        &self.dirs
    }

    /// The memory in use; in a script's group with what its steps have left.
    fn used_bytes(&self) -> u64 {
        let text = self.memory_files.as_ref().and_then(|[_, used]| {
            let own = used.parent()?;
            let dir = if self.dirs_in_script.iter().any(|it| it == own) { own.parent()? } else { own };
            fs::read_to_string(dir.join(used.file_name()?)).ok()
        });
        text.and_then(|text| text.trim().parse().ok()).unwrap_or(0)
    }
}

impl Drop for RankCgroup {
    fn drop(&mut self) {
        // A group whose processes are still dying is removed at the starter's end.
        self.dirs.iter().for_each(|dir| drop(fs::remove_dir(dir)));
        self.dirs_in_script.iter().flat_map(|dir| dir.parent()).for_each(|dir| drop(fs::remove_dir(dir)));
    }
}

/// Returns the name prefix of a starter's rank control groups. Two nodes on one host differ by the inode of the job's
/// directory.
fn rank_cgroup_name_prefix(job: JobUuid, node_job_dir: Option<&Path>) -> String {
    format!("dc-{job}-{}-", node_job_dir.and_then(|dir| fs::metadata(dir).ok()).map_or(0, |dir| dir.ino()))
}

/// Kills and removes the rank control groups that a dead starter left; returns how many processes were seen.
pub fn kill_leftover_cgroups(job: JobUuid, node_job_dir: Option<&Path>) -> io::Result<usize> {
    let parents: Vec<CgroupParent> =
        [CPUSET_CONTROLLER, MEMORY_CONTROLLER, DEVICES_CONTROLLER, PIDS_CONTROLLER]
            .into_iter()
            .filter_map(locate_parent_cgroup)
            .collect();
    kill_groups_with_prefix(&parents, &rank_cgroup_name_prefix(job, node_job_dir), "dc-")
}

/// Also looks into the scripts' groups with `script_prefix`, and removes those that are empty then.
fn kill_groups_with_prefix(parents: &[CgroupParent], prefix: &str, script_prefix: &str) -> io::Result<usize> {
    let scripts: Vec<_> =
        parents.iter().flat_map(|it| subgroups(&it.dir, script_prefix, SCRIPT_CGROUP_SUFFIX)).collect();
    let dirs = parents.iter().map(|parent| &parent.dir).chain(&scripts);
    let seen = dirs.flat_map(|dir| subgroups(dir, prefix, "")).map(kill_cgroup_tree).sum();
    scripts.iter().for_each(|dir| drop(fs::remove_dir(dir)));
    seen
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
            ..RankCgroupLimits::default()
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
