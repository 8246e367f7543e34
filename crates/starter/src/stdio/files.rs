//! The files to which ranks' streams are connected: named by patterns, opened for an attempt, closed when it
//! has ended. A file is truncated at most once in a job's life; after that it is appended to, after a line
//! that says where the new output starts. `--open-mode` replaces these rules.

use super::file_lock::{SharedFileLock, check_lockable};
use super::label::LineCursor;
use super::old_output;
use super::private_dirs::PrivateDirs;
use super::shared_file::SharedOutputFile;
use dc_model::job::{Array, OutputOpenMode, StdinSource};
use dc_model::syntax::pattern::{FilePattern, PatternValues};
use dc_model::wire::{AttemptLaunch, OutputSink, StarterHello, StreamPlan};
use dc_model::{LaunchStage, SubtaskId, slurm};
use nix::errno::Errno;
use nix::fcntl::{FallocateFlags, FcntlArg, OFlag, fallocate, fcntl, open};
use nix::sys::stat::{Mode, SFlag, fstat};
use nix::unistd::{Whence, ftruncate, lseek, write};
use std::collections::{HashMap, HashSet};
use std::ffi::OsStr;
use std::fs::File;
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::{Arc, Weak};
use std::time::{Duration, UNIX_EPOCH};

/// A file that could not be opened or written.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct StreamFileError {
    /// The message for the user.
    pub text: String,
    pub errno: Errno,
}

impl StreamFileError {
    /// Creates the error for a failed operation `what` on the stream file `name`.
    pub(crate) fn new(what: &str, name: &[u8], errno: Errno) -> Self {
        let shown = String::from_utf8_lossy(name).escape_debug().to_string();
        Self { text: format!("cannot {what} {shown}: {}", std::io::Error::from(errno)), errno }
    }
}

/// Why a rank's output could not be stored.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct OutputStoreError {
    pub stage: LaunchStage,
    pub errno: i32,
    /// The message for the user.
    pub text: String,
}

impl From<StreamFileError> for OutputStoreError {
    fn from(error: StreamFileError) -> Self {
        Self { stage: LaunchStage::Output, errno: error.errno as i32, text: error.text }
    }
}

/// A file to which a rank is connected directly: its bytes do not pass through the starter.
#[derive(Debug)]
pub struct DirectOutputFile {
    fd: OwnedFd,
    name: Vec<u8>,
}

impl DirectOutputFile {
    /// Duplicates the descriptor.
    pub fn duplicate_fd(&self) -> nix::Result<OwnedFd> {
        self.fd.try_clone().map_err(|e| Errno::from_raw(e.raw_os_error().unwrap_or(0)))
    }

    /// Checks that the disk has space beyond the output file's end: if not, the rank may have ignored failed writes.
    /// The allocated space is not freed, because others may be writing there by now, and their output would be lost.
    pub fn check_disk_space(&self) -> Result<(), StreamFileError> {
        let Ok(stat) = fstat(&self.fd) else { return Ok(()) };
        if file_type(stat.st_mode) != SFlag::S_IFREG {
            return Ok(());
        }
        let keep = FallocateFlags::FALLOC_FL_KEEP_SIZE;
        match fallocate(&self.fd, keep, stat.st_size, 1) {
            Err(errno @ (Errno::ENOSPC | Errno::EDQUOT)) => {
                Err(StreamFileError::new("write", &self.name, errno))
            }
            _ => Ok(()), // Of the other errors: a file system that cannot say.
        }
    }
}

/// The destination of an output stream.
#[derive(Clone, Debug)]
pub enum OpenedOutput {
    Direct(Arc<DirectOutputFile>),
    /// A file that other ranks write too, and a marker line to write first, which may have to wait for them.
    Shared(Arc<SharedOutputFile>, Option<String>),
}

/// What happens to the old content of a file when it is opened.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum TruncatePolicy {
    Keep,
    Truncate,
    /// Truncate the file if its content is from before this time, in ns since 1970.
    TruncateIfOlder(u64),
}

