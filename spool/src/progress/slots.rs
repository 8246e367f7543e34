//! The progress file as the starter and dcrun see it, with the slots of all ranks.

use super::map::MappedWords;
use super::work_clock::{WorkSample, last_sample, sample_now};
use super::{
    CELLS_WORD_INDEX, CHECKPOINT_COUNT_MASK, CHECKPOINT_COUNT_WORD_INDEX, CHECKPOINT_REQUEST_WORD_INDEX,
    FailedWrite, POLLING_WORD_INDEX, PROGRESS_SLOT_BYTES, PROGRESS_SLOT_WORDS, STEP_WORD_INDEX,
    TAG_WORD_INDEX, WORK_TIME_ATTEMPT_WORD_INDEX, WORK_TIME_WORD_INDEX, slot_owner_tag,
};
use dc_model::{Attempt, KernelStep, Rank, SubtaskId};
use nix::fcntl::{FcntlArg, SealFlag, fcntl};
use nix::sys::memfd::{MFdFlags, memfd_create};
use std::fs::File;
use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::sync::atomic::{AtomicU64, Ordering};

/// The progress that a rank reports.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct SlotProgress {
    /// The subtask that the rank works on.
    pub subtask: SubtaskId,
    pub attempt: Attempt,
    /// Cells done; the kernel's own count.
    pub cells: u64,
    /// Step of the newest checkpoint written in this attempt. Before the first: 1 if the kernel has asked for its
    /// restart point, else 0.
    pub step: KernelStep,
    /// Number of checkpoints written in this attempt.
    pub checkpoints: u64,
    /// Whether the kernel has polled for due checkpoints, and so would notice a request.
    pub polls_for_checkpoints: bool,
    pub failed_write: Option<FailedWrite>,
}

impl SlotProgress {
    #[must_use]
    pub fn uses_checkpoints(&self) -> bool {
        self.polls_for_checkpoints || self.checkpoints > 0 || self.step > 0
    }
}

/// The progress slots of all ranks of a job.
#[derive(Debug)]
pub struct ProgressSlots {
    file: File,
    words: MappedWords,
    ranks: u32,
}

impl ProgressSlots {
    /// Creates a memfd with a progress slot for each of `ranks` ranks. The descriptor is close-on-exec, and the size is
    /// sealed.
    pub fn create(ranks: u32) -> io::Result<Self> {
        let fd = memfd_create("dc-progress", MFdFlags::MFD_CLOEXEC | MFdFlags::MFD_ALLOW_SEALING)?;
        let file = File::from(fd);
        file.set_len(u64::from(ranks.max(1)) * PROGRESS_SLOT_BYTES as u64)?;
        let seals = SealFlag::F_SEAL_SHRINK | SealFlag::F_SEAL_GROW | SealFlag::F_SEAL_SEAL;
        fcntl(&file, FcntlArg::F_ADD_SEALS(seals))?;
        Self::map_file(file, ranks)
    }

    /// Opens a file made by [`ProgressSlots::create`] and inherited from another process.
    ///
    /// # Errors
    /// When the descriptor is not such a file, or has too few slots.
    pub fn from_fd(fd: OwnedFd, ranks: u32) -> io::Result<Self> {
        Self::map_file(File::from(fd), ranks)
    }

    fn map_file(file: File, ranks: u32) -> io::Result<Self> {
        let words = MappedWords::map(&file, ranks.max(1) as usize * PROGRESS_SLOT_WORDS)?;
        Ok(Self { file, words, ranks })
    }

    fn slot(&self, rank: Rank) -> Option<&[AtomicU64]> {
        if rank.0 >= self.ranks {
            return None;
        }
        let (slots, _) = self.words.words().as_chunks::<PROGRESS_SLOT_WORDS>();
        Some(slots.get(rank.0 as usize)?)
    }

