//! Reads the memory of the control groups that dc-exec makes for jobs.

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

    pub fn used_by(&self, job: JobUuid) -> u64 {
        used_in(&self.parent.join(format!("dc-{job}")))
    }

    /// The user of each job that has a group. Steps that are within the limit of their script have none here.
    pub fn jobs(&self) -> BTreeMap<JobUuid, u32> {
        let mut jobs = BTreeMap::new();
        for entry in fs::read_dir(&self.parent).into_iter().flatten().flatten() {
            if let Some(job) =
                entry.file_name().to_string_lossy().strip_prefix("dc-").and_then(JobUuid::parse)
                && let Ok(metadata) = entry.metadata()
                && metadata.uid() != 0
            {
                jobs.insert(job, metadata.uid());
            }
        }
        jobs
    }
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
