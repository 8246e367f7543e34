//! A control group for all processes of a starter: they stay in it even if they leave their parents, session
//! and environment. Named after the job, so that a resume finds it when both dcrun and the starter are dead.

use super::own::{CgroupVersion, own_cgroup_dir};
use crate::process::exiting::only_closes_files;
use crate::process::syscalls::PidFd;
use dc_model::JobUuid;
use nix::errno::Errno;
use nix::unistd::Pid;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};
use std::{fs, io};

/// The environment variable that says when a starter puts its processes in a control group: 0 means never, 1 from the
/// start; otherwise after a delay.
pub const CGROUP_VARIABLE: &str = "DC_CGROUP";

/// The cgroup hierarchies in which a job's control group can be created, in order of preference.
const JOB_CGROUP_HIERARCHIES: [CgroupVersion<'static>; 2] = [CgroupVersion::V2, CgroupVersion::V1("freezer")];
/// The maximum number of cgroup directories visited when looking for a job's control groups.
const SEARCHED_GROUPS_MAX: usize = 50_000;
/// How long killing a control group's processes goes on while none of them ends.
const KILL_STALL_TIMEOUT: Duration = Duration::from_secs(2);
const RESCAN_INTERVAL_MS: u16 = 10;

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct JobCgroup {
    dir: PathBuf,
}

impl JobCgroup {
    /// Creates a job's group below this process's own group, if permitted. This process does not enter it.
    #[must_use]
    pub fn create(job: JobUuid) -> Option<Self> {
        Self::create_named(&job_cgroup_name(job))
    }

    /// Like [`JobCgroup::create`], for a single starter: if two nodes share a host, each has its own group.
    #[must_use]
    pub fn create_for_starter(job: JobUuid, starter: u64) -> Option<Self> {
        Self::create_named(&format!("{}.{starter:016x}", job_cgroup_name(job)))
    }

    /// Whether `dir` is named like a control group of this job.
    #[must_use]
    pub fn belongs_to_job(dir: &Path, job: JobUuid) -> bool {
        let named = dir.file_name().and_then(|found| found.to_str());
        let rest = named.and_then(|found| found.strip_prefix(&job_cgroup_name(job)));
        dir.is_absolute() && rest.is_some_and(|rest| rest.is_empty() || rest.starts_with('.'))
    }

    fn create_named(name: &str) -> Option<Self> {
        JOB_CGROUP_HIERARCHIES.into_iter().find_map(|hierarchy| {
            let (own, _) = own_cgroup_dir(hierarchy)?;
            let group = Self { dir: own.join(name) };
            match fs::create_dir(&group.dir) {
                Ok(()) => {}
                // Left by an earlier starter of this run.
                Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {}
                Err(_) => return None,
            }
            Some(group)
        })
    }

    /// Refers to the job's control group in the directory `dir`.
    #[must_use]
    pub fn from_dir(dir: PathBuf) -> Self {
        Self { dir }
    }

    /// Finds all control groups of a job that this user can see.
    #[must_use]
    pub fn find_for_job(job: JobUuid) -> Vec<Self> {
        let name = job_cgroup_name(job);
        let mut found = Vec::new();
        let mut looked_at = 0;
        for (_, top) in JOB_CGROUP_HIERARCHIES.into_iter().filter_map(own_cgroup_dir) {
            let mut left = vec![top];
            while let Some(dir) = left.pop() {
                looked_at += 1;
                if looked_at > SEARCHED_GROUPS_MAX {
                    return found;
                }
                for entry in fs::read_dir(&dir).into_iter().flatten().flatten() {
                    if !entry.file_type().is_ok_and(|kind| kind.is_dir()) {
                        continue;
                    }
                    if entry.file_name() == name.as_str() {
                        found.push(Self { dir: entry.path() });
                    } else {
                        left.push(entry.path());
                    }
                }
            }
        }
        found
    }

    #[must_use]
    pub fn dir(&self) -> &Path {
        &self.dir
    }

    /// Moves a process into the group; processes it starts later are in the group too.
    ///
    /// # Errors
    /// When this is not permitted, or the process has ended.
    pub fn add_process(&self, pid: Pid) -> io::Result<()> {
        fs::write(self.dir.join("cgroup.procs"), pid.to_string())
    }

    /// Moves this process out of the job's control group, back into the parent group.
    pub fn leave(&self) -> io::Result<()> {
        let above = self.dir.parent().ok_or(io::ErrorKind::NotFound)?;
        fs::write(above.join("cgroup.procs"), std::process::id().to_string())
    }

    /// Whether a process is in the group.
    #[must_use]
    pub fn contains(&self, pid: Pid) -> bool {
        let pids = fs::read_to_string(self.dir.join("cgroup.procs")).unwrap_or_default();
        pids.lines().any(|line| line.parse() == Ok(pid.as_raw()))
    }

    /// Kills all processes in the group and removes it. Returns how many processes were seen.
    /// The group stays while its dead processes wait for a file server.
    ///
    /// # Errors
    /// When the group cannot be read, or some processes are stuck in the kernel (ETIMEDOUT).
    pub fn kill(&self) -> io::Result<usize> {
        let mut seen = std::collections::HashSet::new();
        let mut last_change = Instant::now();
        loop {
            let pids = match fs::read_to_string(self.dir.join("cgroup.procs")) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(seen.len()),
                // ENODEV: the group was removed after it was opened.
                Err(error) if error.raw_os_error() == Some(Errno::ENODEV as i32) => return Ok(seen.len()),
                other => other?,
            };
            let pids: Vec<Pid> = pids.lines().filter_map(|pid| pid.parse().ok().map(Pid::from_raw)).collect();
            if pids.is_empty() && fs::remove_dir(&self.dir).is_ok() {
                return Ok(seen.len());
            }
            let fds: Vec<PidFd> = pids.iter().filter_map(|pid| PidFd::open(*pid).ok()).collect();
            if fs::write(self.dir.join("cgroup.kill"), "1").is_err() {
                self.kill_frozen(&fds);
            }
            if pids.iter().filter(|pid| seen.insert(**pid)).count() > 0 {
                last_change = Instant::now();
            } else if last_change.elapsed() > KILL_STALL_TIMEOUT {
                if only_closes_files_below(&self.dir) {
                    return Ok(seen.len());
                }
                return Err(Errno::ETIMEDOUT.into());
            }
            match fds.first() {
                Some(fd) => fd.wait_for_exit(RESCAN_INTERVAL_MS),
                None => std::thread::yield_now(),
            }
        }
    }

    /// Kills the group's processes while the group is frozen, so that none forks meanwhile. For Linux kernels without
    /// `cgroup.kill`.
    fn kill_frozen(&self, fds: &[PidFd]) {
        let hold = |v2: &str, v1: &str| {
            let _ = fs::write(self.dir.join("cgroup.freeze"), v2);
            let _ = fs::write(self.dir.join("freezer.state"), v1);
        };
        hold("1", "FROZEN");
        for fd in fds {
            let _ = fd.kill();
        }
        hold("0", "THAWED");
    }

    /// Removes the group if it is empty.
    pub fn remove(&self) {
        let _ = fs::remove_dir(&self.dir);
    }
}

