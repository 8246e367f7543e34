//! Tells what an earlier job has left in an output file from what a new job writes, by the clock of the file system.
//!
//! Several nodes open a shared file in any order. Whichever locks it first truncates it, if its content is from
//! before the job's start. Anybody can set a modification time back, so the time of the last change must agree. Where dc
//! itself has changed a file since, it *marks* the content as old, by a modification time just before the start.
//!
//! Reading the clock removes only what any node of the job would remove, so a node may do so at any time.

use crate::whole_file_lock::whole_file_lock;
use nix::errno::Errno;
use nix::fcntl::{FcntlArg, OFlag, fcntl};
use nix::libc;
use nix::sys::stat::{FileStat, fstat, futimens};
use nix::sys::time::TimeSpec;
use std::fs::File;
use std::io;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::Path;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// Assumed limit on the difference between the clocks of hosts. Some parallel file systems take a file's time from the host
/// that writes it.
pub const CLOCK_SKEW_MAX: Duration = Duration::from_secs(1);

/// Whether a file has content from before this instant, in ns since 1970.
pub(super) fn is_from_before(stat: &FileStat, since_ns: u64) -> bool {
    is_old(stat, since_ns, since_ns)
}

/// The same for a file that nothing marks. `since_ns` has [`CLOCK_SKEW_MAX`] taken off, and the file may have been
/// moved or copied into place within that time.
pub(super) fn is_left_at_submission(stat: &FileStat, since_ns: u64) -> bool {
    is_old(stat, since_ns, since_ns.saturating_add(CLOCK_SKEW_MAX.as_nanos() as u64))
}

fn is_old(stat: &FileStat, since_ns: u64, unchanged_since_ns: u64) -> bool {
    let ns = |seconds, nanoseconds| i128::from(seconds) * 1_000_000_000 + i128::from(nanoseconds);
    let age_ns = i128::from(since_ns) - ns(stat.st_mtime, stat.st_mtime_nsec);
    let changed_ns = ns(stat.st_ctime, stat.st_ctime_nsec);
    // A file system rounds a mark down to its own unit, which the time of the change shows.
    let mut unit_ns = 1_000_000_000;
    while changed_ns % unit_ns != 0 {
        unit_ns /= 10;
    }
    let has_content = stat.st_mode & libc::S_IFMT == libc::S_IFREG && stat.st_size > 0;
    has_content && age_ns > 0 && (changed_ns <= i128::from(unchanged_since_ns) || age_ns <= unit_ns)
}

/// An output file of a job that has written nothing yet.
#[derive(Debug)]
pub struct OldOutput {
    file: File,
    /// The file's modification time when it was opened.
    written: SystemTime,
}

impl OldOutput {
    /// Opens or creates a regular file.
    ///
    /// # Errors
    /// The file cannot be written, or is of another kind.
    pub fn open(path: &Path) -> io::Result<Self> {
        // The reader of a named pipe would take its closing for the end of the output.
        if matches!(path.metadata(), Ok(metadata) if !metadata.is_file()) {
            return Err(Errno::EINVAL.into());
        }
        let file = dc_sys::files::shared::open_output(path, OFlag::O_NONBLOCK | OFlag::O_NOCTTY)?;
        let written = file.metadata()?.modified()?;
        Ok(Self { file, written })
    }

    /// Reads the file system's clock by setting the file's access time. The modification time must stay, because the nodes
    /// of a job that is writing the file go by it.
    ///
    /// # Errors
    /// The file is another user's. Or it cannot be locked, so that one node could truncate it after another has written.
    pub fn read_clock(&self) -> io::Result<SystemTime> {
        fcntl(&self.file, FcntlArg::F_OFD_GETLK(&mut whole_file_lock(libc::F_WRLCK)))?;
        touch_access_time(&self.file)
    }

