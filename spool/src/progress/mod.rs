//! Progress of the ranks: one slot of eight aligned words per rank, in a memfd that the starter creates and the kernels
//! map. Only a hint: never journaled, never a proof of life. A rank that corrupts it harms only its own job.
//!
//! The words of a slot: 0 the tag (subtask in the low half, attempt in the high half; 0: nobody yet), 1 cells done,
//! 2 step of the newest checkpoint, or before the first one 1 once the kernel has asked for its restart point,
//! 3 number of checkpoints in the low half, and a [`FailedWrite`] in the high half,
//! 4 the rank's time outside MPI in ns and 5 the attempt that
//! it is of (both written by libdcmpitime; see `work_clock.rs`), 6 not 0 once the kernel has asked whether a checkpoint
//! is due, 7 the tag of the attempt that is asked for a checkpoint now.

pub mod map;
mod reader;
mod slot;
mod slots;
mod work_clock;

pub use reader::ProgressFileReader;
pub use slot::{ProgressSlot, report_work_time};
pub use slots::{ProgressSlots, SlotProgress};
pub use work_clock::{WorkClock, WorkSample, monotonic_ns};

use dc_model::{Attempt, SubtaskId};
use nix::errno::Errno;

/// The size of one rank's progress slot: one cache line, so that two ranks never share one.
pub const PROGRESS_SLOT_BYTES: usize = 64;

const PROGRESS_SLOT_WORDS: usize = PROGRESS_SLOT_BYTES / size_of::<u64>();

const TAG_WORD_INDEX: usize = 0;
const CELLS_WORD_INDEX: usize = 1;
const STEP_WORD_INDEX: usize = 2;
const CHECKPOINT_COUNT_WORD_INDEX: usize = 3;
const WORK_TIME_WORD_INDEX: usize = 4;
const WORK_TIME_ATTEMPT_WORD_INDEX: usize = 5;
const POLLING_WORD_INDEX: usize = 6;
const CHECKPOINT_REQUEST_WORD_INDEX: usize = 7;

const CHECKPOINT_COUNT_MASK: u64 = u32::MAX as u64;

/// The kernel's last write of a checkpoint or result, if the disk has refused it. The disk itself may show nothing of
/// that afterwards, since the unfinished file is removed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct FailedWrite {
    pub errno: Errno,
    pub is_result: bool,
}

impl FailedWrite {
    fn to_word(self) -> u64 {
        (self.errno as u64) << 33 | u64::from(self.is_result) << 32
    }

    fn from_word(word: u64) -> Option<Self> {
        let errno = (word >> 33) as i32;
        if errno == 0 {
            None
        } else {
            Some(Self { errno: Errno::from_raw(errno), is_result: word >> 32 & 1 != 0 })
        }
    }
}

/// Packs subtask and attempt into the tag that names a progress slot's owner. Never 0 for a real attempt, since
/// attempts count from 1.
fn slot_owner_tag(subtask: SubtaskId, attempt: Attempt) -> u64 {
    u64::from(subtask.0) | u64::from(attempt.0) << 32
}

#[cfg(test)]
mod tests;