/// Whether all processes in a group and its subgroups are dead, and wait for a file server.
fn only_closes_files_below(dir: &Path) -> bool {
    let Ok(pids) = fs::read_to_string(dir.join("cgroup.procs")) else { return false };
    let Ok(entries) = fs::read_dir(dir) else { return false };
    for entry in entries.flatten() {
        let path = entry.path();
        if path.is_dir() && !only_closes_files_below(&path) {
            return false;
        }
    }
    pids.lines().all(|pid| matches!(pid.parse(), Ok(pid) if only_closes_files(Pid::from_raw(pid))))
}

fn job_cgroup_name(job: JobUuid) -> String {
    format!("dc-{job}")
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::process::Command;

    #[test]
    fn job_cgroup_is_found_by_uuid_and_kills_its_processes() {
        let job = JobUuid(std::array::from_fn(|i| i as u8 ^ std::process::id() as u8));
        let Some(group) = JobCgroup::create(job) else {
            dc_test_support::skip!("no control group can be made here");
            return;
        };
        let mut child = Command::new("sleep").arg("1000").spawn().unwrap();
        if let Err(error) = group.add_process(Pid::from_raw(child.id() as i32)) {
            child.kill().unwrap();
            child.wait().unwrap();
            group.remove();
            dc_test_support::skip!("no process can be put into a control group here: {error}");
            return;
        }
        assert_eq!(JobCgroup::find_for_job(job).first(), Some(&group));
        std::thread::spawn(move || child.wait());
        assert_eq!(group.kill().unwrap(), 1);
        assert_eq!(JobCgroup::find_for_job(job), []);
        assert_eq!(group.kill().unwrap(), 0, "it is gone already");
    }
}