    /// The progress in a rank's slot; `None` if the slot is unused or a new attempt is just taking it over. The values
    /// belong to one attempt, but are not an atomic snapshot.
    #[must_use]
    pub fn read(&self, rank: Rank) -> Option<SlotProgress> {
        let slot = self.slot(rank)?;
        let before = slot[TAG_WORD_INDEX].load(Ordering::Acquire);
        let [cells, step, checkpoints, asking] =
            [CELLS_WORD_INDEX, STEP_WORD_INDEX, CHECKPOINT_COUNT_WORD_INDEX, POLLING_WORD_INDEX]
                .map(|i| slot[i].load(Ordering::Acquire));
        let after = slot[TAG_WORD_INDEX].load(Ordering::Acquire);
        let (subtask, attempt) = (SubtaskId(before as u32), Attempt((before >> 32) as u32));
        (before == after && attempt != Attempt(0)).then_some(SlotProgress {
            subtask,
            attempt,
            cells,
            step,
            checkpoints: checkpoints & CHECKPOINT_COUNT_MASK,
            polls_for_checkpoints: asking != 0,
            failed_write: FailedWrite::from_word(checkpoints),
        })
    }

    /// The time outside MPI that the rank reported for this attempt, in ns; 0 if none.
    #[must_use]
    pub fn worked_ns(&self, rank: Rank, attempt: Attempt) -> u64 {
        let slot = self.slot(rank).filter(|slot| {
            slot[WORK_TIME_ATTEMPT_WORD_INDEX].load(Ordering::Acquire) == u64::from(attempt.0)
        });
        slot.map_or(0, |slot| slot[WORK_TIME_WORD_INDEX].load(Ordering::Acquire))
    }

    /// The time outside MPI of a rank that publishes it while it runs, in ns.
    #[must_use]
    pub fn worked_ns_so_far(&self, rank: Rank, attempt: Attempt) -> Option<u64> {
        sample_now(self.slot(rank)?, attempt).map(|now| now.worked_ns)
    }

    /// Such a rank's time outside MPI at its last poll for a checkpoint.
    #[must_use]
    pub fn work_sample(&self, rank: Rank, attempt: Attempt) -> Option<WorkSample> {
        last_sample(self.slot(rank)?, attempt)
    }

    /// Requests a checkpoint from this attempt: its next poll reports one as due. A later attempt in the same slot is
    /// not affected.
    pub fn request_checkpoint(&self, rank: Rank, subtask: SubtaskId, attempt: Attempt) {
        if let Some(slot) = self.slot(rank) {
            slot[CHECKPOINT_REQUEST_WORD_INDEX].store(slot_owner_tag(subtask, attempt), Ordering::Release);
        }
    }

    /// Whether this attempt was asked for a checkpoint, and has not begun to write it.
    #[must_use]
    pub fn is_checkpoint_requested(&self, rank: Rank, subtask: SubtaskId, attempt: Attempt) -> bool {
        let Some(slot) = self.slot(rank) else { return false };
        slot[CHECKPOINT_REQUEST_WORD_INDEX].load(Ordering::Acquire) == slot_owner_tag(subtask, attempt)
    }

    /// Reports a checkpoint that was stored for a rank which does not use its slot.
    pub fn report_checkpoint(&self, rank: Rank, subtask: SubtaskId, attempt: Attempt, step: KernelStep) {
        let (Some(slot), tag) = (self.slot(rank), slot_owner_tag(subtask, attempt)) else { return };
        let before = self.read(rank).filter(|it| it.attempt == attempt && it.subtask == subtask);
        if before.is_none() {
            [TAG_WORD_INDEX, CELLS_WORD_INDEX].into_iter().for_each(|at| slot[at].store(0, Ordering::SeqCst));
        }
        let count = before.map_or(0, |it| it.checkpoints) + 1;
        for (at, value) in
            [(STEP_WORD_INDEX, step), (CHECKPOINT_COUNT_WORD_INDEX, count), (TAG_WORD_INDEX, tag)]
        {
            slot[at].store(value, Ordering::SeqCst);
        }
    }

    /// Number of slots.
    #[must_use]
    pub fn ranks(&self) -> u32 {
        self.ranks
    }
}

impl AsFd for ProgressSlots {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.file.as_fd()
    }
}
