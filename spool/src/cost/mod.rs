//! A kernel's cost as measured by earlier runs, kept under the user's state directory in one small file per
//! kernel, and one for each of its domains and lists. Only a hint: it is never synced, a damaged file counts as none, and nothing depends on it.

mod codec;
mod detached;
mod store;
mod times;

pub use codec::{COST_BYTES_MAX, ENTRIES_MAX, decode, encode};
pub use detached::{BlockTime, DetachedJobTimes};
pub use store::{CostDir, STORED_KERNELS_MAX, state_directory};
pub use times::{decode_times, encode_times};

use dc_model::CostSums;
use dc_model::job::ContentHash;
use dc_sys::files::{FileError, escaped};
use std::path::PathBuf;
use thiserror::Error;

/// The conditions, besides the kernel, under which a cost was measured.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct CostKey {
    /// XXH3-64 of the node's identity: its name, its processor, its cores.
    pub node: u64,
    /// XXH3-64 of the arguments that all subtasks share, and of the cores per subtask.
    pub arguments: u64,
}

/// A kernel's measured costs on one node with one set of arguments (one [`CostKey`]).
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct CostEntry {
    pub key: CostKey,
    /// When the entry was last updated, in seconds since 1970.
    pub last_s: u64,
    pub sums: CostSums,
}

/// All measured costs of a kernel: at most [`ENTRIES_MAX`] entries, sorted by key.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct KernelCost {
    /// The hash of the kernel's executable.
    pub kernel: ContentHash,
    pub entries: Vec<CostEntry>,
}

impl KernelCost {
    #[must_use]
    pub fn new(kernel: ContentHash) -> Self {
        Self { kernel, entries: Vec::new() }
    }

    /// Adds a run's measurements. Older ones weigh at most [`OLD_WEIGHT_FACTOR_MAX`] times as much, so that a few runs
    /// suffice to adapt to a changed machine. Beyond [`ENTRIES_MAX`] the oldest entry is dropped.
    pub fn add(&mut self, key: CostKey, measured: CostSums, now_s: u64) {
        match self.entries.binary_search_by_key(&key, |entry| entry.key) {
            Ok(at) => {
                if let Some(entry) = self.entries.get_mut(at) {
                    entry
                        .sums
                        .cap_weight(measured.observations().max(1).saturating_mul(OLD_WEIGHT_FACTOR_MAX));
                    entry.sums.add(measured);
                    entry.last_s = now_s;
                }
            }
            Err(at) => {
                self.entries.insert(at, CostEntry { key, last_s: now_s, sums: measured });
                if self.entries.len() > ENTRIES_MAX {
                    let others = self.entries.iter().enumerate().filter(|(_, entry)| entry.key != key);
                    if let Some((oldest, _)) = others.min_by_key(|(_, entry)| entry.last_s) {
                        self.entries.remove(oldest);
                    }
                }
            }
        }
    }
}

/// The maximum weight of all older measurements, as a multiple of the newest run's.
pub const OLD_WEIGHT_FACTOR_MAX: u64 = 4;

/// Why costs could not be read or stored. Callers may ignore this error.
#[derive(Clone, PartialEq, Eq, Debug, Error)]
pub enum CostStoreError {
    #[error(transparent)]
    File(#[from] FileError),
    /// Another dcrun held the directory's lock for too long.
    #[error("{} is locked by another dcrun", escaped(.0))]
    Busy(PathBuf),
    /// A newer dc wrote the file, which is left untouched.
    #[error("{} was written by a newer dc (format {found}; this dc reads up to {known})", escaped(.path))]
    Newer {
        path: PathBuf,
        found: u16,
        /// The newest version that this dc reads.
        known: u16,
    },
    /// The file is damaged; the next run that measures costs replaces it.
    #[error("{} is damaged", escaped(.0))]
    Damaged(PathBuf),
}

#[cfg(test)]
mod tests;
