//! The kernel's part of the spool, opened on first use: the job's spool under dcrun, otherwise a standalone one.

use super::standalone::StandaloneSpool;
use super::{Kernel, KernelError, standalone};
use crate::checkpoint::CheckpointStore;
use crate::layout::RESULT_DIR;
use crate::result::ResultStore;
use dc_model::Attempt;
use dc_sys::files::OpenDir;
use std::sync::Arc;

#[derive(Debug)]
pub(super) struct KernelStore {
    pub checkpoints: CheckpointStore,
    pub results: ResultStore,
    pub attempt: Attempt,
    /// The lock on a standalone spool, held for the life of the program.
    _claim: Option<StandaloneSpool>,
}

impl Kernel {
    /// Returns the kernel's checkpoint and result stores, creating a standalone spool if there is none.
    pub(super) fn store(&mut self) -> Result<&KernelStore, KernelError> {
        if self.store_if_exists()?.is_none() {
            let claim = standalone::open_or_create(Arc::clone(&self.disk), &self.env.spool)?;
            self.store = Some(self.open_standalone_store(claim)?);
        }
        match &self.store {
            Some(store) => Ok(store),
            None => Err(super::StandaloneSpoolError::Lost.into()),
        }
    }

    /// Returns the kernel's checkpoint and result stores; `None` for a standalone kernel that has written nothing yet.
    pub(super) fn store_if_exists(&mut self) -> Result<Option<&KernelStore>, KernelError> {
        if self.store.is_none() {
            self.store = match (self.env.job, self.env.attempt) {
                (Some(job), Some(attempt)) => {
                    let spool = OpenDir::open_on(Arc::clone(&self.disk), &self.env.spool)?;
                    let (checkpoints, results) =
                        (CheckpointStore::open(&spool, job)?, ResultStore::open(&spool, job)?);
                    Some(KernelStore { checkpoints, results, attempt, _claim: None })
                }
                _ => match standalone::open_existing(Arc::clone(&self.disk), &self.env.spool)? {
                    Some(claim) => Some(self.open_standalone_store(claim)?),
                    None => None,
                },
            };
        }
        Ok(self.store.as_ref())
    }

    fn open_standalone_store(&self, claim: StandaloneSpool) -> Result<KernelStore, KernelError> {
        let checkpoints = CheckpointStore::open(claim.spool(), claim.job())?;
        let results = ResultStore::open(claim.spool(), claim.job())?;
        // Removes half-written files of killed kernels; the spool's lock ensures that nobody is writing here. If that
        // fails, the directory can still be read.
        let _ = checkpoints.prune(self.env.subtask, usize::MAX, true);
        let _ = claim.spool().subdir(RESULT_DIR).and_then(|dir| dir.remove_temp_files());
        let attempt = match self.env.attempt {
            Some(attempt) => attempt,
            None => standalone::next_attempt(&checkpoints, &results, self.env.subtask)?,
        };
        Ok(KernelStore { checkpoints, results, attempt, _claim: Some(claim) })
    }
}
