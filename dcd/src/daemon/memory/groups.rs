//! Reads the memory of the control groups that dc-exec makes for jobs.

use dc_exec::LOGIN_CGROUP_SUFFIX;
use dc_model::JobUuid;
use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

#[derive(Debug)]
pub struct MemoryGroups {
    parent: PathBuf,
    is_v2: bool,
}

impl MemoryGroups {
    /// Returns `None` if no hierarchy in exec.conf limits memory.
    pub fn find() -> Option<Self> {
        let config = dc_exec::DcExecConfig::installed()?;
        let v2 = config.cgroup.into_iter().map(|parent| Self { parent, is_v2: true });
        let v1 = config.cgroups_v1.into_iter().map(|parent| Self { parent, is_v2: false });
        v2.chain(v1).find(|groups| groups.parent.join("memory.stat").exists())
    }

    fn read_number(&self, in_v2: &str, in_v1: &str) -> Option<u64> {
        fs::read_to_string(self.parent.join(if self.is_v2 { in_v2 } else { in_v1 })).ok()?.trim().parse().ok()
    }

    /// The limit of all jobs together.
    pub fn limit_bytes(&self) -> Option<u64> {
        // Version 1 has a huge number for no limit.
        self.read_number("memory.max", "memory.limit_in_bytes").filter(|bytes| *bytes < 1 << 62)
    }

    /// The memory of all jobs, with the cache of their files.
    pub fn charged_bytes(&self) -> u64 {
        self.read_number("memory.current", "memory.usage_in_bytes").unwrap_or(0)
    }

    /// The memory of all jobs that the kernel cannot take back.
    pub fn used_bytes(&self) -> u64 {
        used_in(&self.parent)
    }

    pub fn used_by(&self, job: JobUuid, uid: u32) -> u64 {
        let names = [format!("dc-{job}"), format!("dc-{job}.{uid}{LOGIN_CGROUP_SUFFIX}")];
        names.iter().map(|name| used_in(&self.parent.join(name))).sum()
    }

    /// The user of each job that has a group. A group of ssh logins counts as a job. Steps and logins that are within the
    /// limit of their script are left out.
    pub fn jobs(&self) -> BTreeMap<JobUuid, u32> {
        let mut jobs = BTreeMap::new();
        for entry in fs::read_dir(&self.parent).into_iter().flatten().flatten() {
            let name = entry.file_name().to_string_lossy().into_owned();
            let Some(name) = name.strip_prefix("dc-") else { continue };
            if let Some((group, uid)) = parse_login_group(name) {
                jobs.insert(group, uid);
            } else if let Some(job) = JobUuid::parse(name)
                && let Ok(metadata) = entry.metadata()
                && metadata.uid() != 0
            {
                jobs.insert(job, metadata.uid());
            }
        }
        jobs
    }
}

/// Parses `UUID.UID.login`.
fn parse_login_group(name: &str) -> Option<(JobUuid, u32)> {
    let (uuid, uid) = name.strip_suffix(LOGIN_CGROUP_SUFFIX)?.split_once('.')?;
    Some((JobUuid::parse(uuid)?, uid.parse().ok()?))
}

fn used_in(group: &Path) -> u64 {
    let mut bytes = 0;
    for line in fs::read_to_string(group.join("memory.stat")).unwrap_or_default().lines() {
        match line.split_once(' ') {
            Some(("anon" | "shmem" | "pagetables" | "total_rss" | "total_shmem", value)) => {
                bytes += value.parse().unwrap_or(0)
            }
            // Version 1 lists the group's own figures before the totals.
            Some(("hierarchical_memory_limit", _)) => bytes = 0,
            _ => {}
        }
    }
    bytes
}
