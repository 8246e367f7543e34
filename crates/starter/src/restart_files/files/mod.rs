//! Access to a program's restart files: it lists, opens and moves them, finds their writers, and keeps dc's
//! note beside them.

pub(super) mod aside;
pub(super) mod file_starts;
pub(super) mod glob;
pub(super) mod note;
pub(super) mod numbered;
pub(super) mod opened;
pub(super) mod pattern_lock;
pub(super) mod stop_files;
pub(super) mod writers;

/// Whether dc has made a file of this name in the program's directory.
pub(super) fn is_name_of_dc(name: &str) -> bool {
    aside::is_aside_name(name)
        || name.starts_with(note::NOTE_PREFIX)
        || name.starts_with(pattern_lock::LOCK_FILE)
}
