//! The file in which a starter saves the unacknowledged end reports of scripts, so that they survive its death and a
//! reboot. It has a frame for each, with the layout of [`EndReport`].

use super::NodeJobDir;
use dc_model::codec::{ByteFormat, ByteLayout};
use dc_model::stored::StoredFormat;
use dc_model::wire::{AttemptUsage, EndReport, FileFootprint, FrameBuffer, FromStarter, write_frame};
use dc_model::{Outcome, ResultMeta};
use dc_sys::files::{FileError, OpenDir};
use std::io::Read;
use std::path::Path;

pub const END_REPORTS_FILE: &str = "ends";
/// Maximum number of bytes read from the file of saved end reports: enough for all reports that a starter keeps.
const END_REPORTS_FILE_BYTES_MAX: u64 = 8 << 20;

const FRAME_KIND: u8 = 0x43;

struct EndsFormat;
impl ByteFormat for EndsFormat {}

dc_model::layouts! { EndsFormat;
    struct EndReport { subtask, attempt, outcome, ran_ns, stopped, checkpoint, progress_cells, result, oom_seen, usage }
    enum Outcome: u8, "outcome" {
        1 => Exited(status), 2 => Signalled(signal), 3 => NotLaunched { stage, errno }, 4 => OutOfMemory,
    }
    struct ResultMeta { len, crc }
    struct AttemptUsage {
        ; cpu_us | peak_bytes | checkpointed_ns, age_ns | paused_ns, worked_ns, footprint, measured: StoredFormat
    }
    enum FileFootprint: u8, "footprint" { 0 => MayHaveWritten, 1 => NoFiles, 2 => UsesCheckpoints, 4 => OnlyOutput }
}

/// Appends the frame of an end report.
pub fn encode(report: &FromStarter, out: &mut Vec<u8>) {
    if let FromStarter::Ended(end) = report {
        write_frame(out, FRAME_KIND, |w| EndsFormat::put(end, w));
    }
}

fn decode(body: &[u8]) -> Option<FromStarter> {
    EndsFormat::from_bytes(body).ok().map(FromStarter::Ended)
}

/// Durably replaces the file of saved end reports.
pub fn save(dir: &Path, ends: impl Iterator<Item = FromStarter>) -> Result<(), FileError> {
    let mut bytes = Vec::new();
    ends.for_each(|end| encode(&end, &mut bytes));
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
    while let Ok(Some((FRAME_KIND, body))) = frames.next_frame()
        && let Some(end) = decode(body)
    {
        ends.push(end.with_added_age(age.as_nanos() as u64));
    }
    ends
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_end_of_the_first_release_keeps_its_bytes() {
        let stored = "4f00000043040000000200000001010c00000000000000000102000000050000000000000008000000000000000120030000\
                      00000000efbeadde01010000000000000002000000000000000300000000000000";
        let stored = data_encoding::HEXLOWER.decode(stored.as_bytes()).unwrap();
        let end = decode(&stored[5..]).unwrap();
        assert!(
            matches!(end, FromStarter::Ended(EndReport { subtask: dc_model::SubtaskId(4), outcome: Outcome::Exited(1), usage, .. }) if usage.checkpointed_ns == 3)
        );
        let mut again = Vec::new();
        encode(&end, &mut again);
        assert_eq!(again, stored);
    }
}
