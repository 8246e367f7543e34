//! The interface to dc for programs that dcrun starts; the C library and the shell commands only wrap it. It
//! writes checkpoints and results, and never removes one.

mod cells;
mod checkpoint_schedule;
mod domain;
mod env;
mod error;
pub mod next;
mod restart;
mod result_shape;
mod size_limit;
mod standalone;
mod store;
mod subtask_list;
mod whole_rank;

pub use checkpoint_schedule::CheckpointSchedule;
pub use env::{DEFAULT_STANDALONE_SPOOL, KernelEnv, KernelEnvError};
pub use error::{KernelDomainError, KernelError};
pub use standalone::{StandaloneSpoolError, standalone_job_uuid};

pub use subtask_list::RankSubtask;

use crate::checkpoint::{CheckpointError, Region, RegionMut};
use crate::progress::{FailedWrite, ProgressSlot};
use dc_domain::Domain;
use dc_model::{Attempt, KernelStep, Rank, Restart, SubtaskId};
use dc_sys::files::{DiskIo, RealDisk};
use std::io::Read;
use std::sync::Arc;
use std::time::Instant;
use store::KernelStore;
use subtask_list::RankSubtaskList;

/// The id of the only region in a shell kernel's checkpoint.
pub const STREAM_REGION_ID: u32 = 0;

fn has_lost_process(oom_kills_file: Option<&std::path::Path>) -> bool {
    oom_kills_file.and_then(dc_sys::oom::read_oom_kill_count) > Some(0)
}

/// The end of a stream, which is an error after a kill at the rank's memory limit.
struct OomCheck(Option<std::path::PathBuf>);

impl Read for OomCheck {
    fn read(&mut self, _: &mut [u8]) -> std::io::Result<usize> {
        if has_lost_process(self.0.as_deref()) { Err(nix::errno::Errno::ENOMEM.into()) } else { Ok(0) }
    }
}

/// A kernel's handle to dc: its environment, its progress slot, and its part of the spool.
#[derive(Debug)]
pub struct Kernel {
    env: KernelEnv,
    disk: Arc<dyn DiskIo>,
    store: Option<KernelStore>,
    slot: Option<ProgressSlot>,
    domain: Option<Domain>,
    /// The subtasks of a rank that has several; read by the first [`Kernel::select`].
    subtask_list: Option<RankSubtaskList>,
    started_at: Instant,
    checkpoint_schedule: CheckpointSchedule,
    /// The step of the last checkpoint.
    last_step: Option<KernelStep>,
}

impl Kernel {
    /// Creates the kernel's handle from the process's `DC_` environment variables.
    ///
    /// # Errors
    /// When a variable is malformed, or some of a job's variables are set and others missing.
    pub fn from_env() -> Result<Self, KernelError> {
        Ok(Self::new(KernelEnv::read(std::env::var_os)?, Arc::new(RealDisk)))
    }

    /// Like [`Self::from_env`], but without opening the progress slot, whose use signals to dc that the rank expects
    /// restarts.
    ///
    /// # Errors
    /// As [`Self::from_env`].
    pub fn from_env_without_progress() -> Result<Self, KernelError> {
        let mut env = KernelEnv::read(std::env::var_os)?;
        let progress_file = env.progress_file.take();
        let mut kernel = Self::new(env, Arc::new(RealDisk));
        kernel.env.progress_file = progress_file;
        Ok(kernel)
    }

    /// Creates the kernel's handle from the given environment and disk. Only the progress slot is opened at once, and
    /// it is optional.
    #[must_use]
    pub fn new(env: KernelEnv, disk: Arc<dyn DiskIo>) -> Self {
        let slot = open_progress_slot(&env);
        let checkpoint_schedule =
            CheckpointSchedule::new(env.checkpoint_interval, env.checkpoint_budget_percent);
        let (store, domain, subtask_list, last_step) = (None, None, None, None);
        Self {
            env,
            disk,
            store,
            slot,
            domain,
            subtask_list,
            started_at: Instant::now(),
            checkpoint_schedule,
            last_step,
        }
    }

