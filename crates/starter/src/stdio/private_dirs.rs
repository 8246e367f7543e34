//! Recognises the directories that dc-exec gives a job in the place of /tmp and the like, and deletes at its end.

use dc_model::JobUuid;
use std::cell::OnceCell;
use std::fs;
use std::path::{Path, PathBuf};

/// The private directories of a job. A step has none of its own: its script can still read what it writes there.
#[derive(Debug)]
pub struct PrivateDirs {
    job: JobUuid,
    mount_points: OnceCell<Vec<PathBuf>>,
}

impl PrivateDirs {
    pub fn new(job: JobUuid) -> Self {
        Self { job, mount_points: OnceCell::new() }
    }

    /// The private directory in which this file would be made.
    pub fn containing(&self, file: &Path) -> Option<&PathBuf> {
        let mount_points = self.mount_points.get_or_init(|| find_mount_points(self.job));
        if mount_points.is_empty() {
            return None;
        }
        let file = std::path::absolute(file).ok()?;
        let parent = fs::canonicalize(file.parent()?).ok()?;
        mount_points.iter().find(|dir| parent.starts_with(dir))
    }
}

fn find_mount_points(job: JobUuid) -> Vec<PathBuf> {
    let own = format!("/dc-jobs/{job}");
    let mounts = fs::read("/proc/self/mountinfo").unwrap_or_default();
    let mut found = Vec::new();
    for line in String::from_utf8_lossy(&mounts).lines() {
        let mut fields = line.split(' ');
        if let (Some(source), Some(mount_point)) = (fields.nth(3), fields.next())
            && source.ends_with(&own)
        {
            found.push(PathBuf::from(mount_point));
        }
    }
    found
}
