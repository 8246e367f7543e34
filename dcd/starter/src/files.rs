//! The files to which ranks' streams are connected: named by patterns, opened for an attempt, closed when it
//! has ended. A file is truncated at most once in a job's life; after that it is appended to, after a line
//! that says where the new output starts. `--open-mode` replaces these rules.

use super::file_lock::FileLock;
use super::shared::SharedFile;
use crate::label::Cursor;
use dc_model::SubtaskId;
use dc_model::job::{Array, OpenMode, Source};
use dc_model::pattern::{Names, Pattern};
use dc_model::wire::{Hello, Launch, Sink, StreamPlan};
use nix::errno::Errno;
use nix::fcntl::{FallocateFlags, FcntlArg, OFlag, fallocate, fcntl, open};
use nix::sys::stat::{FileStat, Mode, SFlag, fstat};
use nix::unistd::{Whence, ftruncate, lseek, write};
use std::collections::{HashMap, HashSet};
use std::ffi::OsStr;
use std::fs::File;
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Weak};

/// A file that could not be opened or written.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct FileTrouble {
    /// The message for the user.
    pub text: String,
    pub errno: Errno,
}

impl FileTrouble {
    /// `what` is the operation that failed.
    pub(super) fn new(what: &str, name: &[u8], errno: Errno) -> Self {
        let shown = String::from_utf8_lossy(name).escape_debug().to_string();
        Self { text: format!("cannot {what} {shown}: {}", std::io::Error::from(errno)), errno }
    }
}

/// A file to which a rank is connected directly: its bytes do not pass through the starter.
#[derive(Debug)]
pub struct OwnFile {
    fd: OwnedFd,
    name: Vec<u8>,
}

impl OwnFile {
    /// Duplicates the descriptor.
    pub fn share(&self) -> nix::Result<OwnedFd> {
        self.fd.try_clone().map_err(|e| Errno::from_raw(e.raw_os_error().unwrap_or(0)))
    }

    /// Checks that the disk has space beyond the file's end: if not, the rank may have ignored failed writes. The
    /// allocated space is not freed, because others may be writing there by now, and their output would be lost.
    pub fn check_room(&self) -> Result<(), FileTrouble> {
        let Ok(stat) = fstat(&self.fd) else { return Ok(()) };
        if kind(stat.st_mode) != SFlag::S_IFREG {
            return Ok(());
        }
        let keep = FallocateFlags::FALLOC_FL_KEEP_SIZE;
        match fallocate(&self.fd, keep, stat.st_size, 1) {
            Err(errno @ (Errno::ENOSPC | Errno::EDQUOT)) => Err(FileTrouble::new("write", &self.name, errno)),
            _ => Ok(()), // Of the other errors: a file system that cannot say.
        }
    }
}

/// The destination of an output stream.
#[derive(Clone, Debug)]
pub enum Opened {
    Own(Arc<OwnFile>),
    /// A file that other ranks write too, and a marker line to write first, which may have to wait for them.
    Shared(Arc<SharedFile>, Option<String>),
}

/// What happens to the old content of a file when it is opened.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Old {
    Stays,
    Goes,
    /// Truncate the file if it was last written before this time, in ns since 1970.
    GoesBefore(u64),
}

impl Old {
    fn goes_if(goes: bool) -> Self {
        if goes { Self::Goes } else { Self::Stays }
    }
}

/// All files of a job's streams.
#[derive(Debug)]
pub struct Files {
    plan: StreamPlan,
    stdout: Option<Pattern>,
    stderr: Option<Pattern>,
    stdin: Option<Pattern>,
    names: Names,
    ranks: u32,
    /// Whether several nodes run the job, each with its own starter; then the job's number is unique.
    is_in_cluster: bool,
    mode: Option<OpenMode>,
    is_script: bool,
    /// File names without a subtask number that this starter has opened: one, or one per rank slot.
    seen: HashSet<Vec<u8>>,
    shared: HashMap<Vec<u8>, Weak<SharedFile>>,
    /// Whether the user was warned that files cannot be locked.
    is_lockless_told: Arc<AtomicBool>,
}