impl TruncatePolicy {
    fn truncate_if(goes: bool) -> Self {
        if goes { Self::Truncate } else { Self::Keep }
    }
}

/// Names and opens the files to which a job's standard input, output and error are redirected.
#[derive(Debug)]
pub struct StreamFiles {
    plan: StreamPlan,
    stdout: Option<FilePattern>,
    stderr: Option<FilePattern>,
    stdin: Option<FilePattern>,
    names: PatternValues,
    ranks: u32,
    /// Whether several nodes run the job, each with its own starter; then the job's number is unique.
    is_in_cluster: bool,
    mode: Option<OutputOpenMode>,
    is_script: bool,
    /// File names without a subtask number that this starter has opened: one, or one per rank slot.
    opened_names: HashSet<Vec<u8>>,
    shared: HashMap<Vec<u8>, Weak<SharedOutputFile>>,
    private_dirs: PrivateDirs,
}

impl StreamFiles {
    /// Parses the job's file name patterns. An invalid pattern, which dcrun would have refused, names no file.
    #[must_use]
    pub fn new(hello: &StarterHello, host: &str) -> Self {
        let plan = &hello.streams;
        let host = host.split('.').next().unwrap_or_default().as_bytes().to_vec();
        let (job, host, node) = match &hello.placement {
            Some(place) => (place.job, place.host.clone(), place.node),
            None => (hello.job.short_id(), host, 0),
        };
        let names = PatternValues {
            job,
            name: plan.name.clone(),
            user: plan.user.clone(),
            host,
            node,
            ..PatternValues::default()
        };
        let pattern = |sink: &OutputSink| match sink {
            OutputSink::File(text) => FilePattern::parse(text).ok(),
            _ => None,
        };
        let stdin = match &plan.stdin {
            StdinSource::File(text) => FilePattern::parse(text).ok(),
            _ => None,
        };
        Self {
            stdout: pattern(&plan.stdout),
            stderr: pattern(&plan.stderr),
            stdin,
            names,
            is_in_cluster: hello.placement.is_some(),
            mode: hello.options.open_mode,
            is_script: hello.host.is_script,
            ranks: hello.ranks,
            opened_names: HashSet::new(),
            shared: HashMap::new(),
            private_dirs: PrivateDirs::new(hello),
            plan: plan.clone(),
        }
    }

    #[must_use]
    pub fn plan(&self) -> &StreamPlan {
        &self.plan
    }

    /// Whether this subtask reads nothing, and all its output goes to dcrun.
    #[must_use]
    pub fn uses_no_files(&self, subtask: SubtaskId) -> bool {
        let reads = self.plan.stdin.has_input_for(subtask);
        !reads && (&self.plan.stdout, &self.plan.stderr) == (&OutputSink::Dcrun, &OutputSink::Dcrun)
    }

    /// Whether both output streams of this launch go to the same file.
    pub fn has_merged_outputs(&self, launch: &AttemptLaunch) -> Result<bool, StreamFileError> {
        let (Some(stdout), Some(stderr)) = (&self.stdout, &self.stderr) else { return Ok(false) };
        Ok(self.expand_name(stdout, launch)? == self.expand_name(stderr, launch)?)
    }

    pub fn expand_name(
        &self,
        pattern: &FilePattern,
        launch: &AttemptLaunch,
    ) -> Result<Vec<u8>, StreamFileError> {
        let index = launch.args.last().and_then(|entry| Array::index_from_entry(entry));
        // The scheduler numbers a step and its nodes.
        let number = |name| dc_model::args::variable_value(&launch.args, name)?.parse().ok();
        let step = number("SLURM_STEP_ID").unwrap_or(0);
        let node = number("SLURM_NODEID").unwrap_or(self.names.node);
        let mut task_number = None;
        if index.is_some() {
            let given = dc_model::args::variable_value(&launch.args, slurm::DC_JOB_ID_VARIABLE);
            let given = given.and_then(|text| text.parse().ok());
            task_number = Some(given.unwrap_or(slurm::job_id(self.names.job, index)));
        }
        let mut names = PatternValues { task_number, step, node, ..self.names.clone() };
        if pattern.has_column() {
            names.row = launch.args.iter().collect();
        }
        let filled = pattern.expand(&names, launch.rank, SubtaskId(index.unwrap_or(launch.subtask.0)));
        filled.map_err(|unfit| StreamFileError { text: unfit.to_string(), errno: Errno::EINVAL })
    }

