//! Status of the scheduler's own host: disk usage, and the time of the last successful backup.

use dc_model::cluster::members::HostFacts;
use dc_sys::files::{Dir, FileError, Op, Sampler, used_percent};
use nix::sys::stat::{Mode, fchmod};
use std::path::Path;
use std::time::Duration;

/// A file in the state directory: the start of the last good backup in seconds since 1970, and a newline.
const BACKED_UP: &str = "backed-up";
const INTERVAL: Duration = Duration::from_secs(1);

pub fn watch(state: &Path, books: &Path) -> Sampler<HostFacts> {
    let (state, books) = (state.to_owned(), books.to_owned());
    Sampler::start(INTERVAL, move || HostFacts {
        state_percent: used_percent(&state),
        books_percent: books.parent().map_or(0, used_percent),
        backup_s: last_backup_s(&state).unwrap_or(0),
        clock_ahead_s: 0,
    })
}

fn last_backup_s(state: &Path) -> Option<u64> {
    let bytes = Dir::open(state).ok()?.read(BACKED_UP, 32).ok()?;
    std::str::from_utf8(&bytes).ok()?.trim_end().parse().ok()
}

/// Records a successful backup for this host's scheduler, whether or not it is running.
pub fn note_backup(state: &Path, taken_s: u64) -> Result<(), FileError> {
    let dir = Dir::open(state)?;
    let mut file = dir.new_file(0o600)?;
    file.append(format!("{taken_s}\n").as_bytes())?;
    // Root's file must be readable for the scheduler's user.
    fchmod(file.begun()?, Mode::from_bits_truncate(0o644))
        .map_err(|errno| FileError::os(Op::Mode, state, errno))?;
    file.commit(BACKED_UP)
}
