//! Checks and prepares a job's files: inputs, outputs, merge targets and default directories.

pub(super) mod broadcast;
pub(super) mod directories;
pub(super) mod items;
pub(super) mod merge_target;
pub(super) mod outputs;
pub(super) mod overwrites;
pub(super) mod row_files;
pub(super) mod stdin;
