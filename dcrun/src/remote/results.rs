//! Brings results from their nodes into a directory of dcrun's own, where they are merged as on one machine.

use super::backend::Remote;
use super::by_mpi;
use crate::front::Notice;
use crate::merge::{Failed, MergeEnd};
use crate::run::Results;
use dc_client::fetch::{Fetch, FetchError, Located};
use dc_gather::Part;
use dc_model::exit;
use dc_model::job::JobRecord;
use dc_spool::spool::{Spool, SpoolError};
use std::path::Path;
use std::sync::Arc;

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
        let by_mpi = front.view.gathers_by_mpi.then(|| (self.target.shown(), front.mailbox.clone()));
        Results::Fetched(Box::new(move || {
            let spool = directory(&path, &record).map_err(failed)?;
            let is_stopped = || leash.is_stopped();
            if let Some((scheduler, told)) = by_mpi
                && let Err(why) =
                    by_mpi::bring(&path, job, &wanted, &fetch.nodes.get(), &scheduler, is_stopped)
            {
                let text =
                    format!("results cannot be gathered by MPI, and are fetched from their nodes: {why}");
                told.push(Notice::Said(text));
            }
            match fetch.results(&wanted, spool.dir(), is_stopped) {
                Ok(()) => Ok(spool),
                Err(FetchError::Lost(subtasks, why)) => Err(MergeEnd::Lost(subtasks, why)),
                Err(FetchError::Failed(text)) => Err(failed(text)),
            }
        }))
    }
}

fn failed(text: String) -> MergeEnd {
    Failed { status: exit::DC_ERROR, text }.into()
}

/// A new directory, or the one that this job has on this host already.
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
