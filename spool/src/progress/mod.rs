//! Progress of the ranks: one slot of eight aligned words per rank, in a memory file that the starter creates and the
//! kernels map. Only a hint: never journaled, never a proof of life. A rank that corrupts it harms only the display.
//!
//! The words of a slot: 0 the tag (subtask in the low half, attempt in the high half; 0: nobody yet), 1 cells done,
//! 2 step of the newest checkpoint, 3 number of checkpoints, 4 the rank's time outside MPI in ns and 5 the attempt that
//! it is of (both written by libdcmpitime, `crates/mpitime/`), 6 is 1 once the kernel has asked whether a checkpoint is
//! due, 7 the tag of the attempt that is asked for a checkpoint now.

mod afar;
pub mod map;
mod slot;
mod slots;

pub use afar::Afar;
pub use slot::{Slot, leave_worked};
pub use slots::{Progress, Slots};

use dc_model::{Attempt, SubtaskId};

/// Bytes of a slot: one cache line, so that two ranks never share one.
pub const SLOT_BYTES: usize = 64;

const SLOT_WORDS: usize = SLOT_BYTES / size_of::<u64>();

const TAG: usize = 0;
const CELLS: usize = 1;
const STEP: usize = 2;
const CHECKPOINTS: usize = 3;
const WORKED: usize = 4;
const WORKED_IN: usize = 5;
const ASKING: usize = 6;
const WANTED: usize = 7;

/// Packs subtask and attempt into a slot's tag. Never 0 for a real attempt, since attempts count from 1.
fn tag(subtask: SubtaskId, attempt: Attempt) -> u64 {
    u64::from(subtask.0) | u64::from(attempt.0) << 32
}

#[cfg(test)]
mod tests;
