//! The kernel's part of the spool, opened on first use: the job's spool under dcrun, otherwise a standalone one.

use super::by_hand::{self, Claim};
use super::{Kernel, KernelError};
use crate::checkpoint::Checkpoints;
use crate::layout::RESULT;
use crate::result::Results;
use dc_model::Attempt;
use dc_sys::files::Dir;
use std::sync::Arc;

#[derive(Debug)]
pub(super) struct Store {
    pub checkpoints: Checkpoints,
    pub results: Results,
    pub attempt: Attempt,
    /// The lock on a standalone spool, held for the life of the program.
    _claim: Option<Claim>,
}

impl Kernel {
    /// Returns the store, creating a standalone spool if there is none.
    pub(super) fn store(&mut self) -> Result<&Store, KernelError> {
        if self.store_if_there()?.is_none() {
            let claim = by_hand::make(Arc::clone(&self.disk), &self.env.spool)?;
            self.store = Some(self.claimed(claim)?);
        }
        match &self.store {
            Some(store) => Ok(store),
            None => Err(super::ByHandError::Lost.into()),
        }
    }

    /// Returns the store; `None` for a standalone kernel that has written nothing yet.
    pub(super) fn store_if_there(&mut self) -> Result<Option<&Store>, KernelError> {
        if self.store.is_none() {
            self.store = match (self.env.job, self.env.attempt) {
                (Some(job), Some(attempt)) => {
                    let spool = Dir::open_on(Arc::clone(&self.disk), &self.env.spool)?;
                    let (checkpoints, results) =
                        (Checkpoints::open(&spool, job)?, Results::open(&spool, job)?);
                    Some(Store { checkpoints, results, attempt, _claim: None })
                }
                _ => match by_hand::find(Arc::clone(&self.disk), &self.env.spool)? {
                    Some(claim) => Some(self.claimed(claim)?),
                    None => None,
                },
            };
        }
        Ok(self.store.as_ref())
    }

    fn claimed(&self, claim: Claim) -> Result<Store, KernelError> {
        let checkpoints = Checkpoints::open(claim.spool(), claim.job())?;
        let results = Results::open(claim.spool(), claim.job())?;
        // Removes half-written files of killed kernels; the claim ensures that nobody is writing here. If
        // that fails, the directory can still be read.
        let _ = checkpoints.prune(self.env.subtask, usize::MAX, true);
        let _ = claim.spool().subdir(RESULT).and_then(|dir| dir.sweep_tmp());
        let attempt = match self.env.attempt {
            Some(attempt) => attempt,
            None => by_hand::next_attempt(&checkpoints, &results, self.env.subtask)?,
        };
        Ok(Store { checkpoints, results, attempt, _claim: Some(claim) })
    }
}
