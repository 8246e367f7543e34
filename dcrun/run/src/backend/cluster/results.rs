//! Fetches results from their nodes into a local directory, where they are merged as for a local job.
//!
//! A result that its node cannot deliver comes from a partner's copy, or is computed again. Large results and those of
//! MPI jobs are gathered by MPI first (`mpi_gather.rs`).

use super::backend::ClusterBackend;
use super::mpi_gather::{GatherChoice, MpiGather};
use crate::event_loop::ResultLocation;
use crate::merge::{MergeFailure, MergeOutcome};
use crate::prepare::GatherProgram;
use crate::ui::reporter::{GatherSummary, ReporterMessage};
use dc_client::fetch::{LocatedResult, ResultDownloadError, ResultFetcher};
use dc_merge::MergePart;
use dc_model::job::JobRecord;
use dc_spool::spool::{Spool, SpoolError};
use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;
use std::time::Instant;

/// How long a node may take to deliver the result that is checked early.
const SAMPLE_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(2);

impl ClusterBackend {
    pub(super) fn fetch_sample(&self, part: &MergePart) -> ResultLocation {
        let subtask = part.subtask;
        let node = self.reporter.job.result_node(subtask);
        let wanted = part.committed.map(|(attempt, meta)| LocatedResult { subtask, attempt, meta, node });
        self.nodes.set(self.reporter.job.nodes());
        let record = self.reporter.record.abridged_for_node();
        let connector = Arc::clone(&self.reach);
        let fetch =
            ResultFetcher { job: record.uuid, connector, nodes: self.nodes.clone(), has_recomputed: false };
        let stem = self.early_gather.of.directory.with_file_name(format!(".dc-sample-{}", record.uuid));
        ResultLocation::Fetched(Box::new(move || {
            let path = dc_sys::files::shared::unforeseen_name(&stem)
                .map_err(|error| local_merge_failure(error.to_string()))?;
            let spool = open_results_dir(&path, &record).map_err(local_merge_failure)?;
            let deadline = Instant::now() + SAMPLE_TIMEOUT;
            // A result that has not come is not checked.
            let _ = fetch.fetch_into(wanted.as_slice(), spool.dir(), || Instant::now() > deadline);
            Ok(spool)
        }))
    }

    pub(super) fn fetch_results(&mut self, parts: &[MergePart]) -> ResultLocation {
        let (early, (spent, spent_gather)) = (self.early_gather.take(), std::sync::mpsc::channel());
        self.spent_gather = Some(spent_gather);
        let reporter = &self.reporter;
        // For a part that left no result, the merge itself reports the error.
        let located = |part: &MergePart| {
            let (attempt, meta) = part.committed?;
            Some(LocatedResult {
                subtask: part.subtask,
                attempt,
                meta,
                node: reporter.job.result_node(part.subtask),
            })
        };
        let wanted: Vec<LocatedResult> = parts.iter().filter_map(located).collect();
        self.nodes.set(reporter.job.nodes());
        let (job, connector, nodes) = (reporter.record.uuid, Arc::clone(&self.reach), self.nodes.clone());
        let fetch = ResultFetcher { job, connector, nodes, has_recomputed: self.has_recomputed };
        let (record, of, stopper) =
            (reporter.record.clone(), self.early_gather.of.clone(), reporter.merge_stopper.clone());
        let (asked, mailbox) = (reporter.run_options.gathers_by_mpi, reporter.mailbox.clone());
        let has_ended = reporter.job.end_state().is_some();
        ResultLocation::Fetched(Box::new(move || {
            let spool = open_results_dir(&of.directory, &record).map_err(local_merge_failure)?;
            let (started_at, is_stopped, mut gathered) =
                (Instant::now(), || stopper.is_stopped(), initial_gather_summary(&wanted));
            let choice =
                GatherChoice::new(asked, record.options.mpi.is_some(), gathered.nodes, gathered.bytes);
            if choice != GatherChoice::Direct && has_ended {
                gathered.by_mpi = Some(Err("the job has ended".into()));
            } else if choice != GatherChoice::Direct {
                let by_mpi = MpiGather { of: &of, nodes: &fetch.nodes, is_stopped: &is_stopped };
                let find = || GatherProgram::find(&record, choice == GatherChoice::AnyMpi);
                gathered.by_mpi = Some(by_mpi.copy_results(early.into_job(), find, &wanted).map(|gather| {
                    let program = gather.program.clone();
                    let _ = spent.send(gather);
                    program
                }));
            }
            if !matches!(gathered.by_mpi, Some(Ok(_))) {
                fetch.fetch_into(&wanted, spool.dir(), is_stopped).map_err(|error| match error {
                    ResultDownloadError::Lost(subtasks, why) => MergeOutcome::Lost(subtasks, why),
                    ResultDownloadError::Failed(text) => local_merge_failure(text),
                })?;
            }
            mailbox.push(ReporterMessage::Gathered(GatherSummary {
                took_ns: started_at.elapsed().as_nanos() as u64,
                ..gathered
            }));
            Ok(spool)
        }))
    }
}

/// Counts the results to fetch, their bytes and their nodes, before the transfer starts.
fn initial_gather_summary(results: &[LocatedResult]) -> GatherSummary {
    GatherSummary {
        results: results.len() as u64,
        bytes: results.iter().map(|one| one.meta.len).sum(),
        nodes: results.iter().filter_map(|one| one.node).collect::<BTreeSet<_>>().len() as u64,
        ..GatherSummary::default()
    }
}

fn local_merge_failure(text: String) -> MergeOutcome {
    MergeFailure::local(text).into()
}

/// Creates the results directory, or reuses the one that this job already has on this host.
fn open_results_dir(path: &Path, record: &JobRecord) -> Result<Spool, String> {
    Spool::make_parents(path).map_err(|error| error.to_string())?;
    match Spool::create(path, record) {
        Ok((spool, _)) => Ok(spool),
        Err(taken @ SpoolError::NotEmpty(_)) => {
            let before = Spool::resume(path).ok().filter(|before| before.job.uuid == record.uuid);
            before.map(|before| before.spool).ok_or_else(|| taken.to_string())
        }
        Err(error) => Err(error.to_string()),
    }
}
