//! Says at a job's first result, and not at its end, that the merge cannot succeed.

use super::{Backend, ResultLocation};
use crate::merge::merge_part;
use crate::ui::reporter::{AttachRole, ReporterMessage};
use dc_domain::file::DomainFile;
use dc_merge::MergeError;
use dc_model::job::MergeKind;
use dc_spool::result::ResultStore;
use std::thread::JoinHandle;

/// A result is read only in a job that has run this long, since a shorter one soon merges anyway.
const READ_AFTER_NS: u64 = 500_000_000;
/// A larger result is not fetched twice.
const READ_BYTES_MAX: u64 = 16 << 20;

#[derive(Default)]
pub(super) struct FirstResultCheck {
    has_begun: bool,
    reader: Option<JoinHandle<()>>,
}

fn warning(error: &MergeError) -> String {
    format!("the merge will fail: {error}")
}

impl FirstResultCheck {
    pub(super) fn update(&mut self, backend: &mut impl Backend, domain: Option<&DomainFile>) {
        let reporter = backend.reporter();
        let options = &reporter.record.options;
        let Some(subtask) = reporter.counters.first_done.filter(|_| !self.has_begun) else { return };
        // Mappers have no results, and the ranks of an MPI job end together.
        let is_checked =
            !options.merges.is_empty() && options.second_stage.is_none() && options.mpi.is_none();
        if !is_checked || reporter.role == AttachRole::StepWatcher || !reporter.job.is_any_running() {
            return;
        }
        let entry = &reporter.job.durable().subtasks[subtask.index()];
        let part = merge_part(&reporter.record.subtasks, subtask, entry);
        if part.committed.is_some() && reporter.now_ns() < READ_AFTER_NS {
            return;
        }
        self.has_begun = true;
        if entry.is_unfinished() {
            return;
        }
        let Some((_, meta)) = part.committed else {
            return reporter.print(warning(&MergeError::Missing { subtask: part.label() }));
        };
        let mut kinds = Vec::from_iter(options.merges.iter().map(|merge| merge.kind));
        kinds.retain(|kind| !matches!(kind, MergeKind::Concat | MergeKind::Exec | MergeKind::Reduce));
        if kinds.is_empty() || meta.len > READ_BYTES_MAX {
            return;
        }
        let job = reporter.record.uuid;
        let mailbox = reporter.mailbox.clone();
        let domain =
            domain.filter(|_| kinds.iter().any(|kind| kind.is_grid())).map(|file| file.domain.clone());
        let location = backend.locate_sample(&part);
        let read = move || {
            let check = |dir: &_| {
                let results = ResultStore::open(dir, job).ok()?;
                kinds
                    .iter()
                    .find_map(|kind| dc_merge::check_sample(*kind, &part, &results, domain.as_ref()).err())
            };
            let error = match location {
                ResultLocation::InJobDirectory(dir) => check(&dir),
                ResultLocation::Fetched(fetch) => {
                    let Ok(spool) = fetch() else { return };
                    let error = check(spool.dir());
                    let _ = spool.remove();
                    error
                }
            };
            // A result that cannot be read may be readable at the merge.
            match error {
                None | Some(MergeError::Missing { .. } | MergeError::Unusable { .. }) => {}
                Some(error) => mailbox.push(ReporterMessage::Notice(warning(&error))),
            }
        };
        self.reader = std::thread::Builder::new().name("first result".to_owned()).spawn(read).ok();
    }

    /// Waits for the check, so that it leaves no directory behind.
    pub(super) fn finish(&mut self) {
        if let Some(reader) = self.reader.take() {
            let _ = crate::signals::with_signals_unblocked(|| reader.join());
        }
    }
}
