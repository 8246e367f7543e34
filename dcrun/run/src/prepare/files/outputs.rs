//! Truncates output files that several nodes write, on the submitting host, when the job starts.
//!
//! The nodes may be faster than dcrun. So whoever first locks such a file truncates it, if it was last written before
//! the submission.

use dc_model::syntax::pattern::{FilePattern, PatternValues};
use dc_model::wire::{OutputSink, StreamPlan};
use dc_model::{Rank, SubtaskArgs, SubtaskId};
use dc_starter::client::whole_file_lock;
use nix::errno::Errno;
use nix::fcntl::{FcntlArg, fcntl};
use nix::libc;
use nix::sys::stat::futimens;
use nix::sys::time::TimeSpec;
use std::ffi::OsStr;
use std::fs::File;
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// Assumed limit on clock skew between a node and this host, used when no file gives the time.
const CLOCK_SKEW_MAX: Duration = Duration::from_secs(1);

/// The output files of a new job that several nodes write, with what an earlier job has left in them.
#[derive(Debug, Default)]
pub(crate) struct OldOutputs {
    /// The files are opened again by name, since the user may move one away while the job waits.
    paths: Vec<PathBuf>,
    since_ns: u64,
}

impl OldOutputs {
    /// Opens or creates the files. `row` is a row that runs, for files that are named by columns.
    pub(crate) fn open(plan: &StreamPlan, cwd: &Path, row: SubtaskArgs) -> Self {
        let unseen = SystemTime::now() - CLOCK_SKEW_MAX;
        let names = PatternValues {
            name: plan.name.clone(),
            user: plan.user.clone(),
            row,
            ..PatternValues::default()
        };
        let mut opened = Vec::new();
        let mut times = Vec::new();
        for sink in [&plan.stdout, &plan.stderr] {
            let Some(pattern) = shared_pattern(plan, sink) else { continue };
            // Of ranks' files the first tells the time: all of them are in one place.
            let Ok(name) = pattern.expand(&names, Rank(0), SubtaskId(0)) else {
                times.push(unseen);
                continue;
            };
            let path = cwd.join(OsStr::from_bytes(&name));
            if pattern.is_per_step() {
                // The scheduler numbers the step, so only the file's directory is known.
                times.push(read_clock_beside(&path).unwrap_or(unseen));
            } else if let Ok(output) = open_output(&path) {
                times.push(output.now);
                opened.push((output, path, pattern));
            } else {
                // The directory may exist on the nodes only.
                times.push(unseen);
            }
        }
        let since = times.into_iter().min().unwrap_or(unseen);
        let mut paths = Vec::new();
        for (OpenOutput { file, written, .. }, path, pattern) in opened {
            if date_content_before(&file, written, since).is_err() {
                let _ = file.set_len(0);
            }
            // A rank writes its own file without the lock, so only its node may truncate it.
            if !pattern.is_per_rank() {
                paths.push(path);
            }
        }
        Self { paths, since_ns: epoch_ns(since) }
    }

    /// The time of the submission in ns since 1970, by the clock of the file system. Older data is not this job's.
    pub(crate) fn since_ns(&self) -> u64 {
        self.since_ns
    }

    /// Truncates the files that no node has truncated yet. If that fails, the first node does it, or reports the error.
    pub(crate) fn truncate(self) {
        for path in &self.paths {
            let Ok(file) = open_regular_file(path) else { continue };
            // Closing the file releases the lock.
            if fcntl(&file, FcntlArg::F_OFD_SETLK(&whole_file_lock(libc::F_WRLCK))).is_ok()
                && matches!(modified(&file), Ok(written) if epoch_ns(written) < self.since_ns)
            {
                let _ = file.set_len(0);
            }
        }
    }
}

