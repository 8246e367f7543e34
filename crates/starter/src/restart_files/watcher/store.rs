//! Writes generations of restart files into the job's spool, as checkpoints.

use super::WatcherSetup;
use super::attempt_link::AttemptLink;
use super::tmpdir_files::{TmpdirFiles, is_tmpdir_path};
use crate::helper_events::WatcherEvent;
use crate::restart_files::files::glob::FilePatterns;
use crate::restart_files::files::opened::OpenedFiles;
use dc_model::Restart;
use dc_spool::checkpoint::{CheckpointError, CheckpointStore, StoredFiles};
use dc_sys::files::{FileOp, OpenDir};
use std::fs::File;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum StoreOutcome {
    Stored,
    /// The program has changed a file during the copy.
    Overwritten,
    Failed,
}

#[derive(Debug)]
pub struct GenerationStore<'a> {
    setup: &'a WatcherSetup,
    tmpdir_files: Option<TmpdirFiles>,
    has_reported_error: bool,
    has_reported_left_out: bool,
}

impl<'a> GenerationStore<'a> {
    pub fn new(setup: &'a WatcherSetup) -> Self {
        Self {
            setup,
            tmpdir_files: TmpdirFiles::new(setup),
            has_reported_error: false,
            has_reported_left_out: false,
        }
    }

    pub fn keeps_tmpdir_files(&self) -> bool {
        self.tmpdir_files.is_some()
    }

    /// Adds the other files of a step in its TMPDIR. `excluded` gives the paths that are none of them. Returns false
    /// if some cannot be stored: a later run would then go on without them.
    #[must_use]
    pub fn add_tmpdir_files(
        &mut self,
        files: &mut StoredFiles,
        patterns: &FilePatterns,
        excluded: impl FnOnce() -> Vec<String>,
        link: &AttemptLink,
    ) -> bool {
        let Some(tmpdir_files) = &self.tmpdir_files else { return true };
        let listing = tmpdir_files.list(patterns, &excluded());
        // These are copied first, which leaves the program the least time to remove one.
        files.paths.splice(..0, listing.stored_paths);
        files.other_links = listing.links;
        let Some(left_out) = listing.left_out else { return true };
        if !std::mem::replace(&mut self.has_reported_left_out, true) {
            link.notify(left_out);
        }
        false
    }

    /// Stores a checkpoint for each subtask of this node, the first with the files.
    pub fn store(
        &mut self,
        step: u64,
        files: StoredFiles,
        opened: &OpenedFiles,
        link: &AttemptLink,
    ) -> StoreOutcome {
        match self.write_checkpoints(step, files, opened) {
            Ok(true) => {
                // Step 0 has the files of an earlier job, which are no progress.
                if step > 0 {
                    link.send(WatcherEvent::Stored { step });
                }
                StoreOutcome::Stored
            }
            // The program has removed or shortened one of its other files. The next listing has that.
            Err(CheckpointError::File(error)) if error.op == FileOp::Read && is_tmpdir_path(&error.path) => {
                StoreOutcome::Overwritten
            }
            Err(error) if opened.are_unchanged() => {
                if !std::mem::replace(&mut self.has_reported_error, true) {
                    link.notify(format!(
                        "restart files cannot be stored, so a restart has only the program's own: {error}"
                    ));
                }
                StoreOutcome::Failed
            }
            _ => StoreOutcome::Overwritten,
        }
    }

    fn write_checkpoints(
        &self,
        step: u64,
        mut files: StoredFiles,
        opened: &OpenedFiles,
    ) -> Result<bool, CheckpointError> {
        let WatcherSetup { cwd, spool, job, attempt, subtasks, .. } = self.setup;
        let at = Restart { attempt: *attempt, step };
        let store = CheckpointStore::open(&OpenDir::open(spool)?, *job)?;
        let open = |path: &str| {
            let in_tmpdir = self.tmpdir_files.as_ref().and_then(|files| files.path_of(path));
            match in_tmpdir {
                Some(path) => File::open(path),
                None => opened.open(path),
            }
        };
        for subtask in subtasks {
            let is_unchanged = || files.paths.is_empty() || opened.are_unchanged();
            if !store.write_files(*subtask, at, cwd, &files, &open, &is_unchanged)? {
                return Ok(false);
            }
            files.paths.clear();
            files.other_links.clear();
        }
        Ok(true)
    }
}
