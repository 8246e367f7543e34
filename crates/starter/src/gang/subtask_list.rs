//! The file that lists a rank's subtasks, if there are several: a line each, as in dc-kernel(7).

use crate::checkpoint::RestartCheckpoint;
use dc_model::args::SubtaskArgEntry;
use dc_model::wire::AttemptLaunch;
use nix::sys::stat::{fstat, futimens};
use nix::sys::time::TimeSpec;
use nix::sys::uio::pread;
use std::os::fd::OwnedFd;
use std::os::unix::ffi::OsStrExt;

/// Formats one subtask's line of `DC_SUBTASK_FILE`: number, cells, block or `-`, checkpoint or `-`, then its arguments,
/// with tabs between.
pub fn subtask_line(launch: &AttemptLaunch, origin: Option<&RestartCheckpoint>) -> Vec<u8> {
    let block = match launch.block {
        Some(block) => block.to_string(),
        None => "-".to_owned(),
    };
    let mut subtask_line = format!("{}\t{}\t{block}\t", launch.subtask, launch.cells).into_bytes();
    match origin {
        Some(origin) => append_escaped_field(origin.path.as_os_str().as_bytes(), &mut subtask_line),
        None => subtask_line.push(b'-'),
    }
    for entry in &launch.args {
        if let SubtaskArgEntry::Argument(arg) = SubtaskArgEntry::from(&entry[..]) {
            subtask_line.push(b'\t');
            append_escaped_field(arg, &mut subtask_line);
        }
    }
    subtask_line.push(b'\n');
    subtask_line
}

/// Clears the file's time of access, so that [`is_unread`] sees the next read. Not where reads do not set that time.
pub fn watch_reads(file: &OwnedFd) {
    let set = |accessed| _ = futimens(file, &accessed, &TimeSpec::UTIME_OMIT);
    set(TimeSpec::new(0, 0));
    let _ = pread(file, &mut [0], 0);
    set(if is_unread(file) { TimeSpec::UTIME_NOW } else { TimeSpec::new(0, 0) });
}

pub fn is_unread(file: &OwnedFd) -> bool {
    matches!(fstat(file), Ok(stat) if stat.st_atime == 0)
}

fn append_escaped_field(text: &[u8], subtask_line: &mut Vec<u8>) {
    for byte in text {
        match byte {
            b'\t' => subtask_line.extend(b"\\t"),
            b'\n' => subtask_line.extend(b"\\n"),
            b'\\' => subtask_line.extend(b"\\\\"),
            other => subtask_line.push(*other),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dc_model::{Attempt, CpuSet, GridBlock, Rank, SubtaskId};

    #[test]
    fn subtask_line_escapes_tabs_and_newlines() {
        let launch = AttemptLaunch {
            subtask: SubtaskId(3),
            attempt: Attempt(1),
            rank: Rank(0),
            cpus: CpuSet::new(),
            cores: 1,
            numa: None,
            cells: 9,
            block: Some(GridBlock { x0: 0, y0: 1, x1: 2, y1: 3 }),
            args: vec![b"a\tb\n".to_vec(), b"c\\".to_vec()],
            resume_before: None,
            predecessor: None,
            follows_unused_grants: false,
            resources: Default::default(),
        };
        assert_eq!(subtask_line(&launch, None), b"3\t9\t0 1 2 3\t-\ta\\tb\\n\tc\\\\\n");
    }
}
