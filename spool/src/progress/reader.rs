//! Reads the slots of a starter that may belong to another user: by read calls and never by mapping, so that
//! nothing the other side does to the file can crash the reader.

use super::{
    CELLS_WORD_INDEX, CHECKPOINT_COUNT_MASK, CHECKPOINT_COUNT_WORD_INDEX, FailedWrite, POLLING_WORD_INDEX,
    PROGRESS_SLOT_BYTES, PROGRESS_SLOT_WORDS, STEP_WORD_INDEX, SlotProgress, TAG_WORD_INDEX,
};
use dc_model::{Attempt, Rank, SubtaskId};
use nix::fcntl::{FcntlArg, SealFlag, fcntl};
use std::fs::File;
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::fs::FileExt;

/// Reads a progress file without mapping it.
#[derive(Debug)]
pub struct ProgressFileReader(File);

impl ProgressFileReader {
    /// Wraps the descriptor of a progress file received from another process.
    ///
    /// # Errors
    /// When the descriptor is not a sealed memfd: reading another kind of file could block forever.
    pub fn new(fd: OwnedFd) -> io::Result<Self> {
        let seals = SealFlag::from_bits_retain(fcntl(&fd, FcntlArg::F_GET_SEALS)?);
        if !seals.contains(SealFlag::F_SEAL_SHRINK) {
            return Err(io::Error::new(io::ErrorKind::InvalidInput, "is not sealed against shrinking"));
        }
        Ok(Self(File::from(fd)))
    }

    /// The progress in a rank's slot; `None` if the slot is unused or a new attempt is just taking it over.
    #[must_use]
    pub fn read(&self, rank: Rank) -> Option<SlotProgress> {
        let (before, after) = (self.read_slot_words(rank)?, self.read_slot_words(rank)?);
        let tag = before[TAG_WORD_INDEX];
        let attempt = Attempt((tag >> 32) as u32);
        (tag == after[TAG_WORD_INDEX] && attempt != Attempt(0)).then_some(SlotProgress {
            subtask: SubtaskId(tag as u32),
            attempt,
            cells: before[CELLS_WORD_INDEX],
            step: before[STEP_WORD_INDEX],
            checkpoints: before[CHECKPOINT_COUNT_WORD_INDEX] & CHECKPOINT_COUNT_MASK,
            failed_write: FailedWrite::from_word(before[CHECKPOINT_COUNT_WORD_INDEX]),
            polls_for_checkpoints: before[POLLING_WORD_INDEX] != 0,
        })
    }

    fn read_slot_words(&self, rank: Rank) -> Option<[u64; PROGRESS_SLOT_WORDS]> {
        let mut bytes = [0; PROGRESS_SLOT_BYTES];
        self.0.read_exact_at(&mut bytes, u64::from(rank.0) * PROGRESS_SLOT_BYTES as u64).ok()?;
        let mut words = [0; PROGRESS_SLOT_WORDS];
        let (raw_words, _) = bytes.as_chunks();
        for (word, raw) in words.iter_mut().zip(raw_words) {
            *word = u64::from_ne_bytes(*raw);
        }
        Some(words)
    }
}
