//! The file in which a starter saves the unacknowledged end reports of scripts, so that they survive its death and a
//! reboot. docs/design/node-states.md has the format.

use super::NodeJobDir;
use dc_model::wire::{FrameBuffer, FromStarter};
use dc_sys::files::{FileError, OpenDir};
use std::io::Read;
use std::path::Path;

pub const END_REPORTS_FILE: &str = "ends";
/// Maximum number of bytes read from the file of saved end reports: enough for all reports that a starter keeps.
const END_REPORTS_FILE_BYTES_MAX: u64 = 8 << 20;

/// Durably replaces the file of saved end reports.
pub fn save(dir: &Path, ends: impl Iterator<Item = FromStarter>) -> Result<(), FileError> {
    let mut bytes = Vec::new();
    ends.for_each(|end| end.encode(&mut bytes));
    OpenDir::open(dir)?.replace(END_REPORTS_FILE, |file| file.write_all(&bytes))
}

/// Loads the saved end reports, aged by the time since they were written. The user owns the file, so any other content
/// is ignored.
#[must_use]
pub fn load(job_dir: &NodeJobDir) -> Vec<FromStarter> {
    let Ok(file) = job_dir.open_in_job(END_REPORTS_FILE) else { return Vec::new() };
    let age = file.metadata().ok().and_then(|it| it.modified().ok()?.elapsed().ok()).unwrap_or_default();
    let mut bytes = Vec::new();
    let mut frames = FrameBuffer::default();
    let mut ends = Vec::new();
    // After an error, the complete frames before it count.
    let _ = file.take(END_REPORTS_FILE_BYTES_MAX).read_to_end(&mut bytes);
    frames.push(&bytes);
    while let Ok(Some((kind, body))) = frames.next_frame()
        && let Ok(end @ FromStarter::Ended { .. }) = FromStarter::decode(kind, body)
    {
        ends.push(end.with_added_age(age.as_nanos() as u64));
    }
    ends
}