impl Files {
    /// An invalid pattern, which dcrun would have refused, names no file.
    #[must_use]
    pub fn new(hello: &Hello, host: &str) -> Self {
        let plan = &hello.streams;
        let host = host.split('.').next().unwrap_or_default().as_bytes().to_vec();
        let (job, host, node) = match &hello.place {
            Some(place) => (place.job, place.host.clone(), place.node),
            None => (hello.job.number(), host, 0),
        };
        let names =
            Names { job, name: plan.name.clone(), user: plan.user.clone(), host, node, ..Names::default() };
        let pattern = |sink: &Sink| match sink {
            Sink::File(text) => Pattern::parse(text).ok(),
            _ => None,
        };
        let stdin = match &plan.stdin {
            Source::File(text) => Pattern::parse(text).ok(),
            _ => None,
        };
        Self {
            stdout: pattern(&plan.stdout),
            stderr: pattern(&plan.stderr),
            stdin,
            names,
            is_in_cluster: hello.place.is_some(),
            mode: hello.options.open_mode,
            is_script: hello.host.is_script,
            ranks: hello.ranks,
            seen: HashSet::new(),
            shared: HashMap::new(),
            is_lockless_told: Arc::default(),
            plan: plan.clone(),
        }
    }

    #[must_use]
    pub fn plan(&self) -> &StreamPlan {
        &self.plan
    }

    /// Whether this subtask reads nothing, and all its output goes to dcrun.
    #[must_use]
    pub fn are_none_for(&self, subtask: SubtaskId) -> bool {
        let reads = self.plan.stdin.is_for(subtask);
        !reads && (&self.plan.stdout, &self.plan.stderr) == (&Sink::Dcrun, &Sink::Dcrun)
    }

    /// Whether both output streams of this launch go to the same file.
    pub fn is_one(&self, launch: &Launch) -> Result<bool, FileTrouble> {
        let (Some(stdout), Some(stderr)) = (&self.stdout, &self.stderr) else { return Ok(false) };
        Ok(self.name(stdout, launch)? == self.name(stderr, launch)?)
    }

    fn name(&self, pattern: &Pattern, launch: &Launch) -> Result<Vec<u8>, FileTrouble> {
        let index = launch.args.last().and_then(|entry| Array::index_in(entry));
        // The scheduler numbers a step and its nodes.
        let number = |name| dc_model::args::variable(&launch.args, name)?.parse().ok();
        let (step, node) =
            (number("SLURM_STEP_ID").unwrap_or(0), number("SLURM_NODEID").unwrap_or(self.names.node));
        let names = Names { task: index, step, node, ..self.names.clone() };
        let filled = pattern.fill(&names, launch.rank, index.map_or(launch.subtask, SubtaskId));
        filled.map_err(|unfit| FileTrouble { text: unfit.to_string(), errno: Errno::EINVAL })
    }

    /// The files of a launch's output streams, and whether the rank writes each directly.
    pub fn outputs_of(&self, launch: &Launch) -> impl Iterator<Item = (std::path::PathBuf, bool)> {
        let file =
            |pattern| Some((path(&self.name(pattern, launch).ok()?).to_owned(), self.is_direct(pattern)));
        self.stdout.iter().chain(&self.stderr).filter_map(file)
    }

    /// Lines shared by several ranks, and labels, need the starter; otherwise the rank can write directly.
    fn is_direct(&self, pattern: &Pattern) -> bool {
        (self.is_by_subtask(pattern) || pattern.has_rank()) && !self.plan.label
    }

    fn is_by_subtask(&self, pattern: &Pattern) -> bool {
        // With a mode, a single script has its files to itself, as in Slurm.
        let is_alone =
            self.is_script && self.mode.is_some() && self.plan.lanes_are_subtasks && self.ranks == 1;
        pattern.has_subtask() || self.is_script && pattern.has_task() || is_alone
    }

