//! Remembers across a restart of dcd which starters were closed. The next dcd would otherwise report such a
//! starter as dead, and the scheduler would fail the attempts that it is about to launch in a new one.

use super::facts::BOOT_ID_PATH;
use dc_model::JobUuid;
use std::fs;
use std::path::{Path, PathBuf};

/// A file that says that a job's last starter was closed. It is not synced, so it names the boot in which it holds.
pub(super) struct ClosedMarker {
    path: PathBuf,
}

impl ClosedMarker {
    pub fn of_job(directory: &Path, job: JobUuid) -> Self {
        Self { path: directory.join(format!("{job}.closed")) }
    }

    pub fn set(&self) {
        // Without the marker the starter counts as dead, which is the cautious answer.
        if let Ok(boot) = fs::read(BOOT_ID_PATH) {
            let _ = fs::write(&self.path, boot);
        }
    }

    pub fn clear(&self) {
        // Most jobs have no marker.
        let _ = fs::remove_file(&self.path);
    }

    pub fn is_set(&self) -> bool {
        match (fs::read(&self.path), fs::read(BOOT_ID_PATH)) {
            (Ok(marked), Ok(boot)) => marked == boot,
            _ => false,
        }
    }
}
