//! Access to a program's restart files: it lists, opens and moves them, finds their writers, and keeps dc's
//! note beside them.

pub(super) mod aside;
pub(super) mod file_starts;
pub(super) mod glob;
pub(super) mod note;
pub(super) mod opened;
pub(super) mod stop_files;
pub(super) mod writers;