    /// Opens the file of an output stream for an attempt.
    ///
    /// # Errors
    /// When the file cannot be opened, or its marker line cannot be written.
    pub fn open(&mut self, stderr: bool, launch: &Launch, is_first_run: bool) -> Result<Opened, FileTrouble> {
        let nameless = || FileTrouble::new("use the pattern", b"", Errno::EINVAL);
        let pattern = if stderr { &self.stderr } else { &self.stdout };
        let pattern = pattern.as_ref().ok_or_else(nameless)?;
        let name = self.name(pattern, launch)?;
        let is_subtasks = self.is_by_subtask(pattern) || (pattern.has_rank() && self.plan.lanes_are_subtasks);
        // Whether only this node writes the file.
        let is_nodes = !self.is_in_cluster || pattern.has_node();
        let is_first_attempt = launch.attempt.0 <= 1;
        let is_new = !is_subtasks && !self.seen.contains(&name);
        let is_first = is_new && self.plan.fresh;
        let old = match () {
            () if self.mode == Some(OpenMode::Append) => Old::Stays,
            () if self.mode == Some(OpenMode::Truncate) && self.is_script && is_subtasks => Old::Goes,
            () if is_subtasks && is_first_run && !is_first_attempt => Old::GoesBefore(self.plan.since_ns),
            () if is_subtasks => Old::goes_if(is_first_attempt),
            () if is_nodes => Old::goes_if(is_first),
            // Another node may have written there already. A name with the job's number has no old content.
            () if is_first && !pattern.has_job() => Old::GoesBefore(self.plan.since_ns),
            () => Old::Stays,
        };
        let marks = old != Old::Goes
            && self.mode.is_none()
            && !is_first_run
            && (!is_first_attempt || (is_new && is_nodes && !self.plan.fresh));
        let own = self.is_direct(pattern);
        let mark =
            marks.then(|| format!("-- dcrun: subtask {}, attempt {} --\n", launch.subtask, launch.attempt));
        let opened = match own {
            true => Opened::Own(Arc::new(open_own(&name, old, mark.as_deref())?)),
            false => Opened::Shared(self.open_shared(&name, old, is_subtasks || is_nodes)?, mark),
        };
        if !is_subtasks {
            self.seen.insert(name);
        }
        Ok(opened)
    }

    /// Returns the already open file of this name, or opens it. A file to be truncated is always reopened.
    fn open_shared(&mut self, name: &[u8], old: Old, is_nodes: bool) -> Result<Arc<SharedFile>, FileTrouble> {
        if let Some(file) = self.shared.get(name).and_then(Weak::upgrade).filter(|_| old != Old::Goes) {
            return Ok(file);
        }
        let fd = open_for_writing(name, old == Old::Goes)?;
        waits(&fd, name)?;
        let is_regular = fstat(&fd).is_ok_and(|stat| kind(stat.st_mode) == SFlag::S_IFREG);
        let turns = (!is_nodes && is_regular).then(|| {
            let since_ns = if let Old::GoesBefore(since_ns) = old { since_ns } else { 0 };
            FileLock::new(reader(&fd, name), since_ns, Arc::clone(&self.is_lockless_told))
        });
        let cursor = if turns.is_some() { Cursor::Start } else { cursor(&fd, name) };
        let label = self.plan.label.then(|| crate::label::width(self.ranks));
        let file = Arc::new(SharedFile::new(name, label, fd, cursor, turns));
        self.shared.retain(|_, file| file.strong_count() > 0);
        self.shared.insert(name.to_vec(), Arc::downgrade(&file));
        Ok(file)
    }

    /// Opens the file for an attempt's standard input; `None`: it gets /dev/null.
    pub fn open_input(&self, launch: &Launch) -> Result<Option<OwnedFd>, FileTrouble> {
        match (&self.plan.stdin, &self.stdin) {
            (Source::File(_), Some(pattern)) => {
                let name = self.name(pattern, launch)?;
                open_for_reading(&name, 0).map(Some)
            }
            (Source::At { path, offset, only }, _) if only.is_none_or(|only| only == launch.subtask) => {
                open_for_reading(path, *offset).map(Some)
            }
            _ => Ok(None),
        }
    }
}

/// Whether ranks read nothing, and all their output goes to dcrun.
#[must_use]
pub fn shows_all(plan: &StreamPlan) -> bool {
    (&plan.stdin, &plan.stdout, &plan.stderr) == (&Source::Null, &Sink::Dcrun, &Sink::Dcrun)
}

fn kind(mode: u32) -> SFlag {
    SFlag::from_bits_truncate(mode) & SFlag::S_IFMT
}

