//! Keeps the results that a job without a merge has committed. Its files are otherwise removed after a success.

use super::{Backend, ResultLocation, RunLoop};
use crate::merge::merge_parts_of_job;
use crate::messages::print_message;
use crate::signals::with_signals_unblocked;
use crate::ui::reporter::AttachRole;
use dc_model::syntax::shell::quoted;
use dc_model::{JobUuid, exit};
use std::path::PathBuf;

/// Where the results are, once the job has ended.
pub(super) enum KeptResults {
    /// In the job's own directory, from which a resume can merge them.
    InJobDirectory(PathBuf),
    /// In the directory of `--continue`, which the next run of the same command needs for a new job.
    InContinuedDirectory(PathBuf, JobUuid),
    /// In a directory into which they were fetched from the nodes.
    Fetched(PathBuf),
    NotFetched,
}

impl<B: Backend> RunLoop<B> {
    /// Keeps the files of a job that has succeeded, if they are all that there is of its results.
    pub(super) fn keep_unmerged_results(&mut self) -> Option<KeptResults> {
        let reporter = self.backend.reporter();
        let options = &reporter.record.options;
        // The results of --map go into a store if they are not merged.
        let is_map = options.declining_status.is_some();
        let is_others = reporter.role == AttachRole::StepWatcher;
        if !options.merges.is_empty() || is_map || is_others || reporter.run_options.keep {
            return None;
        }
        let subtasks = &reporter.job.durable().subtasks;
        if subtasks.iter().all(|subtask| subtask.result.is_none()) {
            return None;
        }
        let parts = merge_parts_of_job(&reporter.record, subtasks);
        let continues = reporter.run_options.continues;
        let job = reporter.record.uuid;
        reporter.run_options.keep = true;
        Some(match self.backend.locate_results(&parts) {
            ResultLocation::InJobDirectory(directory) if continues => {
                KeptResults::InContinuedDirectory(directory.path().to_owned(), job)
            }
            ResultLocation::InJobDirectory(directory) => {
                KeptResults::InJobDirectory(directory.path().to_owned())
            }
            ResultLocation::Fetched(fetch) => match with_signals_unblocked(fetch) {
                Ok(spool) => KeptResults::Fetched(spool.path().to_owned()),
                Err(_) => KeptResults::NotFetched,
            },
        })
    }
}

impl KeptResults {
    /// Says where the results are, after the job's directory is closed. Returns dcrun's exit status.
    pub(super) fn announce(self, status: u8) -> u8 {
        let (text, has_failed) = match self {
            Self::InJobDirectory(directory) => {
                let directory = quoted(&directory);
                (
                    format!("are kept in {directory}; dcrun --resume {directory} --merge ... merges them"),
                    false,
                )
            }
            Self::InContinuedDirectory(directory, job) => {
                let aside = directory.with_added_extension(format!("{:08x}", job.short_id()));
                match std::fs::rename(&directory, &aside) {
                    Ok(()) => return Self::InJobDirectory(aside).announce(status),
                    Err(error) => (
                        format!("are kept in {}, which cannot be renamed: {error}", quoted(&directory)),
                        true,
                    ),
                }
            }
            Self::Fetched(directory) => {
                (format!("are kept in {}; see dc-spool(5)", quoted(&directory)), false)
            }
            Self::NotFetched => {
                ("cannot be fetched from its nodes; run it again with --merge".to_owned(), true)
            }
        };
        print_message(&format!("the job has no --merge, and its results {text}"));
        if has_failed && status == exit::OK {
            crate::exit_status::map_exit_status(exit::DC_ERROR)
        } else {
            status
        }
    }
}