/// The name of a stream's file, if several nodes may write it and an earlier job may have had the same name.
fn shared_pattern(plan: &StreamPlan, sink: &OutputSink) -> Option<FilePattern> {
    let OutputSink::File(text) = sink else { return None };
    let pattern = FilePattern::parse(text).ok()?;
    let is_subtasks = pattern.is_per_subtask() || (pattern.is_per_rank() && plan.ranks_are_subtasks);
    if is_subtasks || pattern.is_per_node() || pattern.is_per_job() {
        return None;
    }
    Some(pattern)
}

/// An output file, with two times by the clock of its file system.
struct OpenOutput {
    file: File,
    /// The file's modification time before `now` was read.
    written: SystemTime,
    now: SystemTime,
}

/// Opens or creates a regular file.
fn open_regular_file(path: &Path) -> io::Result<File> {
    // The reader of a named pipe would take its closing for the end of the output.
    if matches!(path.metadata(), Ok(metadata) if !metadata.is_file()) {
        return Err(Errno::EINVAL.into());
    }
    let mut options = File::options();
    options.write(true).create(true).custom_flags(libc::O_NONBLOCK | libc::O_NOCTTY);
    dc_sys::files::open_after_lease(|| options.open(path))
}

/// Opens or creates an output file, and reads the clock of its file system.
fn open_output(path: &Path) -> io::Result<OpenOutput> {
    let file = open_regular_file(path)?;
    let written = modified(&file)?;
    let has_locks = fcntl(&file, FcntlArg::F_OFD_GETLK(&mut whole_file_lock(libc::F_WRLCK))).is_ok();
    if has_locks && let Ok(now) = read_clock(&file) {
        return Ok(OpenOutput { file, written, now });
    }
    // The nodes could not safely tell old content from each other's, so it has to go before the submission.
    file.set_len(0)?;
    let now = modified(&file)?;
    Ok(OpenOutput { file, written, now })
}

/// Reads the file system's clock by setting a file's access time, which only its owner may do. The modification time must
/// stay, because the nodes of a job that is writing the file go by it.
fn read_clock(file: &File) -> io::Result<SystemTime> {
    futimens(file, &TimeSpec::UTIME_NOW, &TimeSpec::UTIME_OMIT)?;
    let metadata = file.metadata()?;
    let seconds = u64::try_from(metadata.ctime()).map_err(io::Error::other)?;
    let nanoseconds = u32::try_from(metadata.ctime_nsec()).map_err(io::Error::other)?;
    Ok(UNIX_EPOCH + Duration::new(seconds, nanoseconds))
}

/// Reads the file system's clock at the directory of `path`.
fn read_clock_beside(path: &Path) -> io::Result<SystemTime> {
    let directory = path.parent().ok_or(Errno::EINVAL)?;
    read_clock(&File::options().read(true).custom_flags(libc::O_DIRECTORY).open(directory)?)
}

/// Makes content count as old that was `written` a moment ago, or is dated in the future. What a running job writes must stay
/// new for that job's nodes, so the time goes back as little as possible, and not at all after another write.
fn date_content_before(file: &File, written: SystemTime, since: SystemTime) -> io::Result<()> {
    let metadata = file.metadata()?;
    if written >= since && metadata.len() > 0 && metadata.modified()? == written {
        file.set_modified(since - Duration::from_nanos(1))?;
    }
    Ok(())
}

fn modified(file: &File) -> io::Result<SystemTime> {
    file.metadata()?.modified()
}

