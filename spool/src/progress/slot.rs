//! The kernel's side of the progress file: its own slot.

use super::map::MappedWords;
use super::work_clock::poll_stamp;
use super::{
    CELLS_WORD_INDEX, CHECKPOINT_COUNT_MASK, CHECKPOINT_COUNT_WORD_INDEX, CHECKPOINT_REQUEST_WORD_INDEX,
    FailedWrite, POLLING_WORD_INDEX, PROGRESS_SLOT_WORDS, STEP_WORD_INDEX, TAG_WORD_INDEX,
    WORK_TIME_ATTEMPT_WORD_INDEX, WORK_TIME_WORD_INDEX, slot_owner_tag,
};
use dc_model::{Attempt, KernelStep, Rank, SubtaskId};
use std::fs::OpenOptions;
use std::io;
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};

/// One rank's progress slot, owned by one attempt.
#[derive(Debug)]
pub struct ProgressSlot {
    words: MappedWords,
    first: usize,
    tag: u64,
}

impl ProgressSlot {
    /// Opens the progress file and takes over the rank's slot. If the same attempt owns it already (a shell kernel
    /// opens it for each command), its values are kept.
    ///
    /// # Errors
    /// When the file cannot be opened and mapped, or has no such slot. Callers continue without it.
    pub fn open(path: &Path, rank: Rank, subtask: SubtaskId, attempt: Attempt) -> io::Result<Self> {
        let (words, first) = map(path, rank)?;
        let slot = Self { words, first, tag: slot_owner_tag(subtask, attempt) };
        if slot.word(TAG_WORD_INDEX).load(Ordering::Acquire) != slot.tag {
            slot.take_over();
        }
        Ok(slot)
    }

    /// Resets the progress slot and tags it with this attempt. The tag is cleared first and set last, so that no reader
    /// sees another attempt's numbers under it. The word that requests a checkpoint is not reset: it names the attempt
    /// it means.
    fn take_over(&self) {
        self.word(TAG_WORD_INDEX).store(0, Ordering::SeqCst);
        for i in [CELLS_WORD_INDEX, STEP_WORD_INDEX, CHECKPOINT_COUNT_WORD_INDEX, POLLING_WORD_INDEX] {
            self.word(i).store(0, Ordering::SeqCst);
        }
        self.word(TAG_WORD_INDEX).store(self.tag, Ordering::SeqCst);
    }

    fn word(&self, i: usize) -> &AtomicU64 {
        &self.words.words()[self.first + i]
    }

    /// Reports how many cells are done.
    pub fn report_cells(&self, cells: u64) {
        self.word(CELLS_WORD_INDEX).store(cells, Ordering::Release);
    }

    /// Reports the cells done in another subtask of the same rank, and retags the slot with that subtask.
    pub fn report_cells_for(&self, subtask: SubtaskId, attempt: Attempt, cells: u64) {
        let tag = slot_owner_tag(subtask, attempt);
        if self.word(TAG_WORD_INDEX).load(Ordering::Acquire) == tag {
            return self.report_cells(cells);
        }
        self.word(TAG_WORD_INDEX).store(0, Ordering::SeqCst);
        self.word(CELLS_WORD_INDEX).store(cells, Ordering::SeqCst);
        self.word(TAG_WORD_INDEX).store(tag, Ordering::SeqCst);
    }

    /// Reports that the kernel would go on from a checkpoint, although it may not have written one yet.
    pub fn report_restore(&self) {
        if self.word(CHECKPOINT_COUNT_WORD_INDEX).load(Ordering::Acquire) & CHECKPOINT_COUNT_MASK == 0 {
            self.word(STEP_WORD_INDEX).store(1, Ordering::Release);
        }
    }

    /// Reports that a checkpoint of this step is on disk.
    pub fn report_checkpoint(&self, step: KernelStep) {
        self.word(STEP_WORD_INDEX).store(step, Ordering::Release);
        self.word(CHECKPOINT_COUNT_WORD_INDEX).fetch_add(1, Ordering::AcqRel);
    }

    /// Reports whether the disk has refused the write that the kernel has just tried.
    pub fn report_write(&self, failed: Option<FailedWrite>) {
        let word = self.word(CHECKPOINT_COUNT_WORD_INDEX);
        word.fetch_and(CHECKPOINT_COUNT_MASK, Ordering::AcqRel);
        word.fetch_or(failed.map_or(0, FailedWrite::to_word), Ordering::AcqRel);
    }

    /// Whether the starter requests a checkpoint of this attempt now.
    #[must_use]
    pub fn is_checkpoint_requested(&self) -> bool {
        self.word(CHECKPOINT_REQUEST_WORD_INDEX).load(Ordering::Acquire) == self.tag
    }

    /// Reports that the kernel polls whether a checkpoint is due.
    pub fn report_polling(&self) {
        let stamp = poll_stamp(&self.words.words()[self.first..], Attempt((self.tag >> 32) as u32));
        self.word(POLLING_WORD_INDEX).store(stamp, Ordering::Relaxed);
    }

    /// The rank's time outside MPI so far, if that is measured.
    #[must_use]
    pub fn worked_ns(&self) -> Option<u64> {
        let attempt = Attempt((self.tag >> 32) as u32);
        Some(super::work_clock::sample_now(&self.words.words()[self.first..], attempt)?.worked_ns)
    }

    /// Clears a checkpoint request for this attempt.
    pub fn clear_checkpoint_request(&self) {
        let _ = self.word(CHECKPOINT_REQUEST_WORD_INDEX).compare_exchange(
            self.tag,
            0,
            Ordering::AcqRel,
            Ordering::Relaxed,
        );
    }
}

/// Stores a rank's time outside MPI in its slot, and changes nothing else there.
///
/// # Errors
/// As [`ProgressSlot::open`].
pub fn report_work_time(path: &Path, rank: Rank, attempt: Attempt, ns: u64) -> io::Result<()> {
    let (words, first) = map(path, rank)?;
    words.words()[first + WORK_TIME_WORD_INDEX].store(ns, Ordering::SeqCst);
    words.words()[first + WORK_TIME_ATTEMPT_WORD_INDEX].store(attempt.0.into(), Ordering::SeqCst);
    Ok(())
}

/// Maps the file up to the end of a rank's slot. Returns the words and the index of the slot's first word.
pub(super) fn map(path: &Path, rank: Rank) -> io::Result<(MappedWords, usize)> {
    let file = OpenOptions::new().read(true).write(true).open(path)?;
    let first = rank.0 as usize * PROGRESS_SLOT_WORDS;
    Ok((MappedWords::map(&file, first + PROGRESS_SLOT_WORDS)?, first))
}