fn path(name: &[u8]) -> &Path {
    Path::new(OsStr::from_bytes(name))
}

/// Opening a named pipe must not wait for its other end.
const OPENS: OFlag = OFlag::O_CLOEXEC.union(OFlag::O_NOCTTY).union(OFlag::O_NONBLOCK);

fn open_for_writing(name: &[u8], truncate: bool) -> Result<OwnedFd, FileTrouble> {
    let failed = |errno| FileTrouble::new("open", name, errno);
    let mut flags = OPENS | OFlag::O_WRONLY | OFlag::O_CREAT | OFlag::O_APPEND;
    flags.set(OFlag::O_TRUNC, truncate);
    let mode = Mode::from_bits_truncate(0o666);
    open(path(name), flags, mode).map_err(failed)
}

/// Makes writes blocking, as programs expect.
fn waits(fd: &OwnedFd, name: &[u8]) -> Result<(), FileTrouble> {
    let set = fcntl(fd, FcntlArg::F_SETFL(OFlag::O_APPEND));
    set.map(drop).map_err(|errno| FileTrouble::new("open", name, errno))
}

/// Opens a file for a rank to write directly, and writes dc's marker line. If a named pipe is full the marker is
/// omitted, so as not to wait for its reader.
fn open_own(name: &[u8], old: Old, mark: Option<&str>) -> Result<OwnFile, FileTrouble> {
    let fd = open_for_writing(name, old == Old::Goes)?;
    if let Old::GoesBefore(since_ns) = old
        && fstat(&fd).is_ok_and(|stat| is_older(&stat, since_ns))
    {
        ftruncate(&fd, 0).map_err(|errno| FileTrouble::new("write", name, errno))?;
    }
    if let Some(mark) = mark {
        let mut line = Vec::new();
        cursor(&fd, name).close(&mut line);
        line.extend_from_slice(mark.as_bytes());
        match write_all(&fd, &line) {
            Ok(()) | Err(Errno::EAGAIN) => {}
            Err(errno) => return Err(FileTrouble::new("write", name, errno)),
        }
    }
    waits(&fd, name)?;
    Ok(OwnFile { fd, name: name.to_vec() })
}

/// Whether a file has content that was last written before this instant, in ns since 1970.
pub(super) fn is_older(stat: &FileStat, since_ns: u64) -> bool {
    let written_ns = i128::from(stat.st_mtime) * 1_000_000_000 + i128::from(stat.st_mtime_nsec);
    kind(stat.st_mode) == SFlag::S_IFREG && stat.st_size > 0 && written_ns < i128::from(since_ns)
}

fn cursor(fd: &OwnedFd, name: &[u8]) -> Cursor {
    let len =
        fstat(fd).ok().filter(|stat| kind(stat.st_mode) == SFlag::S_IFREG).map_or(0, |stat| stat.st_size);
    match len > 0 && reader(fd, name).is_some_and(|file| ends_open(&file, len)) {
        true => Cursor::Ended,
        false => Cursor::Start,
    }
}

/// Opens the same file for reading; `None` if the name belongs to another file by now.
fn reader(fd: &OwnedFd, name: &[u8]) -> Option<File> {
    let file = open(path(name), OPENS | OFlag::O_RDONLY, Mode::empty()).ok()?;
    let (own, found) = (fstat(fd).ok()?, fstat(&file).ok()?);
    ((own.st_dev, own.st_ino) == (found.st_dev, found.st_ino)).then(|| file.into())
}

fn open_for_reading(name: &[u8], offset: u64) -> Result<OwnedFd, FileTrouble> {
    let failed = |errno| FileTrouble::new("open", name, errno);
    let fd = open(path(name), OPENS | OFlag::O_RDONLY, Mode::empty()).map_err(failed)?;
    match kind(fstat(&fd).map_err(failed)?.st_mode) {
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
pub(super) fn ends_open(file: &File, len: i64) -> bool {
    let mut last = [0];
    let read = u64::try_from(len - 1).map(|at| file.read_at(&mut last, at));
    matches!(read, Ok(Ok(1))) && last != *b"\n"
}

pub(super) fn write_all(fd: &impl AsFd, mut bytes: &[u8]) -> nix::Result<()> {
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
