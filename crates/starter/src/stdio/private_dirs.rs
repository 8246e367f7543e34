//! Recognises the directories that dc-exec gives a job in the place of /tmp and the like, and deletes at its end.

use dc_model::node::tmpdir::{JOB_TMPDIR_VARIABLE, env_value};
use dc_model::wire::StarterHello;
use std::cell::OnceCell;
use std::fs;
use std::path::{Path, PathBuf};

/// The private directories of a job. A script's step has none: the script can still read what it writes there.
#[derive(Debug)]
pub struct PrivateDirs {
    /// What the sources of the mounts have in their paths.
    source_part: String,
    mount_points: OnceCell<Vec<PathBuf>>,
}

impl PrivateDirs {
    pub fn new(hello: &StarterHello) -> Self {
        // A step of salloc, or of an srun outside a job, has the directories of a job that has no script to read them.
        let source_part = match env_value(&hello.env, JOB_TMPDIR_VARIABLE) {
            Some(_) => "/dc-jobs/".to_owned(),
            None => format!("/dc-jobs/{}", hello.job),
        };
        Self { source_part, mount_points: OnceCell::new() }
    }

    /// The private directory in which this file would be made.
    pub fn containing(&self, file: &Path) -> Option<&PathBuf> {
        let mount_points = self.mount_points.get_or_init(|| find_mount_points(&self.source_part));
        if mount_points.is_empty() {
            return None;
        }
        let file = std::path::absolute(file).ok()?;
        let parent = fs::canonicalize(file.parent()?).ok()?;
        mount_points.iter().find(|dir| parent.starts_with(dir))
    }
}

fn find_mount_points(source_part: &str) -> Vec<PathBuf> {
    let mounts = fs::read("/proc/self/mountinfo").unwrap_or_default();
    let mut found = Vec::new();
    for line in String::from_utf8_lossy(&mounts).lines() {
        let mut fields = line.split(' ');
        if let (Some(source), Some(mount_point)) = (fields.nth(3), fields.next())
            && source.contains(source_part)
        {
            found.push(PathBuf::from(mount_point));
        }
    }
    found
}