    /// Makes the content count as older than `since`, unless it does already, or has been written since the file was opened.
    /// It stays new for a job that has started earlier and is writing it.
    ///
    /// # Errors
    /// The file's times cannot be read or set.
    pub fn date_before(&self, since: SystemTime) -> io::Result<()> {
        let is_old = is_from_before(&fstat(&self.file)?, epoch_ns(since));
        let metadata = self.file.metadata()?;
        if !is_old && metadata.len() > 0 && metadata.modified()? == self.written {
            self.file.set_modified(since - Duration::from_nanos(1))?;
        }
        Ok(())
    }

    /// Does what the first node would that goes by this time. It does not wait for the lock, whose holder does the same.
    fn truncate_if_from_before(&self, since: SystemTime) -> io::Result<()> {
        fcntl(&self.file, FcntlArg::F_OFD_SETLK(&whole_file_lock(libc::F_WRLCK)))?;
        let is_old = matches!(fstat(&self.file), Ok(stat) if is_from_before(&stat, epoch_ns(since)));
        let truncated = if is_old { self.file.set_len(0) } else { Ok(()) };
        fcntl(&self.file, FcntlArg::F_OFD_SETLK(&whole_file_lock(libc::F_UNLCK)))?;
        truncated
    }

    /// Empties the file, and returns the time of that by the file system's clock.
    ///
    /// # Errors
    /// The file system refuses.
    pub fn truncate(&self) -> io::Result<SystemTime> {
        self.file.set_len(0)?;
        self.file.metadata()?.modified()
    }
}

/// Reads the file system's clock at the directory of `path`.
///
/// # Errors
/// The directory is missing, or another user's.
pub fn read_clock_beside(path: &Path) -> io::Result<SystemTime> {
    let directory = path.parent().ok_or(Errno::EINVAL)?;
    touch_access_time(&File::options().read(true).custom_flags(libc::O_DIRECTORY).open(directory)?)
}

/// Sets a file's access time, and returns the time at which its file system has done so.
fn touch_access_time(file: &File) -> io::Result<SystemTime> {
    futimens(file, &TimeSpec::UTIME_NOW, &TimeSpec::UTIME_OMIT)?;
    let metadata = file.metadata()?;
    let seconds = u64::try_from(metadata.ctime()).map_err(io::Error::other)?;
    let nanoseconds = u32::try_from(metadata.ctime_nsec()).map_err(io::Error::other)?;
    Ok(UNIX_EPOCH + Duration::new(seconds, nanoseconds))
}

/// Converts a time to ns since 1970; 0 if it is out of range.
#[must_use]
pub fn epoch_ns(time: SystemTime) -> u64 {
    let elapsed = time.duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(elapsed.as_nanos()).unwrap_or(0)
}

/// Returns the time that counts as a job's start, by the clock of these files, after dating their content before it. Returns
/// `None` if a clock cannot be read. Files that cannot be opened are left out, because the launch reports them.
pub(super) fn mark_start(paths: &[impl AsRef<Path>], submitted: SystemTime) -> Option<SystemTime> {
    let mut outputs = Vec::new();
    let mut times = Vec::new();
    for path in paths {
        let Ok(output) = OldOutput::open(path.as_ref()) else { continue };
        // Reading the clock changes the file. If the answer were then lost, no node could tell that the content is old.
        let _ = output.truncate_if_from_before(submitted);
        times.push(output.read_clock().ok()?);
        outputs.push(output);
    }
    let start = start_time(submitted, times.into_iter().min()?);
    for output in outputs {
        // If this fails, the old content is kept.
        let _ = output.date_before(start);
    }
    Some(start)
}

/// Chooses a time that none of the job's own output can precede. Content that is dated just before it must still be new
/// for nodes that go by the submission, because they may have written it.
fn start_time(submitted: SystemTime, now: SystemTime) -> SystemTime {
    let after_submission = submitted + Duration::from_nanos(1);
    after_submission.clamp(now - CLOCK_SKEW_MAX, now)
}

#[cfg(test)]
mod tests {
    use super::*;
    use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
    use std::os::fd::AsFd;