    /// The files of a launch's output streams, and whether the rank writes each directly.
    pub fn output_paths(&self, launch: &AttemptLaunch) -> impl Iterator<Item = (std::path::PathBuf, bool)> {
        let file = |pattern| {
            Some((
                path_from_bytes(&self.expand_name(pattern, launch).ok()?).to_owned(),
                self.is_direct(pattern),
            ))
        };
        self.stdout.iter().chain(&self.stderr).filter_map(file)
    }

    /// Returns the time of the job's start in ns since 1970, by the clock of the files that `launch` shares with other nodes.
    pub fn read_output_clock(&self, launch: &AttemptLaunch) -> Option<u64> {
        let mut paths = Vec::new();
        for pattern in self.stdout.iter().chain(&self.stderr) {
            if pattern.is_shared_and_truncated(self.plan.ranks_are_subtasks, self.is_script) {
                let name = self.expand_name(pattern, launch).ok()?;
                paths.push(path_from_bytes(&name).to_owned());
            }
        }
        let submitted = UNIX_EPOCH + Duration::from_nanos(self.plan.since_ns);
        let start = old_output::mark_start(&paths, submitted)?;
        Some(old_output::epoch_ns(start))
    }

    /// Sets the time of the job's start by that clock. Older content of shared files is an earlier job's.
    pub fn set_start_time(&mut self, since_ns: u64) {
        self.plan.since_ns = since_ns;
    }

    /// Whether a rank can write the file of this pattern directly. Files shared by several ranks, and rank labels, need
    /// the starter in between.
    fn is_direct(&self, pattern: &FilePattern) -> bool {
        (self.is_per_subtask(pattern) || pattern.is_per_rank()) && !self.plan.label
    }

    fn is_single_script(&self) -> bool {
        self.is_script && self.plan.ranks_are_subtasks && self.ranks == 1
    }

    fn is_per_subtask(&self, pattern: &FilePattern) -> bool {
        // With a mode, a single script has its files to itself, as in Slurm.
        let is_alone = self.is_single_script() && self.mode.is_some();
        pattern.is_per_subtask() || self.is_script && pattern.is_per_array_task() || is_alone
    }

