//! Status of the scheduler's own host: disk usage, and the time of the last successful backup.

use dc_model::cluster::query::members::HeadHostStatus;
use dc_sys::files::{BackgroundSampler, FileError, FileOp, OpenDir, disk_used_percent};
use nix::sys::stat::{Mode, fchmod};
use std::path::Path;
use std::time::Duration;

/// The file in the state directory that holds the start time of the last successful backup: seconds since 1970, and a
/// newline.
const LAST_BACKUP_FILE: &str = "backed-up";
const SAMPLE_INTERVAL: Duration = Duration::from_secs(1);

pub fn start_host_sampler(state: &Path, books: &Path) -> BackgroundSampler<HeadHostStatus> {
    let state = state.to_owned();
    let books = books.to_owned();
    BackgroundSampler::start(SAMPLE_INTERVAL, move || HeadHostStatus {
        state_percent: disk_used_percent(&state),
        accounting_percent: match books.parent() {
            Some(dir) => disk_used_percent(dir),
            None => 0,
        },
        backup_s: last_backup_s(&state).unwrap_or(0),
        clock_ahead_s: 0,
    })
}

fn last_backup_s(state: &Path) -> Option<u64> {
    let bytes = OpenDir::open(state).ok()?.read(LAST_BACKUP_FILE, 32).ok()?;
    std::str::from_utf8(&bytes).ok()?.trim_end().parse().ok()
}

/// Records a successful backup for this host's scheduler, whether or not it is running.
pub fn record_backup_time(state: &Path, taken_s: u64) -> Result<(), FileError> {
    let dir = OpenDir::open(state)?;
    let mut file = dir.new_file(0o600)?;
    file.append(format!("{taken_s}\n").as_bytes())?;
    // Root's file must be readable for the scheduler's user.
    fchmod(file.open_for_reading()?, Mode::from_bits_truncate(0o644))
        .map_err(|errno| FileError::os(FileOp::Mode, state, errno))?;
    file.commit(LAST_BACKUP_FILE)
}