    fn modified(path: &Path) -> SystemTime {
        path.metadata().unwrap().modified().unwrap()
    }

    #[test]
    fn fresh_and_future_content_is_kept_and_counts_as_old() {
        let dir = tempfile::tempdir().unwrap();
        let fresh = dir.path().join("fresh");
        let future = dir.path().join("future");
        std::fs::write(&future, "old").unwrap();
        File::open(&future).unwrap().set_modified(SystemTime::now() + Duration::from_hours(1)).unwrap();
        std::fs::write(&fresh, "old").unwrap();
        let start = mark_start(&[&fresh, &future], UNIX_EPOCH).unwrap();
        for path in [fresh, future] {
            assert_eq!(std::fs::read_to_string(&path).unwrap(), "old");
            assert!(modified(&path) < start);
            std::fs::write(&path, "new").unwrap();
            assert!(modified(&path) >= start);
        }
    }

    #[test]
    fn a_late_reading_leaves_the_jobs_own_output_newer_than_its_submission() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("all");
        std::fs::write(&path, "running").unwrap();
        let began = modified(&path) - Duration::from_millis(100);
        assert!(mark_start(&[&path], began).is_some());
        assert!(modified(&path) >= began);
    }

    #[test]
    fn only_a_mark_makes_changed_content_old() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("all");
        std::fs::write(&path, "running").unwrap();
        let start = modified(&path) - Duration::from_mins(1);
        let is_old = || is_from_before(&nix::sys::stat::stat(&path).unwrap(), epoch_ns(start));
        for back in [Duration::from_millis(1500), Duration::from_hours(1)] {
            File::open(&path).unwrap().set_modified(start - back).unwrap();
            assert!(!is_old(), "{back:?}");
            assert!(!is_left_at_submission(&nix::sys::stat::stat(&path).unwrap(), epoch_ns(start)));
        }
        OldOutput::open(&path).unwrap().date_before(start).unwrap();
        assert!(is_old());
    }

    #[test]
    fn a_mark_counts_on_a_file_system_with_whole_seconds() {
        let mut stat = fstat(tempfile::tempfile().unwrap()).unwrap();
        (stat.st_size, stat.st_ctime, stat.st_ctime_nsec, stat.st_mtime_nsec) = (1, 200, 0, 0);
        for (modified_s, is_old) in [(98, false), (99, true), (100, false)] {
            stat.st_mtime = modified_s;
            assert_eq!(is_from_before(&stat, 100_000_000_000), is_old, "{modified_s}");
        }
    }

    #[test]
    fn content_from_before_the_submission_goes_even_if_the_answer_is_lost() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("all");
        std::fs::write(&path, "old").unwrap();
        mark_start(&[&path], modified(&path) + Duration::from_millis(100)).unwrap();
        assert_eq!(std::fs::read_to_string(&path).unwrap(), "");
    }

    #[test]
    fn the_start_is_as_early_as_the_submission_and_the_clocks_skew_allow() {
        let at = |ms| UNIX_EPOCH + Duration::from_millis(ms);
        assert_eq!(start_time(at(1000), at(9000)), at(8000));
        assert_eq!(start_time(at(8500), at(9000)), at(8500) + Duration::from_nanos(1));
        assert_eq!(start_time(at(9900), at(9000)), at(9000));
    }

    #[test]
    fn the_reader_of_a_named_pipe_sees_no_end() {
        let dir = tempfile::tempdir().unwrap();
        let pipe = dir.path().join("pipe");
        nix::unistd::mkfifo(&pipe, nix::sys::stat::Mode::S_IRWXU).unwrap();
        let reader = File::options().read(true).custom_flags(libc::O_NONBLOCK).open(&pipe).unwrap();
        assert_eq!(mark_start(&[&pipe], UNIX_EPOCH), None);
        let events = PollFd::new(reader.as_fd(), PollFlags::POLLIN);
        assert_eq!(poll(&mut [events], PollTimeout::ZERO), Ok(0));
    }
}