    /// Opens the file of an output stream for an attempt.
    ///
    /// # Errors
    /// When the file cannot be opened, or its marker line cannot be written.
    pub fn open(
        &mut self,
        stderr: bool,
        launch: &AttemptLaunch,
        is_first_run: bool,
    ) -> Result<OpenedOutput, StreamFileError> {
        let nameless = || StreamFileError::new("use the pattern", b"", Errno::EINVAL);
        let pattern = if stderr { &self.stderr } else { &self.stdout };
        let pattern = pattern.as_ref().ok_or_else(nameless)?;
        let name = self.expand_name(pattern, launch)?;
        if self.is_in_cluster
            && let Some(dir) = self.private_dirs.containing(path_from_bytes(&name))
        {
            let text = format!(
                "its output would be deleted with its private {}: name a file elsewhere with -o and -e",
                dir.display()
            );
            return Err(StreamFileError { text, errno: Errno::EINVAL });
        }
        let is_subtask_private =
            self.is_per_subtask(pattern) || (pattern.is_per_rank() && self.plan.ranks_are_subtasks);
        // Whether only this node writes the file.
        let is_node_private = !self.is_in_cluster || pattern.is_per_node();
        let is_first_attempt = launch.attempt.0 <= 1;
        let is_new = !is_subtask_private && !self.opened_names.contains(&name);
        let is_first = is_new && self.plan.is_first_open;
        let is_script_rerun = self.is_script && !is_first_run;
        let old = match () {
            () if self.mode == Some(OutputOpenMode::Append) => TruncatePolicy::Keep,
            () if self.mode == Some(OutputOpenMode::Truncate) && self.is_script && is_subtask_private => {
                TruncatePolicy::Truncate
            }
            () if is_subtask_private && is_first_attempt => TruncatePolicy::Truncate,
            () if is_subtask_private && is_script_rerun => TruncatePolicy::Keep,
            // The earlier attempts may never have started, as after a restart of dcsched.
            () if is_subtask_private => TruncatePolicy::TruncateIfOlder(self.plan.since_ns),
            () if is_node_private => TruncatePolicy::truncate_if(is_first),
            () if is_first && is_first_attempt && self.is_single_script() => TruncatePolicy::Truncate,
            () if is_script_rerun && pattern.is_per_job() => TruncatePolicy::Keep,
            // Another starter may have written there already.
            () if is_first
                && pattern.is_shared_and_truncated(self.plan.ranks_are_subtasks, self.is_script) =>
            {
                TruncatePolicy::TruncateIfOlder(self.plan.since_ns)
            }
            () => TruncatePolicy::Keep,
        };
        let marks = old != TruncatePolicy::Truncate
            && self.mode.is_none()
            && !is_first_run
            && !launch.follows_unused_grants
            && (!is_first_attempt || (is_new && is_node_private && !self.plan.is_first_open));
        let own = self.is_direct(pattern);
        let mark = if marks {
            Some(format!("-- dcrun: subtask {}, attempt {} --\n", launch.subtask, launch.attempt))
        } else {
            None
        };
        let opened = match own {
            true => OpenedOutput::Direct(Arc::new(open_direct(&name, old, mark.as_deref())?)),
            false => OpenedOutput::Shared(
                self.open_shared(&name, old, is_subtask_private || is_node_private)?,
                mark,
            ),
        };
        if !is_subtask_private {
            self.opened_names.insert(name);
        }
        Ok(opened)
    }

    /// Returns the already open file of this name, or opens it. A file to be truncated is always reopened.
    fn open_shared(
        &mut self,
        name: &[u8],
        old: TruncatePolicy,
        is_node_private: bool,
    ) -> Result<Arc<SharedOutputFile>, StreamFileError> {
        if let Some(file) =
            self.shared.get(name).and_then(Weak::upgrade).filter(|_| old != TruncatePolicy::Truncate)
        {
            return Ok(file);
        }
        let fd = open_for_writing(name, old == TruncatePolicy::Truncate)?;
        set_blocking(&fd, name)?;
        let is_regular = matches!(fstat(&fd), Ok(stat) if file_type(stat.st_mode) == SFlag::S_IFREG);
        let file_lock = if !is_node_private && is_regular {
            let since_ns = if let TruncatePolicy::TruncateIfOlder(since_ns) = old { since_ns } else { 0 };
            // A job on a single node needs no lock.
            if self.names.node > 0
                && self.ranks > 1
                && let Err(errno) = check_lockable(&fd)
            {
                let mut error = StreamFileError::new("lock", name, errno);
                error.text +=
                    "; several nodes would lose lines there: %N in its name gives each a file of its own";
                return Err(error);
            }
            Some(SharedFileLock::new(reopen_for_reading(&fd, name), since_ns))
        } else {
            None
        };
        let cursor = if file_lock.is_some() { LineCursor::Start } else { line_cursor_at_file_end(&fd, name) };
        let label = if self.plan.label { Some(super::label::label_width(self.ranks)) } else { None };
        let file = Arc::new(SharedOutputFile::new(name, label, fd, cursor, file_lock));
        self.shared.retain(|_, file| file.strong_count() > 0);
        self.shared.insert(name.to_vec(), Arc::downgrade(&file));
        Ok(file)
    }