fn epoch_ns(time: SystemTime) -> u64 {
    let elapsed = time.duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(elapsed.as_nanos()).unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Writes "old" into the files of these names, and opens the outputs of a job named k.
    fn open_over_old(dir: &Path, names: &[&str], stdout: &str, stderr: &str) -> OldOutputs {
        for name in names {
            std::fs::write(dir.join(name), "old").unwrap();
        }
        let plan = StreamPlan {
            stdout: OutputSink::File(stdout.into()),
            stderr: OutputSink::File(stderr.into()),
            name: b"k".to_vec(),
            ..StreamPlan::default()
        };
        OldOutputs::open(&plan, dir, SubtaskArgs::default())
    }

    fn read(dir: &Path, name: &str) -> String {
        std::fs::read_to_string(dir.join(name)).unwrap()
    }

    #[test]
    fn a_shared_output_is_old_until_it_is_truncated() {
        let temporary = tempfile::tempdir().unwrap();
        let dir = temporary.path();
        let outputs = open_over_old(dir, &["all.k", "out.0"], "all.%x", "out.%t");
        for name in ["all.k", "out.0"] {
            assert_eq!(read(dir, name), "old");
            let written = modified(&File::open(dir.join(name)).unwrap()).unwrap();
            assert!(epoch_ns(written) < outputs.since_ns(), "{name}");
        }
        outputs.truncate();
        assert_eq!([read(dir, "all.k"), read(dir, "out.0")], ["", "old"]);
    }

    #[test]
    fn content_is_old_by_the_earlier_of_two_clocks() {
        let temporary = tempfile::tempdir().unwrap();
        let dir = temporary.path();
        let outputs = open_over_old(dir, &["all"], "all", "on/the/nodes");
        let written = modified(&File::open(dir.join("all")).unwrap()).unwrap();
        assert!(epoch_ns(written) < outputs.since_ns());
    }

    #[test]
    fn what_a_faster_node_has_written_stays() {
        let temporary = tempfile::tempdir().unwrap();
        let dir = temporary.path();
        let outputs = open_over_old(dir, &["all"], "all", "all");
        std::fs::write(dir.join("all"), "new").unwrap();
        outputs.truncate();
        assert_eq!(read(dir, "all"), "new");
    }

    #[test]
    fn a_file_that_is_moved_away_while_the_job_waits_keeps_its_content() {
        let temporary = tempfile::tempdir().unwrap();
        let dir = temporary.path();
        let outputs = open_over_old(dir, &["all"], "all", "all");
        std::fs::rename(dir.join("all"), dir.join("saved")).unwrap();
        outputs.truncate();
        assert_eq!(read(dir, "saved"), "old");
    }

    #[test]
    fn the_output_of_a_running_job_stays_new_for_its_nodes() {
        let temporary = tempfile::tempdir().unwrap();
        let dir = temporary.path();
        let file = File::create(dir.join("all")).unwrap();
        let began = modified(&file).unwrap() - Duration::from_millis(100);
        drop(open_over_old(dir, &["all"], "all", "all"));
        assert!(modified(&file).unwrap() > began);
    }

    #[test]
    fn the_reader_of_a_named_pipe_sees_no_end() {
        use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
        let temporary = tempfile::tempdir().unwrap();
        let pipe = temporary.path().join("pipe");
        nix::unistd::mkfifo(&pipe, nix::sys::stat::Mode::S_IRWXU).unwrap();
        let reader = File::options().read(true).custom_flags(libc::O_NONBLOCK).open(&pipe).unwrap();
        open_over_old(temporary.path(), &[], "pipe", "pipe").truncate();
        let events = PollFd::new(std::os::fd::AsFd::as_fd(&reader), PollFlags::POLLIN);
        assert_eq!(poll(&mut [events], PollTimeout::ZERO), Ok(0));
    }

    #[test]
    fn other_outputs_are_left_to_the_nodes() {
        let temporary = tempfile::tempdir().unwrap();
        let dir = temporary.path();
        let names = ["sub.0", "n.", "j.0"];
        for (stdout, stderr) in [("sub.%T", "n.%N"), ("j.%j", "no/such")] {
            let outputs = open_over_old(dir, &names, stdout, stderr);
            assert!(outputs.since_ns() > 0);
            outputs.truncate();
            assert_eq!(names.map(|name| read(dir, name)), ["old"; 3]);
        }
        assert!(!dir.join("no").exists());
    }
}
