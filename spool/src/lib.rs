//! The spool: the only code that knows how dc's durable files are written, read and named.
//! Their formats are described byte by byte in `docs/formats/spool-format.md`.

pub mod checkpoint;
pub mod cost;
#[cfg(test)]
mod format_doc;
pub mod header;
pub mod job;
pub mod journal;
pub mod kernel;
pub mod layout;
pub mod lock;
pub mod pending_state;
#[cfg(test)]
mod power_cut_tests;
pub mod progress;
#[cfg(test)]
mod read_fault_tests;
pub mod record_file;
pub mod result;
pub mod spool;

pub use spool::{ResumedSpool, Spool, SpoolError, SpoolRemoval};