    /// Fills the regions from the checkpoint to resume from; returns its step, or `None` to start from the
    /// beginning. The file is verified before anything is changed; if it is damaged, the one before it is
    /// used, with a line on standard error.
    ///
    /// # Errors
    /// When there are checkpoints but none can be used: that is never a reason to start from the beginning.
    pub fn restore(&mut self, regions: &mut [RegionMut<'_>]) -> Result<Option<KernelStep>, KernelError> {
        let Some(checkpoint) = self.restart_point()? else { return Ok(None) };
        checkpoint.restore(regions)?;
        let step = checkpoint.restart().step;
        if self.env.job.is_none() {
            let dir = dc_sys::files::escaped(&self.env.spool);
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
        self.slot.iter().for_each(ProgressSlot::report_polling);
        self.checkpoint_schedule.is_due(self.started_at.elapsed())
            || self.slot.as_ref().is_some_and(ProgressSlot::is_checkpoint_requested)
    }

    /// Writes a checkpoint, which is durable on return. On an error no file is left.
    ///
    /// # Errors
    /// When a region id occurs twice, the spool cannot be used, or a step of writing fails.
    pub fn checkpoint(&mut self, step: KernelStep, regions: &[Region<'_>]) -> Result<(), KernelError> {
        self.write_timed_checkpoint(step, |store, subtask, at| store.checkpoints.write(subtask, at, regions))
    }

    /// Writes all of `input` as a checkpoint with one region, [`STREAM_REGION_ID`]. Returns its length in bytes.
    ///
    /// # Errors
    /// As [`Kernel::checkpoint`], and when `input` fails; `named` describes it in messages.
    pub fn checkpoint_stream(
        &mut self,
        step: KernelStep,
        input: &mut dyn Read,
        named: &str,
    ) -> Result<u64, KernelError> {
        // The writer of a pipe may be killed while this reads.
        let input = &mut input.chain(OomCheck(self.env.oom_kills_file.clone()));
        self.write_timed_checkpoint(step, |store, subtask, at| {
            store.checkpoints.write_stream(subtask, at, STREAM_REGION_ID, input, named)
        })
    }

    fn write_timed_checkpoint<T>(
        &mut self,
        step: KernelStep,
        write: impl FnOnce(&KernelStore, SubtaskId, Restart) -> Result<T, CheckpointError>,
    ) -> Result<T, KernelError> {
        // A failed write also answers a checkpoint request.
        self.slot.iter().for_each(ProgressSlot::clear_checkpoint_request);
        // A shell goes on after such a kill, and a retry with more memory would keep what it has made of that.
        if has_lost_process(self.env.oom_kills_file.as_deref()) {
            return Err(KernelError::OutOfMemory);
        }
        let subtask = self.env.subtask;
        let write_start = self.started_at.elapsed();
        let written = self.store().and_then(|store| {
            let at = Restart { attempt: store.attempt, step };
            size_limit::with_sigxfsz_blocked(|| write(store, subtask, at)).map_err(KernelError::from)
        });
        // A rank with several subtasks writes a checkpoint of each at the same step: they are due together.
        let continues = self.subtask_list.is_some() && self.last_step.replace(step) == Some(step);
        self.checkpoint_schedule.record_write(write_start, self.started_at.elapsed(), continues);
        if let (Ok(_), Some(slot)) = (&written, &self.slot) {
            slot.report_checkpoint(step);
        }
        self.report_write(&written, false);
        written
    }

    /// Tells the starter if the disk has refused a write, so that the kernel's failure does not count as its own.
    fn report_write<T>(&mut self, written: &Result<T, KernelError>, is_result: bool) {
        let errno = written.as_ref().err().and_then(KernelError::disk_fault);
        if errno.is_some() && self.slot.is_none() {
            self.slot = open_progress_slot(&self.env);
        }
        if let Some(slot) = &self.slot {
            slot.report_write(errno.map(|errno| FailedWrite { errno, is_result }));
        }
    }

    /// Reports how many cells are done.
    pub fn progress(&mut self, cells: u64) {
        match (&self.slot, &mut self.subtask_list, self.env.attempt) {
            (Some(slot), Some(list), Some(attempt)) => {
                let (subtask, cells) = list.record_progress(cells);
                slot.report_cells_for(subtask, attempt, cells);
            }
            (Some(slot), ..) => slot.report_cells(cells),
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

    /// Returns the number of the current attempt. For a standalone kernel, it is the one after the newest attempt that
    /// has any file in the spool.
    pub fn attempt(&mut self) -> Result<Attempt, KernelError> {
        match self.env.attempt {
            Some(attempt) => Ok(attempt),
            None => Ok(self.store_if_exists()?.map_or(Attempt(1), |store| store.attempt)),
        }
    }
}

fn open_progress_slot(env: &KernelEnv) -> Option<ProgressSlot> {
    ProgressSlot::open(env.progress_file.as_deref()?, env.rank, env.subtask, env.attempt?).ok()
}

#[cfg(test)]
mod tests;