    /// Appends a line of dc to the file of an attempt's standard error, if it has one. Failures are ignored, because
    /// dcrun gets the line too.
    pub fn append_to_stderr_file(&self, launch: &AttemptLaunch, line: &str) {
        let Some(pattern) = &self.stderr else { return };
        let Ok(name) = self.expand_name(pattern, launch) else { return };
        if let Some(file) = self.shared.get(&name).and_then(Weak::upgrade) {
            let _ = file.start_stream(Some(line));
        } else if let Ok(fd) = open_for_writing(&name, false) {
            let lock = SharedFileLock::new(reopen_for_reading(&fd, &name), 0);
            let _ = SharedOutputFile::new(&name, None, fd, LineCursor::Start, Some(lock))
                .start_stream(Some(line));
        }
    }

    /// Opens the file for an attempt's standard input; `None`: it gets /dev/null.
    pub fn open_input(&self, launch: &AttemptLaunch) -> Result<Option<OwnedFd>, StreamFileError> {
        match (&self.plan.stdin, &self.stdin) {
            (StdinSource::File(_), Some(pattern)) => {
                let name = self.expand_name(pattern, launch)?;
                open_for_reading(&name, 0).map(Some)
            }
            (StdinSource::FileAt { path, offset, only }, _)
                if only.is_none() || *only == Some(launch.subtask) =>
            {
                open_for_reading(path, *offset).map(Some)
            }
            _ => Ok(None),
        }
    }
}

/// Whether ranks read nothing, and all their output goes to dcrun.
#[must_use]
pub fn uses_only_dcrun_pipes(plan: &StreamPlan) -> bool {
    (&plan.stdin, &plan.stdout, &plan.stderr) == (&StdinSource::Null, &OutputSink::Dcrun, &OutputSink::Dcrun)
}

fn file_type(mode: u32) -> SFlag {
    SFlag::from_bits_truncate(mode) & SFlag::S_IFMT
}

fn path_from_bytes(name: &[u8]) -> &Path {
    Path::new(OsStr::from_bytes(name))
}

/// The flags for opening any stream file. They include O_NONBLOCK, because opening a named pipe must not wait for its
/// other end.
const STREAM_FILE_OPEN_FLAGS: OFlag = OFlag::O_CLOEXEC.union(OFlag::O_NOCTTY).union(OFlag::O_NONBLOCK);

fn open_for_writing(name: &[u8], truncate: bool) -> Result<OwnedFd, StreamFileError> {
    let mut flags = STREAM_FILE_OPEN_FLAGS | OFlag::O_APPEND;
    flags.set(OFlag::O_TRUNC, truncate);
    match dc_sys::files::shared::open_output(path_from_bytes(name), flags) {
        Ok(file) => Ok(file.into()),
        Err(error) => Err(StreamFileError::new("open", name, error.errno().unwrap_or(Errno::EACCES))),
    }
}

/// Makes writes blocking, as programs expect, and marks the descriptor as the job's log.
fn set_blocking(fd: &OwnedFd, name: &[u8]) -> Result<(), StreamFileError> {
    // Only the file's owner may set the mark.
    let mut set = fcntl(fd, FcntlArg::F_SETFL(OFlag::O_APPEND | dc_sys::files::JOB_LOG_MARK));
    if set.is_err() {
        set = fcntl(fd, FcntlArg::F_SETFL(OFlag::O_APPEND));
    }
    set.map(drop).map_err(|errno| StreamFileError::new("open", name, errno))
}

