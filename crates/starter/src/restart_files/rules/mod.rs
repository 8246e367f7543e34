//! The rules about restart files, without I/O. `saves` groups files, `completeness` says what a save lacks,
//! `generations` and `progress` follow the saves of a running program, and `choice` decides by the
//! `evidence` what a restart goes on from.

pub(super) mod choice;
pub(super) mod claim;
pub(super) mod completeness;
mod dates;
pub(super) mod evidence;
mod file_history;
pub(super) mod generations;
pub(super) mod matched_file;
pub(super) mod numbers;
pub(super) mod progress;
pub(super) mod removal;
pub(super) mod requests;
pub(super) mod saves;
mod stages;
#[cfg(test)]
mod test_files;
