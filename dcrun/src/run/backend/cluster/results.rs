//! Fetches results from their nodes into a local directory, where they are merged as for a local job.

use super::backend::Remote;
use super::by_mpi::ByMpi;
use crate::run::event_loop::Results;
use crate::run::merge::{Failed, MergeEnd};
use crate::run::prepare::Gatherer;
use crate::run::ui::reporter::{Gathered, Notice};
use dc_client::fetch::{Fetch, FetchError, Located};
use dc_merge::Part;
use dc_model::job::JobRecord;
use dc_spool::spool::{Spool, SpoolError};
use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;
use std::time::Instant;

/// From this size of all results on, the start of an MPI job is a small part of their transfer.
const LARGE_BYTES: u64 = 256 << 20;

impl Remote {
    pub(super) fn fetched(&self, parts: &[Part]) -> Results {
        let front = &self.front;
        // For a part that left no result, the merge itself reports the error.
        let located = |part: &Part| {
            let (attempt, meta) = part.committed?;
            Some(Located { subtask: part.subtask, attempt, meta, node: front.job.result_on(part.subtask) })
        };
        let wanted: Vec<Located> = parts.iter().filter_map(located).collect();
        self.nodes.set(front.job.nodes());
        let (job, reach, nodes) = (front.record.uuid, Arc::clone(&self.reach), self.nodes.clone());
        let fetch = Fetch { job, reach, nodes, has_recomputed: self.has_recomputed };
        let (record, path, leash) = (front.record.clone(), self.results_dir.clone(), front.leash.clone());
        let (asked, id, target, told) =
            (front.view.gathers_by_mpi, self.id, Arc::clone(&self.target), front.mailbox.clone());
        Results::Fetched(Box::new(move || {
            let spool = directory(&path, &record).map_err(failed)?;
            let (began, is_stopped, mut gathered) = (Instant::now(), || leash.is_stopped(), sizes(&wanted));
            let is_large = gathered.bytes >= LARGE_BYTES;
            let is_worthwhile = gathered.nodes > 1 && (is_large || record.options.mpi.is_some());
            if asked.unwrap_or(is_worthwhile) && gathered.nodes > 0 {
                let (target, nodes) = (&target, &fetch.nodes);
                let by_mpi =
                    ByMpi { job: &record, id, target, nodes, directory: &path, is_stopped: &is_stopped };
                let found = Gatherer::find(&record, asked.is_some() || is_large).map_err(Into::into);
                gathered.by_mpi = Some(found.and_then(|gatherer| {
                    let program = gatherer.program.clone();
                    by_mpi.bring(gatherer, &wanted).map(|()| program)
                }));
            }
            if !matches!(gathered.by_mpi, Some(Ok(_))) {
                fetch.results(&wanted, spool.dir(), is_stopped).map_err(|error| match error {
                    FetchError::Lost(subtasks, why) => MergeEnd::Lost(subtasks, why),
                    FetchError::Failed(text) => failed(text),
                })?;
            }
            told.push(Notice::Gathered(Gathered { took_ns: began.elapsed().as_nanos() as u64, ..gathered }));
            Ok(spool)
        }))
    }
}

/// Summarizes the results to fetch, before the transfer.
fn sizes(results: &[Located]) -> Gathered {
    Gathered {
        results: results.len() as u64,
        bytes: results.iter().map(|one| one.meta.len).sum(),
        nodes: results.iter().filter_map(|one| one.node).collect::<BTreeSet<_>>().len() as u64,
        ..Gathered::default()
    }
}

fn failed(text: String) -> MergeEnd {
    Failed::local(text).into()
}

/// Creates the results directory, or reuses the one that this job already has on this host.
fn directory(path: &Path, record: &JobRecord) -> Result<Spool, String> {
    Spool::make_parents(path).map_err(|error| error.to_string())?;
    match Spool::create(path, record) {
        Ok((spool, _)) => Ok(spool),
        Err(taken @ SpoolError::Taken(_)) => {
            let before = Spool::resume(path).ok().filter(|before| before.job.uuid == record.uuid);
            before.map(|before| before.spool).ok_or_else(|| taken.to_string())
        }
        Err(error) => Err(error.to_string()),
    }
}