/// Opens a file for a rank to write directly, and writes dc's marker line. If a named pipe is full the marker is
/// omitted, so as not to wait for its reader.
fn open_direct(
    name: &[u8],
    old: TruncatePolicy,
    mark: Option<&str>,
) -> Result<DirectOutputFile, StreamFileError> {
    let fd = open_for_writing(name, old == TruncatePolicy::Truncate)?;
    if let TruncatePolicy::TruncateIfOlder(since_ns) = old
        && let Ok(stat) = fstat(&fd)
        && old_output::is_left_at_submission(&stat, since_ns)
    {
        ftruncate(&fd, 0).map_err(|errno| StreamFileError::new("write", name, errno))?;
    }
    // An empty file has no earlier output to set apart. After a crash, a subtask's first run may be its second attempt.
    let is_empty =
        || matches!(fstat(&fd), Ok(stat) if file_type(stat.st_mode) == SFlag::S_IFREG && stat.st_size == 0);
    if let Some(mark) = mark
        && !is_empty()
    {
        let mut line = Vec::new();
        line_cursor_at_file_end(&fd, name).terminate_line(&mut line);
        line.extend_from_slice(mark.as_bytes());
        match write_all(&fd, &line) {
            Ok(()) | Err(Errno::EAGAIN) => {}
            Err(errno) => return Err(StreamFileError::new("write", name, errno)),
        }
    }
    set_blocking(&fd, name)?;
    Ok(DirectOutputFile { fd, name: name.to_vec() })
}

fn line_cursor_at_file_end(fd: &OwnedFd, name: &[u8]) -> LineCursor {
    let len = match fstat(fd) {
        Ok(stat) if file_type(stat.st_mode) == SFlag::S_IFREG => stat.st_size,
        _ => 0,
    };
    match len > 0 && matches!(reopen_for_reading(fd, name), Some(file) if lacks_final_newline(&file, len)) {
        true => LineCursor::Ended,
        false => LineCursor::Start,
    }
}

/// Opens the same file for reading; `None` if the name belongs to another file by now.
fn reopen_for_reading(fd: &OwnedFd, name: &[u8]) -> Option<File> {
    let file = dc_sys::files::open_after_lease(|| {
        open(path_from_bytes(name), STREAM_FILE_OPEN_FLAGS | OFlag::O_RDONLY, Mode::empty())
    })
    .ok()?;
    let own = fstat(fd).ok()?;
    let found = fstat(&file).ok()?;
    if own.st_dev == found.st_dev && own.st_ino == found.st_ino { Some(file.into()) } else { None }
}

fn open_for_reading(name: &[u8], offset: u64) -> Result<OwnedFd, StreamFileError> {
    let failed = |errno| StreamFileError::new("open", name, errno);
    let fd = dc_sys::files::open_after_lease(|| {
        open(path_from_bytes(name), STREAM_FILE_OPEN_FLAGS | OFlag::O_RDONLY, Mode::empty())
    })
    .map_err(failed)?;
    match file_type(fstat(&fd).map_err(failed)?.st_mode) {
        SFlag::S_IFREG | SFlag::S_IFCHR | SFlag::S_IFBLK => {}
        SFlag::S_IFDIR => return Err(failed(Errno::EISDIR)),
        // Pipes are rejected: the bytes that an earlier attempt has read would be lost.
        _ => return Err(failed(Errno::ESPIPE)),
    }
    fcntl(&fd, FcntlArg::F_SETFL(OFlag::empty())).map_err(failed)?;
    if offset > 0 {
        let offset = i64::try_from(offset).map_err(|_| failed(Errno::EINVAL))?;
        lseek(&fd, offset, Whence::SeekSet).map_err(failed)?;
    }
    Ok(fd)
}

/// Whether the last line of a file of this length is unterminated, such as that of a killed rank. `false` if
/// it cannot be read.
pub(crate) fn lacks_final_newline(file: &File, len: i64) -> bool {
    let mut last = [0];
    let read = u64::try_from(len - 1).map(|at| file.read_at(&mut last, at));
    matches!(read, Ok(Ok(1))) && last != *b"\n"
}

pub(crate) fn write_all(fd: &impl AsFd, mut bytes: &[u8]) -> nix::Result<()> {
    while !bytes.is_empty() {
        match write(fd, bytes) {
            Ok(0) => return Err(Errno::EIO),
            Ok(count) => bytes = &bytes[count..],
            Err(Errno::EINTR) => {}
            Err(errno) => return Err(errno),
        }
    }
    Ok(())
}
