//! What a result depends on, and so whether a later run may keep it: docs/design/rerun.md has the rules.
//!
//! A job notes its [`Sources`] when a run begins. `--rerun`, `--resume`, `--continue` and a step of a requeued script ask
//! one [`SourceCheck`] what has changed since. Nothing here decides what follows from a change.

mod check;
mod fingerprint;
mod made_files;
mod members;
mod names;
mod output;
mod pipe;
mod scripts;
mod sources;

pub(crate) use check::{Change, SourceCheck};
pub(crate) use fingerprint::file_fingerprint;
pub(crate) use made_files::{MADE_FILES_EXTENSION, MadeFiles, note_made_files};
pub(crate) use members::{Members, Places};
pub(crate) use names::{names_in_arguments, names_of_any_subtask, output_name_matches, redirected_names};
pub(crate) use output::{OutputFile, StdoutKind};
pub(crate) use pipe::peek_piped_input;
pub use sources::note_sources;
pub(crate) use sources::{HashedFile, RunEnd, Sources, locate, wait_for_file_clock};
