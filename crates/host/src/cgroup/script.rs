//! The control group that a script, or a task of an array, shares with its steps on one node. Whichever of their
//! starters comes first creates it, and the last to leave removes it.

use super::parents::CgroupParent;
use crate::abilities::MEMORY_CONTROLLER;
use dc_exec::SCRIPT_CGROUP_SUFFIX;
use dc_model::wire::ScriptMemory;
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ScriptCgroup {
    pub name: String,
    /// 0: no limit.
    pub mem_bytes: u64,
}

impl ScriptCgroup {
    /// `job_dir` is the directory of any job on the node. Two nodes on one host differ by the inode of its parent.
    #[must_use]
    pub fn new(ScriptMemory { script, task_key, bytes }: ScriptMemory, job_dir: &Path) -> Self {
        let node = job_dir.parent().and_then(|jobs| fs::metadata(jobs).ok()).map_or(0, |jobs| jobs.ino());
        Self {
            name: format!("dc-{script}.{}.{node}{SCRIPT_CGROUP_SUFFIX}", task_key.unwrap_or_default()),
            mem_bytes: bytes,
        }
    }

    /// Whether the group limits memory in this hierarchy, or dc-exec has created it there to restrict GPUs.
    pub(super) fn is_needed_in(&self, parent: &CgroupParent) -> bool {
        self.mem_bytes > 0 && parent.controllers.contains(&MEMORY_CONTROLLER)
            || parent.dir.join(&self.name).exists()
    }
}

/// The subgroups of `dir` whose names start and end like this.
pub(super) fn subgroups(dir: &Path, prefix: &str, suffix: &str) -> Vec<PathBuf> {
    let is_wanted = |name: &str| name.starts_with(prefix) && name.ends_with(suffix);
    let entries = fs::read_dir(dir).into_iter().flatten().flatten();
    entries.filter(|it| it.file_name().to_str().is_some_and(is_wanted)).map(|it| it.path()).collect()
}
