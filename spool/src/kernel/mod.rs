//! The interface to dc for programs that dcrun starts; the C library and the shell commands only wrap it. It
//! writes checkpoints and results, and never removes one.

mod by_hand;
mod cells;
mod domain;
mod env;
mod error;
mod fit;
mod list;
pub mod next;
mod pace;
mod restart;
mod size_limit;
mod store;

pub use by_hand::{ByHandError, by_hand_job};
pub use env::{EnvError, Environment, SPOOL_BY_HAND};
pub use error::{DomainWhy, KernelError};
pub use pace::Pace;

use crate::checkpoint::{CheckpointError, Region, RegionMut};
use crate::progress::Slot;
use dc_domain::Domain;
use dc_model::{Attempt, Rank, Restart, Step, SubtaskId};
use dc_sys::files::{Disk, Linux};
use list::List;
use std::io::Read;
use std::sync::Arc;
use std::time::Instant;
use store::Store;

/// The only region of a shell kernel's checkpoint.
pub const STREAM_REGION: u32 = 0;

/// A kernel's handle to dc: its environment, its progress slot, and its part of the spool.
#[derive(Debug)]
pub struct Kernel {
    env: Environment,
    disk: Arc<dyn Disk>,
    store: Option<Store>,
    slot: Option<Slot>,
    domain: Option<Domain>,
    /// Read by the first [`Kernel::select`].
    list: Option<List>,
    began: Instant,
    pace: Pace,
    /// The step of the last checkpoint.
    last_step: Option<Step>,
}

impl Kernel {
    /// Reads the process's environment.
    ///
    /// # Errors
    /// When a variable is malformed, or some of a job's variables are set and others missing.
    pub fn from_env() -> Result<Self, KernelError> {
        Ok(Self::new(Environment::read(std::env::var_os)?, Arc::new(Linux)))
    }

    /// Like [`Self::from_env`], but without opening the progress slot, whose use signals to dc that the rank expects
    /// restarts.
    ///
    /// # Errors
    /// As [`Self::from_env`].
    pub fn without_progress() -> Result<Self, KernelError> {
        Ok(Self::new(Environment { progress: None, ..Environment::read(std::env::var_os)? }, Arc::new(Linux)))
    }

    /// Uses the given environment and disk. Only the progress slot is opened at once, and it is optional.
    #[must_use]
    pub fn new(env: Environment, disk: Arc<dyn Disk>) -> Self {
        let slot = open_slot(&env);
        let pace = Pace::new(env.interval, env.budget);
        let (store, domain, list, last_step) = (None, None, None, None);
        Self { env, disk, store, slot, domain, list, began: Instant::now(), pace, last_step }
    }

    /// Fills the regions from the checkpoint to resume from; returns its step, or `None` to start from the
    /// beginning. The file is verified before anything is changed; if it is damaged, the one before it is
    /// used, with a line on standard error.
    ///
    /// # Errors
    /// When there are checkpoints but none can be used: that is never a reason to start from the beginning.
    pub fn restore(&mut self, regions: &mut [RegionMut<'_>]) -> Result<Option<Step>, KernelError> {
        let Some(checkpoint) = self.restart_point()? else { return Ok(None) };
        checkpoint.restore(regions)?;
        let step = checkpoint.restart().step;
        if self.env.job.is_none() {
            let dir = dc_sys::files::shown(&self.env.spool);
            eprintln!(
                "dc: resuming from step {step} of an earlier run in {dir}; remove it to start from \
                 scratch"
            );
        }
        Ok(Some(step))
    }

    /// Whether a checkpoint is due.
    #[must_use]
    pub fn checkpoint_due(&self) -> bool {
        self.slot.iter().for_each(Slot::asking);
        self.pace.due(self.began.elapsed()) || self.slot.as_ref().is_some_and(Slot::checkpoint_wanted)
    }

    /// Writes a checkpoint, which is durable on return. On an error no file is left.
    ///
    /// # Errors
    /// When a region id occurs twice, the spool cannot be used, or a step of writing fails.
    pub fn checkpoint(&mut self, step: Step, regions: &[Region<'_>]) -> Result<(), KernelError> {
        self.timed(step, |store, subtask, at| store.checkpoints.write(subtask, at, regions))
    }

    /// Writes all of `input` as a checkpoint with one region, [`STREAM_REGION`]. Returns its length in bytes.
    ///
    /// # Errors
    /// As [`Kernel::checkpoint`], and when `input` fails; `named` describes it in messages.
    pub fn checkpoint_stream(
        &mut self,
        step: Step,
        input: &mut dyn Read,
        named: &str,
    ) -> Result<u64, KernelError> {
        self.timed(step, |store, subtask, at| {
            store.checkpoints.write_stream(subtask, at, STREAM_REGION, input, named)
        })
    }

    fn timed<T>(
        &mut self,
        step: Step,
        write: impl FnOnce(&Store, SubtaskId, Restart) -> Result<T, CheckpointError>,
    ) -> Result<T, KernelError> {
        // A failed write also answers a checkpoint request.
        self.slot.iter().for_each(Slot::answer);
        let subtask = self.env.subtask;
        let begins = self.began.elapsed();
        let written = self.store().and_then(|store| {
            let at = Restart { attempt: store.attempt, step };
            size_limit::as_error(|| write(store, subtask, at)).map_err(KernelError::from)
        });
        // A rank with several subtasks writes a checkpoint of each at the same step: they are due together.
        let continues = self.list.is_some() && self.last_step.replace(step) == Some(step);
        self.pace.tried(begins, self.began.elapsed(), continues);
        if let (Ok(_), Some(slot)) = (&written, &self.slot) {
            slot.checkpointed(step);
        }
        written
    }

    /// Reports how many cells are done.
    pub fn progress(&mut self, cells: u64) {
        match (&self.slot, &mut self.list, self.env.attempt) {
            (Some(slot), Some(list), Some(attempt)) => {
                let (subtask, cells) = list.report(cells);
                slot.cells_of(subtask, attempt, cells);
            }
            (Some(slot), ..) => slot.cells(cells),
            (None, ..) => {}
        }
    }

    #[must_use]
    pub fn subtask(&self) -> SubtaskId {
        self.env.subtask
    }

    /// The rank that this kernel runs as.
    #[must_use]
    pub fn rank(&self) -> Rank {
        self.env.rank
    }

    /// This attempt. For a standalone kernel, the attempt after the newest that has any file in the spool.
    pub fn attempt(&mut self) -> Result<Attempt, KernelError> {
        match self.env.attempt {
            Some(attempt) => Ok(attempt),
            None => Ok(self.store_if_there()?.map_or(Attempt(1), |store| store.attempt)),
        }
    }
}

fn open_slot(env: &Environment) -> Option<Slot> {
    Slot::open(env.progress.as_deref()?, env.rank, env.subtask, env.attempt?).ok()
}

#[cfg(test)]
mod tests;
